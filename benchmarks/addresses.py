"""Addresses: how long it takes to find one recipient among 10,000, to register and to send, and what traffic costs."""

from __future__ import annotations

import os
import statistics
import time
from collections.abc import Iterator
from functools import partial
from itertools import count, cycle, islice
from pathlib import Path
from uuid import UUID

from benchmarks.crowd import crowd, report_status
from benchmarks.harness import RegressionLimit, at_least, at_most, cpu_s, in_blocks, memory_mib, ms, ratio, sized, timed
from benchmarks.node_place import SETUP_WAKE, NodePlace, filing, must, sending
from benchmarks.recipient import recipient
from sotbus.address import Instance, Name
from sotbus.comm.mailbox.reader import advance, look_at
from sotbus.comm.mailbox.state_folder import StateMail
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
SESSIONS = sized(1000, 3)
PER_S = 100
TRAFFIC_LIMIT = RegressionLimit(120)
TURN_S = sized(0.3, 0.1)
WARM_S = sized(10.0, 0.1)
"""Long enough for every session to get mail."""
MEASURED_S = sized(30.0, 0.1)


def resolution(base: Path) -> None:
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

    for kind in ("ID", "label"):
        median_us = statistics.median(one_of(kind) for _ in range(RESOLVE_ROUNDS)) * 1e6
        at_most(f"resolution by {kind}", median_us, RESOLVE_TARGET_US, "us")
    store.close()


def sends(base: Path) -> None:
    """A send to a session's ID, beside ``comm.file`` to its handle, each on a connection that is kept."""
    place = NodePlace(base, "vm")
    place.configure("vm")
    with place.running() as pid, recipient(place) as (reader, address):
        place.register()
        with place.connect_agent() as agents, place.connect() as sock:
            sides = {"file": (sock, filing(reader, TEXT)), "send": (agents, sending(address, TEXT))}
            wall = in_blocks({name: partial(must, *side) for name, side in sides.items()}, SEND_ROUNDS, [pid])
    print(f"comm.file: {ms(wall['file'])}; send to an instance: {ms(wall['send'])}")
    at_most("send to an instance / comm.file", ratio(wall["send"], wall["file"]), SEND_LIMIT)


def traffic(base: Path) -> None:
    """Measure the node's CPU time while 1,000 sessions of Claude Code get 100 messages a second, in turn.

    Each message wakes its session, which reads it and then waits again. The node has the wake settings that
    ``sotbus setup`` writes, under which each wake also updates the session's record, or else none.
    """
    for name, wake in sized({"setup": SETUP_WAKE, "plain": ""}, {"setup": SETUP_WAKE}).items():
        place = NodePlace(base, name)
        place.configure_alone(wake)
        with place.running() as pid, crowd(place, SESSIONS, watchers=True, harness="claude", turn_s=TURN_S) as ids:
            report_status(place, "idle")
            place.register()
            recipients = cycle(ids)
            sent = _send_and_read(place, recipients, WARM_S)
            before, begun = cpu_s(pid), time.monotonic()
            sent += _send_and_read(place, recipients, MEASURED_S)
            percent = 100 * (cpu_s(pid) - before) / (time.monotonic() - begun)
            woken = place.status()["woken"]["hook"]
        print(f"{name}: {SESSIONS} sessions, {PER_S} messages/s; {woken} wakes for {sent} messages")
        at_most(f"the node, {name}", percent, TRAFFIC_LIMIT, "% of a core")
        at_least(f"wakes / messages, {name}", woken / sent, 0.95)


def _send_and_read(place: NodePlace, recipients: Iterator[str], length_s: float) -> int:
    """Send ``PER_S`` messages a second for ``length_s``, and return how many. Each is read ``TURN_S`` later."""
    reader = place.client("reader").with_folder(StateMail(f"{place.base}/state/sotbus", "instance"))
    ids, lag = list(islice(recipients, int(length_s * PER_S))), int(TURN_S * PER_S)
    with place.connect_agent() as sock:
        begun = time.monotonic()
        for number in range(len(ids) + lag):
            time.sleep(max(0.0, begun + number / PER_S - time.monotonic()))
            if number < len(ids):
                must(sock, sending(ids[number], TEXT))
            if number >= lag:
                advance(reader, ids[number - lag], look_at(reader, ids[number - lag], print))
    return len(ids)


BENCHMARKS = (resolution, sends, traffic)
