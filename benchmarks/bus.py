"""``await bus.send`` beside the synchronous send, and by the node beside a connection for each message.

And how long after its filing a followed line is shown.
"""

from __future__ import annotations

import os
import statistics
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import trio

from benchmarks.awaited import awaited_in_blocks
from benchmarks.harness import RegressionLimit, at_least, at_most, ms, ratio, sized, until_idle
from benchmarks.node_place import NodePlace
from benchmarks.place import client
from benchmarks.recipient import recipient
from sotbus.bus.bus import open_bus_over
from sotbus.bus.mail import follow
from sotbus.client.session import join
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.client import Client
from sotbus.client.session.mail import SessionMailbox
from sotbus.client.session.outbox import Outbox
from sotbus.machine.threads import DISK_S, Worker
from sotbus.wire.operations import SendRequest

SENDS = sized(2000, 3)
LINES = sized(200, 3)
TEXT = "x" * 200
SHOWN_WITHIN_S = 0.050

MEMORY = "/dev/shm"
SENDERS = sized((1, 8, 64), (1, 8))
KEPT_TARGET = 3.0
LONE_LIMIT = RegressionLimit(1.9)
"""For one sender, whose time goes mostly to the wakes of two processes and of the thread that writes."""

SECONDS = sized(1.0, 0.02)
ROUNDS = sized(5, 1)


def sends(base: Path) -> None:
    """A durable send through the Python API without a node, time stamps included, beside the outbox alone."""
    join.join(client(base, "alpha"))
    to = join.join(client(base, "beta")).handle
    outbox = Outbox(client(base, "alpha"))

    async def both() -> dict[str, list[float]]:
        async with open_bus_over(partial(client, base, "alpha")) as bus:
            sides = {"awaited": partial(bus.send, f"@{to}", TEXT), "plain": partial(outbox.send, to, TEXT)}
            return await awaited_in_blocks(sides, SENDS, [os.getpid()])  # the bus stamps in the background

    awaited, plain = trio.run(both).values()
    print(f"await bus.send: {ms(awaited)}; Outbox.send: {ms(plain)}")
    at_most("await bus.send / Outbox.send", ratio(awaited, plain), 2.5)


def by_node(base: Path) -> None:
    """Messages that the node has to file, by so many tasks of one program: over the connection that a bus keeps, and
    over one for each message, as a command makes it.

    All of it lies in memory where that can be: a slow disk's sync, which both wait for, would hide the difference.
    """
    with TemporaryDirectory(prefix="sotbus-bench-", dir=MEMORY if os.path.isdir(MEMORY) else base) as place:
        node = NodePlace(Path(place), "hub")
        node.configure("hub")
        program = partial(node.client, "program")
        with node.running() as pid, recipient(node) as to:
            trio.run(_kept_beside_one_each, program, pid, to.handle)


async def _kept_beside_one_each(program: Callable[[], Client], pid: int, to: str) -> None:
    """Measure both alternately, and compare their medians."""
    worker = Worker(trio.CapacityLimiter(1), DISK_S, DISK_S)
    async with open_bus_over(program, join="program") as bus:
        send = partial(make_node_client(program(), bus.handle).call, SendRequest(f"@{to}", TEXT))
        kept = partial(bus.send, f"@{to}", TEXT)
        one_each = partial(worker.run, send)
        for senders in SENDERS:
            rates = [[await _rate(side, senders, pid) for side in (kept, one_each)] for _ in range(ROUNDS + 1)][1:]
            ours, others = (statistics.median(each) for each in zip(*rates, strict=True))
            print(f"{senders} senders: {ours:.0f} messages/s; a connection each: {others:.0f} messages/s")
            least = LONE_LIMIT if senders == 1 else KEPT_TARGET
            at_least(f"kept / a connection each, {senders} senders", ours / others, least)


async def _rate(send: Callable[[], Awaitable[object]], senders: int, pid: int) -> float:
    """Messages a second, by so many tasks that each send the next one once the last one is filed."""
    await trio.to_thread.run_sync(until_idle, pid)
    begun = trio.current_time()
    count = 0

    async def go_on() -> None:
        nonlocal count
        while not count or trio.current_time() < begun + SECONDS:
            await send()
            count += 1

    async with trio.open_nursery() as nursery:
        for _ in range(senders):
            nursery.start_soon(go_on)
    return count / (trio.current_time() - begun)


def shown(base: Path) -> None:
    """From the answer of a send to the line's being handed to the printer, both in this process."""
    join.join(client(base, "gamma"))
    reader = client(base, "delta")
    to = join.join(reader).handle
    waits = trio.run(_waits, client(base, "gamma"), reader, to)
    print(f"a line is shown after its filing: {ms(waits)}")
    at_most("worst", max(waits) * 1e3, SHOWN_WITHIN_S * 1e3, "ms")


async def _waits(sender: Client, reader: Client, to: str) -> list[float]:
    """Seconds from each filing to its showing."""
    outbox = Outbox(sender)
    filed: list[float] = []
    seen: list[float] = []

    def file(text: str) -> None:
        outbox.send(to, text)
        filed.append(time.perf_counter())

    def show(_: bytes) -> None:
        seen.append(time.perf_counter())
        arrived.set()

    async with trio.open_nursery() as nursery:
        arrived = trio.Event()
        nursery.start_soon(partial(follow, [SessionMailbox(reader, to)], show, unread=True))
        for number in range(LINES):
            arrived = trio.Event()
            await trio.to_thread.run_sync(file, f"line {number}")
            await arrived.wait()
        nursery.cancel_scope.cancel()
    return [max(0.0, there - here) for here, there in zip(filed, seen, strict=True)]


BENCHMARKS = (sends, by_node, shown)
