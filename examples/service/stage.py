"""A service that moves a stage by a distance, and says where it is."""

import asyncio
import logging
from contextlib import suppress

from sotbus.aio import Message, open_bus


class Stage:
    def __init__(self) -> None:
        self.position = 0.0  # a real instrument keeps this across a restart

    async def handle(self, request: Message) -> str:
        match request.text.split():
            case ["move", text]:
                distance = float(text)
                await asyncio.sleep(0.01)  # drive the instrument here
                self.position += distance
            case ["where"]:
                pass
            case _:
                raise ValueError("expected 'move DISTANCE' or 'where'")
        return f"{self.position:g}"


async def main() -> None:
    async with open_bus("stage") as bus:
        logging.info("serving as %s", bus.handle)
        await bus.serve(Stage().handle)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    with suppress(KeyboardInterrupt):
        asyncio.run(main())
