"""Addresses: how long it takes to find one recipient among 10,000, to register, and to send to one."""

from __future__ import annotations

import os
import statistics
import time
from itertools import count
from pathlib import Path
from uuid import UUID

from benchmarks.harness import at_most, memory_mib, ms, ratio, timed
from benchmarks.node_place import NodePlace, ask, exchange, filing
from sotbus.address import Instance, Name
from sotbus.comm.session import membership
from sotbus.machine.box import Box
from sotbus.machine.process_id import Processes
from sotbus.machine.processes import start_ticks
from sotbus.node.recipients.children import Children
from sotbus.node.recipients.directory import Recipients
from sotbus.node.recipients.instances import Instances, Registration
from sotbus.node.recipients.services import Services
from sotbus.node.store.store import Store
from sotbus.resolve.local import resolve

KNOWN = 10_000
REGISTERED = 1000
RESOLVE_ROUNDS = 2000
RESOLVE_TARGET_US = 100.0
SEND_ROUNDS = 400
SEND_TARGET = 1.25
TEXT = "x" * 200


def resolution(base: Path) -> bool:
    """One address among 10,000 instances, the question whether its process runs included; and the registrations."""
    store = Store(str(base / "state" / "node.db"))
    processes = Processes(Box.here(os.environ))
    own = processes.named(os.getpid(), int(start_ticks(os.getpid()) or 0))
    instances = Instances(processes, store, time.time)
    before = memory_mib(os.getpid())

    def register(number: int) -> None:
        instances.register(Registration("claude", str(UUID(int=number)), own, label=f"label-{number}", shared=True))

    registrations = [timed(lambda number=number: register(number)) for number in range(KNOWN)]  # type: ignore[misc]
    print(f"{REGISTERED} registrations: {sum(registrations[:REGISTERED]):.2f} s; one: {ms(registrations)}")
    print(f"  memory of {KNOWN} instances: {memory_mib(os.getpid()) - before:.1f} MiB")
    services, children = Services(processes, store, time.time), Children(instances, store, time.time)
    directory = Recipients("u", "vm", instances, services, children).directory({}, lambda *_: False)
    numbers = count(1)

    def one_of(kind: str) -> float:
        number = next(numbers) * 7919 % KNOWN
        wanted = Instance(str(UUID(int=number))) if kind == "ID" else Name(f"label-{number}")
        return timed(lambda: resolve(wanted, directory).destination())

    met = True
    for kind in ("ID", "label"):
        median_us = statistics.median(one_of(kind) for _ in range(RESOLVE_ROUNDS)) * 1e6
        met = median_us <= RESOLVE_TARGET_US and met
        print(f"  resolution by {kind}: median {median_us:.0f} us (target: at most {RESOLVE_TARGET_US:g} us)")
    store.close()
    return met


def sends(base: Path) -> bool:
    """A send to an instance, beside ``comm.file`` at the same node, each on a connection that is kept."""
    place = NodePlace(base, "vm")
    with place.running():
        reader = membership.join(place.client("reader")).handle
        agents = place.connect_to(str(Path(place.socket).with_name("agent.sock")))
        with agents, place.connect() as sock:
            own = {"pid": os.getpid(), "start": int(start_ticks(os.getpid()) or 0)}
            address = ask(agents, "register", {"harness": "claude", **own})["address"]
            wall: dict[str, list[float]] = {"file": [], "send": []}
            for _ in range(SEND_ROUNDS):
                wall["file"].append(timed(lambda: exchange(sock, filing(reader, TEXT))))
                wall["send"].append(timed(lambda: ask(agents, "send", {"to": address, "text": TEXT})))
    print(f"comm.file: {ms(wall['file'])}; send to an instance: {ms(wall['send'])}")
    return at_most("send to an instance / comm.file", ratio(wall["send"], wall["file"]), SEND_TARGET)


BENCHMARKS = (resolution, sends)
