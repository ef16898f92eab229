"""Addresses: how long it takes to find one recipient among 10,000, to register, and to send to one."""

from __future__ import annotations

import os
import statistics
import time
from functools import partial
from itertools import count
from pathlib import Path
from uuid import UUID

from benchmarks.harness import RegressionLimit, at_most, in_blocks, memory_mib, ms, ratio, sized, timed
from benchmarks.node_place import NodePlace, filing, must, sending
from benchmarks.recipient import recipient
from sotbus.address import Instance, Name
from sotbus.machine.box import Box
from sotbus.machine.process_watch import Processes
from sotbus.machine.processes import start_ticks
from sotbus.node.sessions.directory import LocalRecipients
from sotbus.node.sessions.instances import Instances
from sotbus.node.sessions.services import ServiceTable
from sotbus.node.sessions.subagents import Children
from sotbus.node.store.store import Store
from sotbus.resolve.local import resolve

KNOWN = sized(10_000, 10)
REGISTERED = sized(1000, 10)
RESOLVE_ROUNDS = sized(2000, 3)
RESOLVE_TARGET_US = 100.0
SEND_ROUNDS = sized(1000, 3)
SEND_LIMIT = RegressionLimit(1.6)
TEXT = "x" * 200


def resolution(base: Path) -> bool:
    """One address among 10,000 instances, the question whether its process runs included; and the registrations."""
    store = Store(str(base / "state" / "node.db"))
    processes = Processes(Box.here(os.environ))
    own = processes.named(os.getpid(), int(start_ticks(os.getpid()) or 0))
    instances = Instances(processes, store, time.time)
    before = memory_mib(os.getpid())

    def register(number: int) -> None:
        instances.register("claude", str(UUID(int=number)), own, label=f"label-{number}", shared=True)

    registrations = [timed(lambda number=number: register(number)) for number in range(KNOWN)]  # type: ignore[misc]
    print(f"{REGISTERED} registrations: {sum(registrations[:REGISTERED]):.2f} s; one: {ms(registrations)}")
    print(f"  memory of {KNOWN} instances: {memory_mib(os.getpid()) - before:.1f} MiB")
    services, children = ServiceTable(processes, store, time.time), Children(instances, store, time.time)
    directory = LocalRecipients("u", "vm", instances, services, children).directory({}, lambda *_: False)
    numbers = count(1)

    def one_of(kind: str) -> float:
        number = next(numbers) * 7919 % KNOWN
        wanted = Instance(str(UUID(int=number))) if kind == "ID" else Name(f"label-{number}")
        return timed(lambda: resolve(wanted, directory).destination())

    met = True
    for kind in ("ID", "label"):
        median_us = statistics.median(one_of(kind) for _ in range(RESOLVE_ROUNDS)) * 1e6
        met = at_most(f"resolution by {kind}", median_us, RESOLVE_TARGET_US, "us") and met
    store.close()
    return met


def sends(base: Path) -> bool:
    """A send to a session's ID, beside ``comm.file`` to its handle, each on a connection that is kept."""
    place = NodePlace(base, "vm")
    place.configure("vm")
    with place.running() as pid, recipient(place) as (reader, address):
        place.register()
        with place.connect_agent() as agents, place.connect() as sock:
            sides = {"file": (sock, filing(reader, TEXT)), "send": (agents, sending(address, TEXT))}
            wall = in_blocks({name: partial(must, *side) for name, side in sides.items()}, SEND_ROUNDS, [pid])
    print(f"comm.file: {ms(wall['file'])}; send to an instance: {ms(wall['send'])}")
    return at_most("send to an instance / comm.file", ratio(wall["send"], wall["file"]), SEND_LIMIT)


BENCHMARKS = (resolution, sends)
