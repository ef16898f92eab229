"""The power cuts: series of them in guest kernels, each series on a disk of its own, several at a time."""

from __future__ import annotations

import itertools
import json
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from lab import in_box_node_power, power_rounds
from lab.in_box_node_power import CONVERSATION, HANDLE, NODE, SERVICE
from lab.power import PowerBox
from soak import checker

SERIES = 20
"""Cuts on one disk, which is small, and which the check after a cut reads whole."""

ORDERS = 150
"""New messages for the node in each round. The plug is pulled after a random number of the first half's responses."""

MAILBOXES = {
    SERVICE: f"{NODE}/service/{SERVICE}",
    CONVERSATION: f"{NODE}/instance/{CONVERSATION}",
    f"@{HANDLE}": f"{NODE}/inbox/{HANDLE}",
}


def run(base: Path, cuts: int, seed: int) -> list[str]:
    """Half of the cuts hit sessions that use the comm folder directly, and half a node. Returns what is wrong."""
    series = [
        (work, min(SERIES, count - done))
        for work, count in ((with_node, cuts // 2), (without_node, cuts - cuts // 2))
        for done in range(0, count, SERIES)
    ]

    def one(number: int) -> list[str]:
        work, count = series[number]
        folder = base / f"power-{number}"
        folder.mkdir()
        return [f"{folder.name}: {problem}" for problem in work(folder, count, seed * 1000 + number)]

    threads = ThreadPoolExecutor(len(os.sched_getaffinity(0)) + 1)  # a guest also waits for its disk
    try:
        return list(itertools.chain.from_iterable(threads.map(one, range(len(series)))))
    finally:
        threads.shutdown(cancel_futures=True)


def without_node(folder: Path, cuts: int, seed: int) -> list[str]:
    return power_rounds.rounds(folder / "disk", cuts, seed=seed)[1]["faults"]


def with_node(folder: Path, cuts: int, seed: int) -> list[str]:
    """After each cut, messages with a key are sent again: those without a response, and the last ones with one."""
    chance, begun = random.Random(seed), time.monotonic()
    journal: dict[str, dict[str, Any]] = {}
    again: list[dict[str, Any]] = []
    refusals = []
    with PowerBox(folder / "disk", preload=in_box_node_power.__name__) as power:
        for number in range(cuts + 1):
            orders = again + [_order(f"{number}:{serial}", chance, journal) for serial in range(ORDERS)]
            job = power.box.start(in_box_node_power.serve_and_send, orders=orders, first=not number)
            if number < cuts:
                for _ in range(len(again) + chance.randint(1, ORDERS // 2)):
                    job.note(360)
                time.sleep(chance.uniform(0, 0.01))
                power.pull_plug()
                power.boot()
            else:  # the node has then appended to each mailbox, which removes a torn last line
                job.result(360)
            for at, response in job.notes:
                entry = journal[checker.tag_of(orders[at]["text"])]
                if response.get("ok"):
                    entry["outcome"] = checker.ACCEPTED
                    entry["ids"].append(response["id"])
                elif not response.get("outcome_unknown") and response["code"] != "file_failed":  # a slow machine's
                    refusals.append(f"refused: {response}")
            answered = {at for at, _ in job.notes[:-10]}
            first_open = [order for at, order in enumerate(orders) if at not in answered and "key" in order]
            again = first_open[:30]
        files = power.box.start(in_box_node_power.mailboxes)
        files.result()
    for name, data in [
        *files.notes,
        ("journal/power.sent", "".join(json.dumps(one) + "\n" for one in journal.values())),
    ]:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data.encode("latin-1"))
    verdict = checker.check(folder)
    counts = verdict.counts
    print(
        f"{cuts} power losses with a node in {time.monotonic() - begun:.0f} s: "
        f"{counts[checker.ACCEPTED, True]} messages accepted, {counts[checker.UNKNOWN, True]} more found; "
        f"{len(verdict.faults)} faults",
        flush=True,
    )
    if counts[checker.ACCEPTED, True] < ORDERS // 2 + cuts:
        refusals.insert(0, "the node accepted too few messages")
    return refusals[:5] + [" ".join(fault) for fault in verdict.faults[:5]]


def _order(tag: str, chance: random.Random, journal: dict[str, dict[str, Any]]) -> dict[str, Any]:
    """A new message, whose outcome is unknown until a response says otherwise."""
    to, text = chance.choice(list(MAILBOXES)), f"{tag} " + "x" * chance.randrange(100)
    entry = {"tag": tag, "mailbox": MAILBOXES[to], "digest": checker.digest(text), "sender": f"{SERVICE}@{NODE}"}
    journal[tag] = entry | {"outcome": checker.UNKNOWN, "ids": []}
    return {"to": to, "text": text} | ({"key": tag} if chance.random() < 0.5 else {})
