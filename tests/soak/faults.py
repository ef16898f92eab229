"""Kills nodes and breaks links. Each node and each link has a seeded schedule, so their faults also overlap."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from soak.cluster import Cluster, Node
from soak.relay import DOWN, UP, Relay

Fault = Callable[[random.Random], bool]
"""Does the damage and repairs it; returns whether it hit anything."""

MAX_GAP = 25_000
"""The most messages between two faults of one node or link, on average."""

RECOVERY = 30
"""The fewest forwarded messages between them. Those need every node and link, so the cluster must have recovered."""

FLAPS = 5

WAIT_S = 10
"""How long a fault waits for a link to be used. One that misses is tried again."""


def _wait_for(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_S
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.005)


def kill(node: Node, chance: random.Random) -> bool:
    node.kill()
    time.sleep(chance.uniform(0, 1))
    node.start()
    return True


def cut(relay: Relay, chance: random.Random) -> bool:
    was_up = relay.cut()
    time.sleep(chance.uniform(0.1, 2))
    relay.restore()
    return was_up


def flap(relay: Relay, chance: random.Random) -> bool:
    """Each new connection is cut again, during its handshake or soon after."""
    first = relay.connections
    for _ in range(FLAPS):
        before = relay.connections
        relay.cut()
        relay.restore()
        _wait_for(lambda before=before: relay.connections > before)
        time.sleep(chance.choice((0, 0.3)) * chance.random())
    return relay.connections > first + 1


def stall(relay: Relay, chance: random.Random) -> bool:
    """The bytes arrive late: before or after their senders have given up (5 s), or the link has (6 s)."""
    before = relay.held
    relay.stall(UP, DOWN)
    time.sleep(chance.uniform(3, 8))
    relay.restore()
    return relay.held > before


def lose(relay: Relay, chance: random.Random) -> bool:
    """The bytes of one direction never arrive, so that messages are filed and their responses lost."""
    before = relay.held
    relay.stall(chance.choice((UP, DOWN)))
    _wait_for(lambda: relay.held > before)
    time.sleep(chance.uniform(0.1, 0.7))
    relay.cut()
    relay.restore()
    return relay.held > before


class Faults:
    """Runs the schedules, as a context manager. The caller counts messages in ``progress`` and ``forwarded``."""

    def __init__(self, cluster: Cluster, survivor: str, messages: int, seed: int) -> None:
        self.progress = self.forwarded = 0
        self.done: Counter[str] = Counter()
        self._gap, self._seed = min(MAX_GAP, messages // 8), seed
        self._stop = threading.Event()
        self._victims = [name for name in cluster.nodes if name != survivor]
        self._places: dict[str, dict[str, Fault]] = {
            name: {"kill": partial(kill, cluster.nodes[name])} for name in self._victims
        }
        for name, relay in cluster.relays.items():
            self._places[f"link to {name}"] = {one.__name__: partial(one, relay) for one in (cut, flap, stall, lose)}

    def required(self) -> Iterator[str]:
        """What must have been counted by the end of a run, here or by the agents."""
        yield from (f"{place}: {name}" for place, faults in self._places.items() for name in faults)
        yield from (f"{name}: connection lost" for name in self._victims)

    def check(self) -> None:
        """Raise the error of a schedule that has failed, such as for a node that does not start again."""
        for schedule in self._schedules:
            if schedule.done():
                schedule.result()

    def __enter__(self) -> Faults:
        self._threads = ThreadPoolExecutor(len(self._places))
        self._schedules = [self._threads.submit(self._run, *place) for place in self._places.items()]
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._threads.shutdown()
        self.check()

    def _run(self, place: str, faults: dict[str, Fault]) -> None:
        chance = random.Random(f"{self._seed} {place}")
        left: list[str] = []
        while True:
            due, recovered = self.progress + self._gap * chance.uniform(0.3, 1.7), self.forwarded + RECOVERY
            while not self._stop.wait(0.05) and (self.progress < due or self.forwarded < recovered):
                pass
            if self._stop.is_set():
                return
            left = left or chance.sample(list(faults), len(faults))
            if faults[left[-1]](chance):
                self.done[f"{place}: {left.pop()}"] += 1
