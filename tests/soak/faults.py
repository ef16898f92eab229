"""Kills nodes and breaks links. Each node and each link has a seeded schedule, so their faults also overlap."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import psutil
from soak import long_absence
from soak.cluster import Cluster, Node
from soak.relay import DOWN, UP, Relay
from soak.traffic import BY_SSH, BY_ZMQ, HUB
from support.world import until

Fault = Callable[[random.Random], bool]
"""Does the damage and repairs it; returns whether it hit anything."""

MAX_GAP = 25_000
"""The most messages between two faults of one node or link, on average."""

RECOVERY = 30
"""The fewest forwarded messages between them. Those need every node and link, so the cluster must have recovered."""

FLAPS = 5

WAIT_S = 10
"""How long a fault waits for a link to be used. One that misses is tried again."""

FORGET_S = 120
"""How long the last retries may take to end, and a node to delete its message IDs."""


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


def _ssh(node: Node) -> psutil.Process | None:
    with suppress(psutil.Error):
        return next((one for one in psutil.Process(node.process.pid).children() if one.name() == "ssh"), None)
    return None


def kill_ssh(node: Node, _: random.Random) -> bool:
    with suppress(psutil.NoSuchProcess):
        if ssh := _ssh(node):
            ssh.kill()
            return True
    return False


def freeze_ssh(node: Node, chance: random.Random) -> bool:
    """It continues before or after the senders have given up (5 s), unless its node has replaced it (6 s)."""
    if not (ssh := _ssh(node)):
        return False
    try:
        ssh.suspend()
    except psutil.NoSuchProcess:
        return False
    time.sleep(chance.uniform(3, 8))
    with suppress(psutil.NoSuchProcess):
        ssh.resume()
    return True


def absence(cluster: Cluster, locks: dict[str, threading.Lock], chance: random.Random) -> bool:
    """A node files mail whose responses are lost, and then stays away until it has forgotten the IDs.

    It counts only if the hub holds such a message meanwhile, and the node does delete IDs.
    """
    relay, forgotten = cluster.relays[BY_ZMQ], cluster.horizon.with_name("forgotten")
    with locks[BY_ZMQ]:  # the node is not killed meanwhile
        before = relay.held
        relay.stall(UP)
        _wait_for(lambda: relay.held > before)
        time.sleep(chance.uniform(0.4, 0.7))
        relay.cut()
        long_absence.write(cluster.horizon, now := str(time.time()))
        until(lambda: all(agent.counts.get("horizon") == float(now) for agent in cluster.agents), FORGET_S)
        until(lambda: not cluster.nodes[BY_ZMQ].count(f"notices WHERE state = 'pending' AND at < {now}"), FORGET_S)
        long_absence.write(cluster.horizon.with_name("forget"), now)
        until(lambda: forgotten.exists() and forgotten.read_text().startswith(now), FORGET_S)
        in_doubt = cluster.nodes[HUB].count(f"held WHERE node = '{BY_ZMQ}' AND tried_at BETWEEN 1 AND {now}")
    with locks[f"link to {BY_SSH}"]:  # no retry from before the horizon is still stalled there
        relay.restore()
    return bool(in_doubt and int(forgotten.read_text().split()[1]))


class Faults:
    """Runs the schedules, as a context manager. The caller counts messages in ``progress`` and ``forwarded``."""

    def __init__(self, cluster: Cluster, survivor: str, messages: int, seed: int) -> None:
        self.progress = self.forwarded = 0
        self.done: Counter[str] = Counter()
        self._messages, self._gap, self._seed = messages, min(MAX_GAP, messages // 8), seed
        self._stop = threading.Event()
        self._victims = [name for name in cluster.nodes if name != survivor]
        self._places: dict[str, dict[str, Fault]] = {
            name: {"kill": partial(kill, cluster.nodes[name])} for name in self._victims
        }
        self._locks = {place: threading.Lock() for name in cluster.nodes for place in (name, f"link to {name}")}
        for name, relay in cluster.relays.items():
            self._places[f"link to {name}"] = {one.__name__: partial(one, relay) for one in (cut, flap, lose)}
        self._places[f"link to {BY_ZMQ}"] |= {
            "stall": partial(stall, cluster.relays[BY_ZMQ]),
            "absence": partial(absence, cluster, self._locks),
        }
        self._places[f"link to {BY_SSH}"] |= {
            "kill ssh": partial(kill_ssh, cluster.nodes[BY_SSH]),
            "freeze ssh": partial(freeze_ssh, cluster.nodes[BY_SSH]),
        }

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

    def _is_awaiting_others(self) -> bool:
        """Whether the run only goes on for faults that have not happened yet, which more rounds would delay."""
        kinds = (f"{place}: {name}" for place, faults in self._places.items() for name in faults)
        return self.progress >= self._messages and not all(self.done[kind] for kind in kinds)

    def _run(self, place: str, faults: dict[str, Fault]) -> None:
        chance = random.Random(f"{self._seed} {place}")
        left: list[str] = []
        rounds = 0
        while True:
            due, recovered = self.progress + self._gap * chance.uniform(0.3, 1.7), self.forwarded + RECOVERY
            while not self._stop.wait(0.05) and (
                self.progress < due
                or self.forwarded < recovered
                or (not left and rounds and self._is_awaiting_others())
            ):
                pass
            if self._stop.is_set():
                return
            rounds += not left
            left = left or chance.sample(list(faults), len(faults))
            with self._locks[place]:
                has_hit = faults[left[-1]](chance)
            if has_hit:
                self.done[f"{place}: {left.pop()}"] += 1
