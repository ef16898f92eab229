"""The CPU time of a message to 50 agents on five boxes, beside that of one listing and one send."""

from __future__ import annotations

import os
import resource
import statistics
import subprocess
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import trio

import sotbus
from benchmarks.agent_place import SOTBUS
from benchmarks.crowd import crowd, report_status
from benchmarks.harness import at_most, cpu_s, sized, until, until_idle
from benchmarks.node_place import SETUP_WAKE, NodePlace, free_address
from benchmarks.people import PersonBoxes
from sotbus.folder.mailbox.reader import advance, look_at

SPOKES = sized(4, 2)
PER_BOX = sized(10, 2)
RECIPIENTS = (1 + SPOKES) * PER_BOX
ROUNDS = sized(6, 1)
TARGET = 5.0

TURN_S = 0.05
"""Seconds from a wake until the agent waits again. That is too short for its node to seem idle meanwhile."""

WAKE = "[wake]\ntext = true\nbudget = 1000\n"
"""The settings of ``sotbus setup``, with a budget that lasts for all rounds."""

TOPIC = "cryostat"
TEXT = "x" * 200

BASELINES = {
    "send --topic": "recipients and send",
    "send --all": "recipients and send",
    "bus.publish": "bus.recipients and bus.send",
}
"""The work with which each message to many is compared."""

Work = Callable[[], Awaitable[None]]


class Cost(NamedTuple):
    """CPU time, in milliseconds."""

    client: float
    nodes: float


class Senders:
    """The ways to send from one box. Each raises RuntimeError unless it finds, or reaches, all of its recipients.

    :param one: the recipient of a single send, on another box.
    """

    def __init__(self, place: NodePlace, bus: sotbus.Bus, one: str) -> None:
        self._place = place
        self._bus = bus
        self._one = one

    async def command_to_one(self) -> None:
        _expect(self._run("recipients").count(f"topics: {TOPIC}"), RECIPIENTS)
        _expect(self._run("send", self._one, TEXT).count("delivered"), 1)

    async def command_to_many(self, *selection: str) -> None:
        _expect(self._run("send", *selection, TEXT).count("delivered"), RECIPIENTS)

    async def program_to_one(self) -> None:
        listed = await self._bus.recipients()
        _expect(sum(row.kind == "handle" and TOPIC in row.topics for row in listed), RECIPIENTS)
        sent = await self._bus.send(self._one, TEXT)
        _expect(_count_delivered([sent]), 1)

    async def program_to_many(self) -> None:
        outcomes = await self._bus.publish(TOPIC, TEXT)
        _expect(_count_delivered([outcome.sent for outcome in outcomes]), RECIPIENTS)

    def _run(self, *words: str) -> str:
        return subprocess.check_output((SOTBUS, *words), env=self._place.environ, cwd=self._place.base, text=True)


def _count_delivered(results: Sequence[sotbus.Sent | None]) -> int:
    return sum(sent is not None and sent.outcome == "delivered" for sent in results)


def _expect(count: int, expected: int) -> None:
    if count != expected:
        raise RuntimeError(f"expected {expected} recipients, got {count}")


class Lab:
    """A hub and its spokes, each with idle Claude Codes that have the topic, until ``stack`` is closed."""

    def __init__(self, stack: ExitStack, base: Path) -> None:
        boxes = PersonBoxes(base, "ann", SPOKES, free_address())
        self.places = [boxes.hub, *boxes.spokes]
        for place in self.places:
            config = place.config / f"{place.host}.toml"
            config.write_text(config.read_text().replace(SETUP_WAKE, WAKE))
        self._pids = [stack.enter_context(place.running()) for place in self.places]
        until(boxes.reaches_all, "the links")
        for place in self.places:
            stack.enter_context(crowd(place, PER_BOX, watchers=True, harness="claude", turn_s=TURN_S, topic=TOPIC))
            report_status(place, "idle")
        self._readers = [place.client("reader") for place in self.places]

    async def measure(self, work: Work, messages: int) -> Cost:
        """Do the work once. The wakes and other background work that its messages cause are counted too."""
        self._read_mail()
        until(lambda: self._count_watchers() == RECIPIENTS, "the watchers")
        wakes_before = self._count_wakes()
        until_idle(*self._pids)
        nodes_before_s = sum(map(cpu_s, self._pids))
        client_before_s = _client_cpu_s()
        await work()
        client_s = _client_cpu_s() - client_before_s
        until_idle(*self._pids)
        nodes_s = sum(map(cpu_s, self._pids)) - nodes_before_s
        until(lambda: self._count_wakes() >= wakes_before + messages, "the wakes")
        return Cost(client=client_s * 1000, nodes=nodes_s * 1000)

    def _read_mail(self) -> None:
        for reader in self._readers:
            for number in range(PER_BOX):
                handle = f"worker-{number}"
                advance(reader, handle, look_at(reader, handle, print))

    def _count_watchers(self) -> int:
        return sum(place.status()["watchers"] for place in self.places)

    def _count_wakes(self) -> int:
        return sum(place.status()["woken"].get("hook", 0) for place in self.places)


def _client_cpu_s() -> float:
    """Return the CPU time of this process, and of the commands that it has run."""
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + commands.ru_utime + commands.ru_stime


async def _compare(where: str, place: NodePlace, lab: Lab) -> None:
    """Measure each way to send from one box. They take turns, and the first round is a warm-up."""
    async with sotbus.open_bus("publisher", project=str(place.base)) as bus:
        senders = Senders(place, bus, f"worker-0@{lab.places[-1].host}")
        sides: dict[str, Work] = {
            "recipients and send": senders.command_to_one,
            "send --topic": partial(senders.command_to_many, "--topic", TOPIC),
            "send --all": partial(senders.command_to_many, "--all"),
            "bus.recipients and bus.send": senders.program_to_one,
            "bus.publish": senders.program_to_many,
        }
        costs: dict[str, list[Cost]] = {name: [] for name in sides}
        for _ in range(1 + ROUNDS):
            for name, work in sides.items():
                messages = RECIPIENTS if name in BASELINES else 1
                costs[name].append(await lab.measure(work, messages))
    totals = {}
    for name, (_, *counted) in costs.items():
        client_ms = statistics.mean(cost.client for cost in counted)
        nodes_ms = statistics.mean(cost.nodes for cost in counted)
        totals[name] = client_ms + nodes_ms
        print(f"{name} on {where}: {totals[name]:.0f} ms of CPU time (client {client_ms:.0f}, nodes {nodes_ms:.0f})")
    for many, one in BASELINES.items():
        at_most(f"{many} / {one}, on {where}", totals[many] / totals[one], TARGET)


def cpu(base: Path) -> None:
    """Measure the client and all nodes, for a sender on the hub and for one on a spoke."""
    with ExitStack() as stack:
        lab = Lab(stack, base)
        hub, spoke, *_ = lab.places
        for where, place in (("the hub", hub), ("a spoke", spoke)):
            with patch.dict(os.environ, place.environ, clear=True):
                trio.run(_compare, where, place, lab)


BENCHMARKS = (cpu,)
