"""A client of the stage. Run it as: python client.py ADDRESS DISTANCE."""

import asyncio
import sys

from sotbus.aio import Bus, open_bus


async def move(bus: Bus, address: str, distance: str) -> float:
    reply = await bus.ask(address, f"move {distance}", wait_s=10)
    if reply is None:
        raise TimeoutError(f"{address} did not answer")
    if reply.error:
        raise RuntimeError(reply.text)
    return float(reply.text)


async def main(address: str, distance: str) -> None:
    async with open_bus() as bus:
        print(await move(bus, address, distance))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2]))
