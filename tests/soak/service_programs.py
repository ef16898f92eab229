"""The programs of :mod:`soak.services`: ``serve``, and ``ask NAME ADDRESS COUNT``, which prints a journal."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time

from sotbus import Message, SotbusError
from sotbus.aio import open_bus

WORKERS = 8
WAIT_S = 120
PAUSE_AFTER_ERROR_S = 0.2


async def serve() -> None:
    async def handle(request: Message) -> str:
        await asyncio.sleep(0)
        return f"{request.text} by {os.getpid()}"

    async with open_bus("stage") as bus:
        print("ready", flush=True)
        await bus.serve(handle, workers=WORKERS, repeat=True)


async def ask(name: str, address: str, count: str) -> None:
    async with open_bus(name) as bus:
        await bus.send(address, f"{name} first")  # its reply stays unread
        for number in range(int(count)):
            text, begun = f"{name} {number}", time.monotonic()
            try:
                reply = await bus.ask(address, text, WAIT_S)
                outcome = "answered" if reply and reply.text.startswith(f"{text} by ") else "unanswered"
            except SotbusError as error:
                outcome = "unknown" if error.outcome_unknown else "refused"
                print(error, file=sys.stderr)
                await asyncio.sleep(PAUSE_AFTER_ERROR_S)
            print(json.dumps([text, outcome, time.monotonic() - begun]), flush=True)
        await asyncio.Event().wait()  # late replies still need their recipient


if __name__ == "__main__":
    asyncio.run(serve() if sys.argv[1] == "serve" else ask(*sys.argv[2:]))
