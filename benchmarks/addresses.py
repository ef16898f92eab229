"""Addresses: how long it takes to find one recipient among 10,000, to register and to send, and what traffic costs."""

from __future__ import annotations

import os
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import count, cycle, islice
from operator import sub
from pathlib import Path
from typing import NamedTuple
from uuid import UUID

from benchmarks import brokers
from benchmarks.checkout import ROOT, install
from benchmarks.crowd import crowd, report_status
from benchmarks.harness import (
    RegressionLimit,
    at_least,
    at_most,
    cpu_s,
    in_blocks,
    memory_mib,
    ms,
    ratio,
    sized,
    timed,
    until,
    until_idle,
)
from benchmarks.node_place import SETUP_WAKE, NodePlace, filing, must, sending
from benchmarks.recipient import recipient
from sotbus.client.state_folder import StateMail
from sotbus.comm import Box
from sotbus.folder.mailbox.reader import advance, look_at
from sotbus.machine.process_watch import Processes
from sotbus.machine.processes import start_ticks
from sotbus.plugin.catalog import DEFAULTS
from sotbus.state.sessions.directory import LocalRecipients
from sotbus.state.sessions.instances import Instances
from sotbus.state.sessions.services import ServiceTable
from sotbus.state.sessions.subagents import Children
from sotbus.state.store.store import Store
from sotbus.wire.address import Instance, Name
from sotbus.wire.resolve.local import resolve

KNOWN = sized(10_000, 10)
REGISTERED = sized(1000, 10)
RESOLVE_ROUNDS = sized(2000, 3)
RESOLVE_TARGET_US = 100.0
SEND_ROUNDS = sized(1000, 3)
SEND_LIMIT = RegressionLimit(1.6)
TEXT = "x" * 200
CLIENTS = 64
RATE_ROUNDS, RATE_S = sized(5, 1), sized(1.0, 0.02)
NOTE_LIMIT, NOTE_RATE_LIMIT = RegressionLimit(3.5), RegressionLimit(0.2)
SESSIONS = sized(1000, 3)
PER_S = 100
TRAFFIC_LIMIT = RegressionLimit(120)
TURN_S = sized(0.3, 0.1)
WARM_S = sized(10.0, 0.1)
"""Long enough for every session to get mail."""
BLOCKS, BLOCK_S = sized(6, 1), sized(5.0, 0.1)
SETTLE_S = sized(2.5, 0.0)
"""Long enough for the node's periodic work on the last wakes."""
BASELINE = "ebf5243"
"""Release 0.3.0, which took three thread hops and a commit for each wake. Only a git checkout can compare with it."""
WAKE_TARGET, COMMITS_TARGET = 0.85, 0.3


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


def noted(base: Path) -> None:
    """Measure the send that agents make, whose result has a note on the recipient, beside one without the note.

    The recipient is an idle session of Claude Code, so the node reads its record, its process and its status file.
    """
    place = NodePlace(base, "vm")
    place.configure_alone()
    with ExitStack() as stack:
        pid = stack.enter_context(place.running())
        (address,) = stack.enter_context(crowd(place, 1, watchers=True, harness="claude"))
        report_status(place, "idle")
        place.register()
        sockets = [stack.enter_context(place.connect_agent()) for _ in range(CLIENTS)]
        frames = {"with": sending(address, TEXT, with_note=True), "without": sending(address, TEXT)}
        if (note := must(sockets[0], frames["with"]).get("recipient", {})).get("state") != "idle":
            raise RuntimeError(f"the recipient is idle, but the note is {note}")
        wall = in_blocks({name: partial(must, sockets[0], frame) for name, frame in frames.items()}, SEND_ROUNDS, [pid])
        rates: dict[str, list[float]] = {name: [] for name in frames}
        for name in [*frames] * RATE_ROUNDS:
            until_idle(pid)
            rates[name].append(brokers.load(sockets, lambda *_, name=name: frames[name], brokers.of_node, RATE_S))
    for name in frames:
        rate = statistics.median(rates[name])
        print(f"a send {name} the recipient's note: {ms(wall[name])}; from {CLIENTS} clients: {rate:.0f} messages/s")
    at_most("a send with the note / without", ratio(wall["with"], wall["without"]), NOTE_LIMIT)
    at_least("their rates", ratio(rates["with"], rates["without"]), NOTE_RATE_LIMIT)


