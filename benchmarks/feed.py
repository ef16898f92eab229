"""``sotbus human feed`` with 7,000 mailboxes and ten times as many, with filters, and over five boxes."""

from __future__ import annotations

import os
import statistics
import subprocess
import time
from contextlib import ExitStack, closing
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from typing import NamedTuple

from benchmarks.agent_place import SOTBUS
from benchmarks.aging import CONVERSATIONS, Day, Sender, live_a_day, unlimited_place
from benchmarks.harness import (
    RegressionLimit,
    at_most,
    cpu_s,
    memory_mib,
    ms,
    paired,
    ratio,
    sized,
    timed,
    until_idle,
)
from benchmarks.node_place import NodePlace, free_address
from benchmarks.old_box import FRESH, YEAR, OldBox, old_box
from sotbus.wire.id_endings import shorten

MAILBOXES = sized(7000, 12)
GROWTH = sized(10, 2)
DAY = sized(CONVERSATIONS, ("worktree", "unread"))
ROUNDS = sized(20, 1)
SENDS = sized(200, 2)
MESSAGES = sized(1000, 20)

RIGHTS = 'same_user = true\nallow = ["send", "reply", "list", "oversee", "{}"]'

SEND_EVERY_S = 0.01
SAMPLE_S = 0.01

SEARCHES = {"a search that finds nothing": ("--all", "--grep", "no such text"), "printing everything": ("--all",)}

SEARCHED = sized(FRESH._replace(messages=YEAR.messages, past_sessions=YEAR.past_sessions), FRESH)

FILTERS = {
    "a name": ("nobody",),
    "a word": ("--grep", "segfault"),
    "a pattern that ignores case": ("--grep", "(?i)kernel.*panic|out of memory"),
}
"""Filters that match nothing, so that each search covers all mail."""

WITHOUT_WORDS = r"^\d{40}"
"""A pattern that is quick to test, but has no word for a sieve."""


class Cost(NamedTuple):
    cpu_s: float
    memory_mib: float


def year(base: Path) -> None:
    fresh, old = unlimited_place(base, "new"), unlimited_place(base, "old")
    live_a_day(fresh, DAY)
    live_a_day(old, DAY)
    before = _count_mailboxes(old)
    day = Day(old, live_a_day(old, DAY))
    days = MAILBOXES // (_count_mailboxes(old) - before - _count_subagents()) + 1

    day.repeat(range(1, days))
    print(f"{_count_mailboxes(old)} mailboxes:")
    with fresh.running() as fresh_pid, old.running() as old_pid:
        until_idle(fresh_pid, old_pid)
        _compare_last_lines(old, fresh)
        small = {name: _measure(old, words) for name, words in SEARCHES.items()}
        _compare_sends(old)

    day.repeat(range(days, days * GROWTH))
    print(f"{_count_mailboxes(old)} mailboxes:")
    with old.running() as old_pid:
        until_idle(old_pid)
        for name, words in SEARCHES.items():
            large = _measure(old, words)
            for cost in (small[name], large):
                print(f"  {name}: {cost.cpu_s:.2f} s of CPU, {cost.memory_mib:.1f} MiB")
            at_most(f"{name}, CPU at {GROWTH} times the size", large.cpu_s / small[name].cpu_s, GROWTH * 1.2)
            at_most(f"{name}, memory at {GROWTH} times the size", large.memory_mib / small[name].memory_mib, 1.2)


def _count_mailboxes(place: NodePlace) -> int:
    return len([*place.comm.glob("inbox/*.jsonl"), *place.base.glob("state/sotbus/mail/*/*.jsonl")])


def _count_subagents() -> int:
    """Count a day's mailboxes that last only two days, and so are not copied."""
    return sum("subagent" in traits for traits in DAY)


def _start(place: NodePlace, words: tuple[str, ...]) -> subprocess.Popen[bytes]:
    command = [SOTBUS, "human", "feed", *words]
    return subprocess.Popen(command, env=place.environ, cwd=place.base, stdout=subprocess.DEVNULL)


def _measure(place: NodePlace, words: tuple[str, ...]) -> Cost:
    """Run the feed, and sample it. Its ``ru_maxrss`` would include the memory of this process."""
    peak_mib = 0.0
    with _start(place, words) as process:
        while not os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            peak_mib = max(peak_mib, memory_mib(process.pid, "VmHWM"))
            time.sleep(SAMPLE_S)
        used_s = cpu_s(process.pid)
    if process.returncode:
        raise RuntimeError(f"human feed {words} failed")
    return Cost(used_s, peak_mib)


def _last_lines(place: NodePlace) -> list[bytes]:
    command = [SOTBUS, "human", "feed", "-n", "20"]
    return subprocess.check_output(command, env=place.environ, cwd=place.base).splitlines()


