"""The recipient of the node's benchmarks, for which the wake loop works as it does for an agent.

Also the CPU time of the note on that recipient's state, beside an older release.
"""

from __future__ import annotations

import statistics
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from benchmarks import brokers
from benchmarks.crowd import crowd, report_status
from benchmarks.harness import at_most, cpu_s, sized, until, until_idle
from benchmarks.node_place import NodePlace, must, sending
from benchmarks.round_trip import install_baseline

BASELINE = "a83383a"
"""The release from whose CPU time ``NOTE_TARGET`` was set."""

CLIENTS = 64
BLOCKS = sized(8, 1)
BLOCK_S = sized(1.0, 0.02)
NOTE_TARGET = 0.55
THIS_TREE = "tree"


class Recipient(NamedTuple):
    handle: str
    address: str


@contextmanager
def recipient(node: NodePlace) -> Iterator[Recipient]:
    """A live, idle session of a running node, which reads nothing. Raises at the end unless its mail has woken it."""
    with crowd(node, 1, watchers=True) as (instance,):
        until(lambda: node.status()["watchers"] == 1, "the session's watcher")
        yield Recipient("worker-0", f"{instance}@{node.name}")
        until(lambda: node.status()["woken"], "the session's wake")


class NotedSends:
    """A node with an idle Claude Code, and clients that send to it and ask for its state, until ``stack`` is closed."""

    def __init__(self, stack: ExitStack, place: NodePlace) -> None:
        place.configure_alone()
        self._pid = stack.enter_context(place.running())
        (address,) = stack.enter_context(crowd(place, 1, watchers=True, harness="claude"))
        report_status(place, "idle")
        place.register()
        self._sockets = [stack.enter_context(place.connect_agent()) for _ in range(CLIENTS)]
        self._frame = sending(address, "x" * 200, with_note=True)
        note = must(self._sockets[0], self._frame).get("recipient", {})
        if note.get("state") != "idle":
            raise RuntimeError(f"the recipient is idle, but the note is {note}")

    def measure(self) -> float:
        """Return the node's CPU time for each send of one block, in milliseconds, with the background work."""
        sends = 0

        def request(_client: int, _number: int) -> bytes:
            nonlocal sends
            sends += 1
            return self._frame

        before_s = cpu_s(self._pid)
        brokers.load(self._sockets, request, _is_noted, BLOCK_S)
        until_idle(self._pid)
        return (cpu_s(self._pid) - before_s) * 1000 / sends


def _is_noted(data: bytes) -> bool:
    """Check whether a response is whole. Raises RuntimeError if it has no note, since that would cost less."""
    is_whole = brokers.of_node(data)
    if is_whole and sized(True, False) and b'"recipient":' not in data:
        raise RuntimeError(f"the node answered without a note: {data!r}")
    return is_whole


def notes(base: Path) -> None:
    """Measure the node's CPU time for a send with its note, from 64 clients. The nodes take turns, block by block."""
    pythons = {THIS_TREE: sys.executable}
    if python := install_baseline(BASELINE, base):
        pythons[BASELINE] = python
    with ExitStack() as stack:
        sides = {name: NotedSends(stack, NodePlace(base, name, python)) for name, python in pythons.items()}
        for side in sides.values():
            side.measure()  # a warm-up
        blocks = [{name: side.measure() for name, side in sides.items()} for _ in range(BLOCKS)]
    costs = {name: statistics.mean(block[name] for block in blocks) for name in sides}
    for name, cost in costs.items():
        print(f"{name}: {cost:.3f} ms of CPU time for a send with its note, from {CLIENTS} clients")
    if BASELINE in costs:
        at_most(f"CPU time of a send with its note / in {BASELINE}", costs[THIS_TREE] / costs[BASELINE], NOTE_TARGET)


BENCHMARKS = (notes,)
