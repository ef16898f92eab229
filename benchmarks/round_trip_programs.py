"""The services and clients of :mod:`benchmarks.round_trip`: ``python round_trip_programs.py FUNCTION [ARGUMENT...]``.

Standard input is a socket. Each program writes a byte to it when it is ready. A client then reads a number, makes that
many requests, and is ready again.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Iterator
from typing import Any

import sotbus.aio

WAIT_S = 20

SWITCH_AT = 550
"""Number of requests after which the client uses its second name. The default limit allows each 600 at once."""


def report_ready() -> None:
    os.write(sys.stdin.fileno(), b".")


def requests() -> Iterator[str]:
    report_ready()
    for line in sys.stdin:
        for number in range(int(line)):
            yield f"{number:x>200}"
        report_ready()


async def messages() -> None:
    async with sotbus.aio.open_bus("echo") as bus:
        report_ready()
        async for message in bus.messages():
            await message.reply(message.text)


async def serve() -> None:
    async def echo(request: sotbus.Message) -> str:
        return request.text

    async with sotbus.aio.open_bus("echo") as bus:
        report_ready()
        await bus.serve(echo)


async def ask() -> None:
    """Ask under two names, because a service that uses ``messages`` counts each question against the asker's rate."""
    async with sotbus.aio.open_bus("asker") as first, sotbus.aio.open_bus("asker2") as second:
        for number, text in enumerate(requests()):
            bus = first if number < SWITCH_AT else second
            reply = await bus.ask("echo", text, WAIT_S)
            assert reply is not None
            assert reply.text == text


class Redis:
    """A minimal client of Redis, for commands whose arguments have no spaces."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    async def call(self, command: str) -> Any:
        self._writer.write(f"{command}\r\n".encode())
        return await self._read()

    async def _read(self) -> Any:
        line = (await self._reader.readuntil(b"\r\n")).decode().rstrip()
        if line.startswith("-"):
            raise RuntimeError(f"Redis answered {line}")
        if line.startswith("*"):
            return [await self._read() for _ in range(int(line[1:]))]
        if line.startswith("$"):
            return (await self._reader.readexactly(int(line[1:]) + 2))[:-2].decode()
        return line[1:]


async def redis_serve(host: str, port: str) -> None:
    redis = Redis(*await asyncio.open_connection(host, port))
    await redis.call("XGROUP CREATE requests echo 0 MKSTREAM")
    report_ready()
    while True:
        [(_, entries)] = await redis.call("XREADGROUP GROUP echo first BLOCK 0 STREAMS requests >")
        for entry_id, (_, text) in entries:
            await redis.call(f"XADD replies * re {entry_id} text {text}")
            await redis.call(f"XACK requests echo {entry_id}")


async def redis_ask(host: str, port: str) -> None:
    redis = Redis(*await asyncio.open_connection(host, port))
    last_id = "0"
    for text in requests():
        entry_id = await redis.call(f"XADD requests * text {text}")
        [(_, [(last_id, fields)])] = await redis.call(f"XREAD BLOCK {WAIT_S * 1000} STREAMS replies {last_id}")
        assert fields == ["re", entry_id, "text", text]


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]](*sys.argv[2:]))