def _compare_last_lines(old: NodePlace, fresh: NodePlace) -> None:
    if len(_last_lines(old)) < 20:
        raise RuntimeError("the feed does not have 20 lines")
    aged, new = paired(lambda: _last_lines(old), lambda: _last_lines(fresh), ROUNDS)
    print(f"  the last 20 lines: {statistics.median(aged) * 1e3:.0f} / {statistics.median(new) * 1e3:.0f} ms")
    at_most("the last 20 lines, aged / fresh", ratio(aged, new), 2.0)


def _compare_sends(place: NodePlace) -> None:
    """Time sends during searches of everything, and beside a process that only uses as much CPU."""
    with closing(Sender(place)) as sender:

        def time_send() -> float:
            time.sleep(SEND_EVERY_S)
            return timed(lambda: sender.send(sender.id))

        with subprocess.Popen(["sh", "-c", "while :; do :; done"]) as busy:
            try:
                beside = [time_send() for _ in range(SENDS)]
            finally:
                busy.kill()
        during: list[float] = []
        while len(during) < SENDS:
            with _start(place, ("--all",)) as search:
                while search.poll() is None:
                    during.append(time_send())
    for name, times in (("during a search", during), ("beside a busy process", beside)):
        print(f"  a send {name}: median {statistics.median(times) * 1e3:.2f} ms, worst {max(times) * 1e3:.1f} ms")
    at_most("a send during a search / beside a busy process", ratio(during, beside), RegressionLimit(1.3))


def five_boxes(base: Path) -> None:
    """The last page on a spoke of a hub with four, beside that on a box without links. Each box sends as much."""
    hub, *spokes = (NodePlace(base, host) for host in ("hub", "gpu1", "gpu2", "gpu3", "laptop"))
    listen = free_address()
    key = hub.configure("hub", listen)
    for spoke in spokes:
        hub.trust(spoke.host, spoke.configure("hub"), "linked", more=RIGHTS.format("forward"))
        spoke.trust("hub", key, "hub", listen, more=RIGHTS.format("relayed") + "\ndefault_route = true")
    alone, laptop = NodePlace(base, "alone"), spokes[-1]
    alone.configure("alone")
    with ExitStack() as stack:
        pids = [stack.enter_context(place.running()) for place in (alone, hub)]
        pids += [stack.enter_context(spoke.running(links=1)) for spoke in spokes]
        _fill(stack, [alone])
        _fill(stack, [hub, *spokes])
        page = b"".join(_last_lines(laptop)).decode()
        for place in (hub, *spokes[:-1]):
            if f"@{place.host} " not in page:
                raise RuntimeError(f"the feed does not show {place.host}")
        until_idle(*pids)
        five, one = paired(partial(_last_lines, laptop), partial(_last_lines, alone), ROUNDS)
    print(f"the last 20 lines of five boxes: {ms(five)}; of one: {ms(one)}")
    at_most("the last 20 lines, five boxes / one", ratio(five, one), 3.0)


def _fill(stack: ExitStack, places: list[NodePlace]) -> None:
    """Have a session on each box write to all in turn, and at last to itself, which no other box has a copy of."""
    senders = [stack.enter_context(closing(Sender(place))) for place in places]
    addresses = [f"{sender.id}@{place.name}" for sender, place in zip(senders, places, strict=True)]
    for address in islice(cycle(addresses), MESSAGES):
        for sender in senders:
            sender.send(address)
    for sender in senders * (20 // len(senders)):
        sender.send(sender.id)


def filters(base: Path) -> None:
    """Searches of a year's mail, beside a fresh box and beside a search that has to parse every line."""
    for folder in ("old", "new"):
        (base / folder).mkdir()
    with old_box(base / "old", SEARCHED) as old, old_box(base / "new", FRESH) as fresh:
        until_idle(old.pid, fresh.pid)
        print(f"CPU time of the command and the node, among {SEARCHED.messages:,} messages:")
        aged_s, fresh_s = (_time_feed(box, "--thread", shorten(box.thread)) for box in (old, fresh))
        at_most("a thread, aged / fresh", aged_s / fresh_s, 3.0)
        parsing_s = _time_feed(old, "--grep", WITHOUT_WORDS, rounds=1)
        for name, words in FILTERS.items():
            at_most(f"{name} / parsing every line", _time_feed(old, *words) / parsing_s, 1 / 3)


def _time_feed(box: OldBox, *words: str, rounds: int = sized(3, 1)) -> float:
    """Return the median CPU time of a feed, with that of its node."""
    times = []
    for _ in range(rounds):
        node_s = cpu_s(box.pid)
        command_s = box.run("human", "feed", "--node", box.place.host, *words).cpu_s
        times.append(command_s + cpu_s(box.pid) - node_s)
    print(f"  {box.size.messages:,} messages, {' '.join(words)}: {statistics.median(times) * 1e3:.0f} ms")
    return statistics.median(times)


BENCHMARKS = (year, filters, five_boxes)
