"""A node after one and after ten years of ten conversations a day, beside a fresh one. Nobody has run ``prune``."""

from __future__ import annotations

import json
import socket
import statistics
import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

from benchmarks.agent_place import SOTBUS
from benchmarks.aging import CONVERSATIONS, TEXT, Agent, Day, Sender, census, live_a_day, unlimited_place
from benchmarks.harness import (
    RegressionLimit,
    at_most,
    cpu_s,
    in_blocks,
    memory_mib,
    ratio,
    running,
    sized,
    timed,
    until,
    until_idle,
)
from benchmarks.node_place import SOTBUS as MODULE
from benchmarks.node_place import START_S, NodePlace

AGES = sized(((365, 1.2), (3650, 2.0)), ((40, 1.2),))
"""Days of use, and the most that anything may cost then, as a multiple of its cost on a fresh node."""

DAY = sized(CONVERSATIONS, ("killed worktree subagent", "unread"))
CALLS, COMMANDS, STARTS = sized(200, 2), sized(30, 1), sized(5, 1)
IDLE_S = sized(4.0, 0.0)
LIVE_LIST = "list of the live"
LIVE_LIST_LIMIT = RegressionLimit(1.5)
"""It checks every registry entry, and those of ended sessions stay for ``remember_days``."""

MAX_LIST = 2000
"""Characters of a list that an agent gets."""

NOT_COPIED = ("turn/", "messages.db ")
"""Subagents' mailboxes, which last two days, are not copied; so the index lacks a row for each."""


def years(base: Path) -> None:
    fresh, old = unlimited_place(base, "new"), unlimited_place(base, "old")
    day = _checked_day(old)
    reached = 2
    for days, most in AGES:
        day.repeat(range(reached, days))
        reached = days
        print(f"after {days} days:")
        _compare(fresh, old, days, most)


def _checked_day(place: NodePlace) -> Day:
    """Live two days. A copy of the second must add as much of everything as the second did."""
    live_a_day(place, DAY)
    first = census(place)
    day = Day(place, live_a_day(place, DAY))
    second = census(place)
    day.repeat(range(1, 2))
    real, copied = second - first, census(place) - second
    subagents = real["turn/*.jsonl"]
    for kind in real | copied:
        missing = subagents if kind.startswith(NOT_COPIED) else 0
        expires = kind in ("node.db filings", "node.db sends", "node.db send_keys")  # after a day
        if real[kind] != copied[kind] + missing and not expires:
            raise RuntimeError(f"a real day adds {real[kind]} of {kind}, but its copy {copied[kind]}")
    return day


class _Use:
    """A running node with a live agent and a sender, and what is timed there."""

    def __init__(self, place: NodePlace, opened: ExitStack) -> None:
        self.pid = opened.enter_context(place.running())
        self.sender = sender = opened.enter_context(closing(Sender(place)))
        self.agent = agent = opened.enter_context(closing(Agent(place, "project1")))
        reader = opened.enter_context(closing(Agent(place, "project2")))
        to = f"@{agent.handle}"
        self.calls: dict[str, Callable[[], object]] = {
            "send by name": lambda: sender.send(agent.handle),
            "send with an ID": lambda: sender.send(agent.id, id=str(uuid.uuid4())),
            LIVE_LIST: lambda: sender.call("recipients", status="live"),
        }

        def poll() -> None:
            sender.send(reader.id)
            reader.run(SOTBUS, "poll", expect=TEXT.strip())

        self.commands: dict[str, Callable[[], object]] = {
            "sotbus send @handle": lambda: reader.run(SOTBUS, "send", to, TEXT),
            "sotbus send --id ID @handle": lambda: reader.run(SOTBUS, "send", "--id", str(uuid.uuid4()), to, TEXT),
            "sotbus list": lambda: reader.run(SOTBUS, "list", expect=to),
            "sotbus recipients": lambda: reader.run(SOTBUS, "recipients", expect=agent.handle),
            "sotbus poll": poll,
            "hook turn-end": lambda: reader.hook("turn-end"),
            "hook start": lambda: reader.hook("start", source="resume"),
        }


