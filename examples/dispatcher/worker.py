"""A worker that counts the lines of a file. Run each under its own name: python worker.py TOPIC NAME."""

import asyncio
import sys
from contextlib import suppress
from pathlib import Path

from sotbus.aio import Message, open_bus


async def count_lines(request: Message) -> str:
    content = await asyncio.to_thread(Path(request.text).read_bytes)
    return str(content.count(b"\n"))


async def main(topic: str, name: str) -> None:
    async with open_bus(name, expertise=[topic]) as bus:
        await bus.serve(count_lines, repeat=True)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(main(sys.argv[1], sys.argv[2]))