class Traffic(NamedTuple):
    """The cost to one node of messages that each wake a session."""

    messages: int
    wakes: int
    commits: int
    cpu_s: float

    @property
    def each_ms(self) -> float:
        return self.cpu_s / self.wakes * 1e3


def traffic(base: Path) -> None:
    """Measure the node's CPU time while 1,000 sessions of Claude Code get 100 messages a second, in turn.

    Each message wakes its session, which reads it and then waits again. The node has the wake settings that
    ``sotbus setup`` writes, under which each wake also updates the session's record, or else none. The first alternates
    with a node of ``BASELINE``.
    """
    pythons = {"setup": sys.executable}
    if sized(True, False) and (ROOT / ".git").exists():
        pythons[BASELINE] = str(install(BASELINE, Path(tempfile.mkdtemp(dir=base))).python)
    found = _alternate([NodePlace(base, name, python) for name, python in pythons.items()], SETUP_WAKE)
    if sized(True, False):
        found |= _alternate([NodePlace(base, "plain")], "")
    for name, cost in found.items():
        print(f"{name}: {cost.wakes} wakes for {cost.messages} messages; {cost.each_ms:.2f} ms of CPU time for each")
        if name != BASELINE:
            at_most(f"the node, {name}", 100 * cost.cpu_s * PER_S / cost.messages, TRAFFIC_LIMIT, "% of a core")
            at_least(f"wakes / messages, {name}", cost.wakes / cost.messages, 0.95)
            at_most(f"commits / wakes, {name}", cost.commits / cost.wakes, COMMITS_TARGET)
    if BASELINE in found:
        at_most(f"CPU time of a wake / in {BASELINE}", found["setup"].each_ms / found[BASELINE].each_ms, WAKE_TARGET)


def _alternate(places: Sequence[NodePlace], wake: str) -> dict[str, Traffic]:
    """Run these nodes, and send to the sessions of one at a time. Return the cost of all blocks but the first."""
    with ExitStack() as stack:
        pids, recipients = {}, {}
        for place in places:
            place.configure_alone(wake)
            pids[place] = stack.enter_context(place.running())
            ids = stack.enter_context(crowd(place, SESSIONS, watchers=True, harness="claude", turn_s=TURN_S))
            recipients[place] = cycle(ids)
            report_status(place, "idle")
            place.register()

        def totals(place: NodePlace) -> tuple[int, int, float]:
            status = place.status()
            return status["woken"].get("hook", 0), status["store"]["commits"], cpu_s(pids[place])

        for place in places:
            _send_and_read(place, recipients[place], WARM_S)
        time.sleep(SETTLE_S)
        before, sent = {place: totals(place) for place in places}, dict.fromkeys(places, 0)
        for place in [*places] * BLOCKS:
            sent[place] += _send_and_read(place, recipients[place], BLOCK_S)
        time.sleep(SETTLE_S)

        def has_woken(place: NodePlace) -> bool:
            """Check for a wake, or else send more: a tiny block may be read before the node retries a refused wake."""
            if totals(place)[0] > before[place][0]:
                return True
            sent[place] += _send_and_read(place, recipients[place], BLOCK_S)
            return False

        until(lambda: all(map(has_woken, places)), "a wake")
        return {place.host: Traffic(sent[place], *map(sub, totals(place), before[place])) for place in places}


def _send_and_read(place: NodePlace, recipients: Iterator[str], length_s: float) -> int:
    """Send ``PER_S`` messages a second for ``length_s``, and return how many. Each is read ``TURN_S`` later."""
    reader = place.client("reader").with_folder(StateMail(DEFAULTS, f"{place.base}/state/sotbus", "instance"))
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


BENCHMARKS = (resolution, sends, noted, traffic)