def _compare(fresh: NodePlace, old: NodePlace, days: int, most: float) -> None:
    def judge(what: str, aged: list[float], new: list[float], unit: str = "ms", scale: float = 1e3) -> None:
        print(f"  {what}: {statistics.median(aged) * scale:.2f} / {statistics.median(new) * scale:.2f} {unit}")
        limit = max(most, LIVE_LIST_LIMIT) if what == LIVE_LIST else most
        at_most(f"{what}, after {days} days / fresh", ratio(aged, new), limit)

    with ExitStack() as opened:
        uses = {"aged": _Use(old, opened), "new": _Use(fresh, opened)}
        pids = [use.pid for use in uses.values()]
        for what in uses["new"].calls:
            wall = in_blocks({name: use.calls[what] for name, use in uses.items()}, CALLS, pids, 4)
            judge(what, wall["aged"], wall["new"])
        until_idle(*pids)
        for what in uses["new"].commands:
            pairs = [[timed(use.commands[what]) for use in uses.values()] for _ in range(COMMANDS)]
            judge(what, [pair[0] for pair in pairs], [pair[1] for pair in pairs])
        judge("node memory", [memory_mib(pids[0])], [memory_mib(pids[1])], "MiB", 1)
        until_idle(*pids)
        before = list(map(cpu_s, pids))
        time.sleep(IDLE_S)
        used = [(cpu_s(pid) - begun) / (IDLE_S or 1) for pid, begun in zip(pids, before, strict=True)]
        print(f"  idle node: {used[0]:.2%} / {used[1]:.2%} of a core")
        _check_lists(uses["aged"])
    starts = [[_start_s(place) for place in (old, fresh)] for _ in range(STARTS)]
    judge("node start-up", [pair[0] for pair in starts], [pair[1] for pair in starts])


def _check_lists(use: _Use) -> None:
    sizes = [len(use.agent.run(SOTBUS, command).output) for command in ("list", "recipients")]
    sizes.append(len(json.dumps(live := use.sender.call("recipients", status="live"))))
    print(f"  list, recipients and the tool list: {sizes} characters; {live['omitted']} recipients omitted")
    if max(sizes) > MAX_LIST:
        raise RuntimeError("a list is too long for an agent")


def _start_s(place: NodePlace) -> float:
    """The time until a node reports that it is ready."""
    path = place.base / "run" / "notify"
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
        notify.bind(str(path))
        notify.settimeout(START_S)
        begun = time.perf_counter()
        with running((*MODULE, "serve"), place.base / "node.log", env=place.environ | {"NOTIFY_SOCKET": str(path)}):
            while b"READY=1" not in notify.recv(4096):
                pass
            return time.perf_counter() - begun


def prune(base: Path) -> None:
    """What is left of a year after each kind of prune. With the unread mail, only the last week may be."""
    place = unlimited_place(base, "vm")
    Day(place, live_a_day(place, DAY)).repeat(range(1, AGES[0][0]))
    stages = [census(place)]
    with place.running():
        for more in ((), ("--unread",)):
            took_s = timed(lambda more=more: place.sotbus("prune", "--ended", "--yes", *more))  # type: ignore[misc]
            print(f"{' '.join(('prune --ended', *more))}: {took_s:.1f} s")
            until(lambda: (now := census(place))["node.db endings"] <= now["node.db instances"], "the node's next pass")
            stages.append(census(place))
    print(f"  {'':<24}{'before':>9}{'--ended':>9}{'--unread':>9}")
    for kind in sorted(stages[0]):
        print(f"  {kind:<24}" + "".join(f"{stage[kind]:>9}" for stage in stages))
    of_listed_handles = ("inbox lines", "messages.db messages")  # a plain prune removes those
    left = {kind: count for kind, count in stages[-1].items() if count > 15 * (len(DAY) + 1)}
    if left.keys() - of_listed_handles or left.get("messages.db messages", 0) > stages[0]["messages.db messages"] / 2:
        raise RuntimeError(f"prune has left {left}")


BENCHMARKS = (years, prune)
