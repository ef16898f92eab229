"""The readers of :mod:`benchmarks.backlog`: ``python backlog_programs.py FUNCTION``.

Standard input is a socket. A reader writes a byte to it when it is ready. It then reads a number, takes that many
messages, and is ready again.
"""

from __future__ import annotations

import http.client
import json
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import closing

import trio

import sotbus

NAME = "reader"


def backlogs() -> Iterator[int]:
    os.write(sys.stdin.fileno(), b".")
    for line in sys.stdin:
        yield int(line)
        os.write(sys.stdin.fileno(), b".")


async def serve_some(bus: sotbus.Bus, count: int) -> None:
    async def handle(_: sotbus.Message) -> None:
        nonlocal count
        count -= 1
        if not count:
            scope.cancel()

    with trio.CancelScope() as scope:
        await bus.serve(handle)


async def serve() -> None:
    async with sotbus.open_bus(NAME) as bus:
        for count in backlogs():
            await serve_some(bus, count)


async def messages() -> None:
    async with sotbus.open_bus(NAME) as bus:
        for count in backlogs():
            taken = 0
            async for _ in bus.messages(0):
                taken += 1
            assert taken == count


async def poll() -> None:
    """Keep the messages. Otherwise only the long backlog would pay for the first use of its memory."""
    kept = []
    async with sotbus.open_bus(NAME) as bus:
        for count in backlogs():
            async with bus.poll() as found:
                assert len(found) == count
                kept.append(found)


async def next_messages() -> None:
    """Take messages from a new iterator, and leave the rest unread."""
    async with sotbus.open_bus(NAME) as bus:
        for count in backlogs():
            with closing(bus.messages(0)) as mail:
                for _ in range(count):
                    await anext(mail)
                await mail.confirm()


def fetch_page(after: str) -> list[dict[str, str]]:
    connection = http.client.HTTPConnection("localhost")
    with socket.socket(socket.AF_UNIX) as connection.sock:
        connection.sock.connect(f"{os.environ['XDG_RUNTIME_DIR']}/sotbus/http.sock")
        query = f"?after={after}" if after else ""
        connection.request("GET", f"/v1/inbox{query}", headers={"Authorization": f"Bearer {os.environ['TOKEN']}"})
        page: list[dict[str, str]] = json.load(connection.getresponse())["messages"]
    return page


async def pages() -> None:
    for count in backlogs():
        taken = 0
        position = ""
        while page := fetch_page(position):
            taken += len(page)
            position = page[-1]["position"]
        assert taken == count


async def next_pages() -> None:
    """Take one page for each request, and so confirm the page before it."""
    position = ""
    for count in backlogs():
        page = fetch_page(position)
        assert len(page) == count
        position = page[-1]["position"]


if __name__ == "__main__":
    trio.run(globals()[sys.argv[1]])
