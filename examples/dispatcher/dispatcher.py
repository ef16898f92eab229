"""A service that shares its requests among the workers of a topic. Run it as: python dispatcher.py TOPIC.

If a worker dies, another gets its requests. A request can therefore run more than once, so make a repeat harmless.
"""

import asyncio
import logging
import sys
from collections import Counter
from contextlib import suppress

from sotbus import SotbusError
from sotbus.aio import Bus, Message, open_bus

ATTEMPTS = 3  # a request may be what kills its workers
WAIT_S = 60  # for one worker's reply
CHECK_S = 1  # between checks that this worker is still up


class Dispatcher:
    def __init__(self, bus: Bus, topic: str) -> None:
        self.bus = bus
        self.topic = topic
        self.load: Counter[str] = Counter()

    async def handle(self, request: Message) -> str:
        tried: set[str] = set()
        while len(tried) < ATTEMPTS and (workers := await self.list_workers() - tried):
            worker = min(workers, key=lambda address: self.load[address])
            tried.add(worker)
            reply = await self.ask(worker, request.text)
            if reply is None:
                continue
            if reply.error:
                raise RuntimeError(reply.text)
            return reply.text
        raise RuntimeError(f"no worker answered; tried {len(tried)}")

    async def list_workers(self) -> set[str]:
        listed = await self.bus.recipients(topic=self.topic)
        # A worker is also listed by its session ID. One that is down stays live for ten minutes, so check its state.
        return {row.address for row in listed if row.kind == "handle" and row.state == "up"}

    async def ask(self, worker: str, text: str) -> Message | None:
        """Return the worker's reply, or None if it is unreachable, goes down or takes too long."""
        self.load[worker] += 1
        asking = asyncio.create_task(self.bus.ask(worker, text, WAIT_S, hold=False))
        try:
            while True:
                await asyncio.wait([asking], timeout=CHECK_S)
                if asking.done():
                    return asking.result()
                if worker not in await self.list_workers():
                    return None
        except SotbusError as error:
            logging.warning("%s: %s", worker, error)
            return None
        finally:
            asking.cancel()
            self.load[worker] -= 1


async def main(topic: str) -> None:
    async with open_bus("dispatcher") as bus:
        await bus.serve(Dispatcher(bus, topic).handle, workers=16, repeat=True)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(main(sys.argv[1]))
