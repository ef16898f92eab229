"""What ``prune`` leaves of a year of ten conversations a day. The survey times everything else on an old box."""

from __future__ import annotations

from pathlib import Path

from benchmarks.aging import CONVERSATIONS, Day, census, live_a_day, unlimited_place
from benchmarks.harness import sized, timed, until
from benchmarks.node_place import NodePlace

DAYS = sized(365, 40)
DAY = sized(CONVERSATIONS, ("killed worktree subagent", "unread"))

NOT_COPIED = ("turn/", "messages.db ")
"""Subagents' mailboxes, which last two days, are not copied; so the index lacks a row for each."""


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


def prune(base: Path) -> None:
    """What is left of a year after each kind of prune. With the unread mail, only the last week may be."""
    place = unlimited_place(base, "vm")
    _checked_day(place).repeat(range(2, DAYS))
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


BENCHMARKS = (prune,)
