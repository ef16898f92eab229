"""A node's answers while it indexes old mail for the first time."""

from __future__ import annotations

import sqlite3
import statistics
import time
import uuid
from collections import defaultdict
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.aging import DAY_S, TEXT, Sender, unlimited_place
from benchmarks.harness import RegressionLimit, at_most, cpu_s, sized
from benchmarks.node_place import NodePlace
from benchmarks.past_mail import Party, PastMail
from sotbus.client.state_folder import StateMail
from sotbus.plugin.catalog import DEFAULTS
from sotbus.state.messages.index import FILE

MESSAGES = sized(2_000_000, 4000)
GROUPS = sized(500, 2)
"""Number of groups of past sessions, each with ``GROUP`` mailboxes."""

GROUP = 10
ROUND_S = sized(0.5, 0.0)
IDLE_ROUNDS = sized(20, 1)


def first_start(base: Path) -> None:
    """Requests about new mail during all of the indexing, and at its beginning two that have to search the old."""
    place = unlimited_place(base, "vm")
    own = Party(str(uuid.uuid4()), "lead")
    old_id = _write_past(place, own)
    with place.running() as pid, closing(Sender(place, own.id)) as sender:
        begun = time.monotonic()
        during = Timer(sender)
        during.converse()
        searching = Timer(sender)
        used_s = cpu_s(pid)
        if len(searching.call("an old thread", "thread", id=old_id)["lines"]) != 2:
            raise RuntimeError("an old thread is not whole")
        searching.call("a send with a chosen ID", "send", to=own.id, text=TEXT, id="chosen")
        print(f"the two searches took {cpu_s(pid) - used_s:.1f} s of CPU")
        while not _is_indexed(place):
            time.sleep(ROUND_S)
            during.converse()
        print(f"{MESSAGES:,} messages indexed in {time.monotonic() - begun:.0f} s, with {cpu_s(pid):.0f} s of CPU")
        after = Timer(sender)
        for _ in range(IDLE_ROUNDS):
            time.sleep(ROUND_S)
            after.converse()
    for name, times in during.times.items():
        medians = (
            f"{statistics.median(times) * 1e3:.1f} ms, afterwards {statistics.median(after.times[name]) * 1e3:.1f}"
        )
        print(f"  {name}: worst {max(times) * 1e3:.0f} ms, median {medians} ms")
    at_most("the slowest answer about new mail", during.slowest_s(), RegressionLimit(1.0), "s")
    at_most("the slowest answer that searches the old mail", searching.slowest_s(), RegressionLimit(4.0), "s")


class Timer:
    """A session's requests, and the wall times of their answers by name."""

    def __init__(self, sender: Sender) -> None:
        self._sender = sender
        self.times: dict[str, list[float]] = defaultdict(list)

    def call(self, name: str, op: str, **payload: object) -> dict[str, Any]:
        begun = time.perf_counter()
        answer = self._sender.call(op, **payload)
        self.times[name].append(time.perf_counter() - begun)
        return answer

    def converse(self) -> None:
        send = partial(self.call, op="send", text=TEXT)
        send("a send with a key", to=self._sender.id, key=str(uuid.uuid4()))
        question = send("a send", to=self._sender.id)["id"]
        send("a reply", to="", re=question)
        if self.call("a receipt", "message", id=question)["state"] != "replied":
            raise RuntimeError("a receipt does not show the reply")
        self.call("a thread", "thread", id=question)

    def slowest_s(self) -> float:
        return max(map(max, self.times.values()))


def _write_past(place: NodePlace, own: Party) -> str:
    """Write a year's mail among past sessions, and return the ID of a question to ``own`` that it has answered."""
    StateMail(DEFAULTS, str(place.base / "state" / "sotbus"), "instance").ensure()
    (place.base / "state" / "sotbus").chmod(0o700)
    mail = PastMail(place)
    each, period_s = MESSAGES // GROUPS, 365 * DAY_S / GROUPS
    for ago in range(GROUPS, 0, -1):
        parties = [Party(str(uuid.uuid4()), f"agent-{ago}-{number}") for number in range(GROUP)]
        begun = time.time() - ago * period_s
        mail.converse(parties, [], [begun + number * period_s / 2 / each for number in range(each)])
        if ago == GROUPS // 2:
            question = mail.send(parties[0], mail.by_id(own), begun + period_s / 2)
            mail.send(own, mail.by_id(parties[0]), begun + period_s / 2, question)
        mail.flush()
    return question


def _is_indexed(place: NodePlace) -> bool:
    """Check whether the node has recorded a complete scan of the sessions' mailboxes."""
    with closing(sqlite3.connect(place.base / "state" / "sotbus" / FILE)) as database:
        return database.execute("SELECT 1 FROM scanned WHERE folder LIKE '%/instance'").fetchone() is not None


BENCHMARKS = (first_start,)
