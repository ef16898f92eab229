"""A service that moves a stage, and says where it is."""

import asyncio
import logging
from contextlib import suppress

from sotbus.aio import Message, open_bus


class Stage:
    def __init__(self) -> None:
        self.position = 0.0

    async def handle(self, request: Message) -> str:
        match request.text.split():
            case ["move", target]:  # an absolute position, so that a repeat does no harm
                position = float(target)
                await asyncio.sleep(0.1)  # drive the instrument here
                self.position = position
            case ["where"]:
                pass
            case _:
                raise ValueError("expected 'move POSITION' or 'where'")
        return f"{self.position:g}"


async def main() -> None:
    async with open_bus("stage") as bus:
        logging.info("serving as %s", bus.handle)
        await bus.serve(Stage().handle)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    with suppress(KeyboardInterrupt):
        asyncio.run(main())
