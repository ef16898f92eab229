"""A scan through power cuts. The host keeps the record of which requests have begun, so no cut can undo it."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from lab import in_box_scan
from lab.in_box_scan import ASK, SEND
from lab.machine import LabError
from lab.power import PowerBox
from questions.checker import INTERRUPTED
from support.world import until

IN_SEND, IN_QUESTION = "in the handler of a send", "in the handler of a question"
AT_RANDOM = "at random"
CURSOR_MOVED, CURSOR_COMMITTED = "as the cursor has moved", "as the cursor has moved, with the journal committed"
AT_REST = "after the cursor has passed the scan's last request"

MOMENTS = (IN_SEND, IN_QUESTION, AT_RANDOM, CURSOR_MOVED, CURSOR_COMMITTED, AT_REST)
"""The moments at which the plug is pulled."""

HUNG_KINDS = {IN_SEND: SEND, IN_QUESTION: ASK}

ENDLESS = 10**6

PATIENT_S = 300

SHOWN_FAULTS = 10


class Record:
    """All that the host has heard, over all boots. A request is known by its text."""

    def __init__(self) -> None:
        self.began: list[str] = []
        self.hung: list[str] = []
        self.filed: list[str] = []
        self.moments: dict[str, str] = {}


class Boot:
    """The node, the service and the scanner of one boot.

    :param count: the number of requests that the scanner makes.
    """

    def __init__(self, power: PowerBox, record: Record, number: int, workers: int, count: int) -> None:
        self._power = power
        self._record = record
        self._number = number
        self._hung_kind = ""
        self._has_hung = threading.Event()
        power.box.start(in_box_scan.run_node).note(PATIENT_S)
        self._service = power.box.start(in_box_scan.serve, workers=workers)
        self._answering = threading.Thread(target=self._answer_handlers, daemon=True)
        self._answering.start()
        self._scanner = power.box.start(in_box_scan.scan, boot=number, count=count)

    def _answer_handlers(self) -> None:
        with suppress(LabError):  # the box is down
            while True:
                text = self._service.note(PATIENT_S)
                if text.startswith(f"{self._hung_kind}-{self._number}-") and not self._has_hung.is_set():
                    self._record.hung.append(text)
                    self._has_hung.set()
                    self._service.send("hang\n")
                else:
                    self._service.send("go\n")

    def wait_for_requests(self, count: int) -> None:
        for _ in range(count):
            self._scanner.note(PATIENT_S)

    def wait_for(self, moment: str, chance: random.Random) -> None:
        if moment in HUNG_KINDS:
            self._hung_kind = HUNG_KINDS[moment]
            assert self._has_hung.wait(PATIENT_S)
        elif moment == AT_REST:
            until(lambda: self._power.box.call(in_box_scan.is_all_read), PATIENT_S)
        elif moment == AT_RANDOM:
            time.sleep(chance.uniform(0, 0.5))
        else:
            self._power.box.start(in_box_scan.wait_for_cursor, commits=moment == CURSOR_COMMITTED).note(PATIENT_S)

    def pull_plug(self, moment: str) -> None:
        assert not self._service.ended, self._service.result()
        self._power.pull_plug()
        self._answering.join()
        self._record.began += self._service.notes
        self._record.filed += self._scanner.notes
        for text in self._service.notes:
            self._record.moments.setdefault(text, moment)


def scan_through_cuts(disk: Path, moments: Sequence[str], workers: int) -> list[str]:
    """Pull the plug at each of these moments, let a last boot finish the work, and return what is wrong."""
    chance = random.Random(len(moments) + workers)
    record = Record()
    with PowerBox(disk, preload=in_box_scan.__name__) as power:
        for number, moment in enumerate(moments):
            before_cut = 3 * chance.randint(2, 8)
            boot = Boot(power, record, number, workers, count=before_cut if moment == AT_REST else ENDLESS)
            boot.wait_for_requests(before_cut)
            boot.wait_for(moment, chance)
            boot.pull_plug(moment)
            power.boot()
        boot = Boot(power, record, len(moments), workers, count=3)
        boot.wait_for_requests(3)
        boot.wait_for(AT_REST, chance)
        outcomes = power.box.call(in_box_scan.read_outcomes)
        boot.pull_plug(AT_REST)
    faults = _find_reruns(record) + _check_outcomes(record, outcomes)
    interrupted = sum(INTERRUPTED in replies for replies in outcomes["replies"].values())
    print(
        f"{len(moments)} power cuts: {len(record.began)} beginnings, {interrupted} replies and "
        f"{len(outcomes['reports'])} reports that said interrupted; {len(faults)} faults",
        flush=True,
    )
    return faults[:SHOWN_FAULTS]


def _find_reruns(record: Record) -> list[str]:
    counts = Counter(record.began)
    return [f"{text} began {n} times, first before a cut {record.moments[text]}" for text, n in counts.items() if n > 1]


def _check_outcomes(record: Record, outcomes: dict[str, Any]) -> list[str]:
    """Check that each request is called either done, if it has run, or interrupted. A send's owner is told of that."""
    faults = [f"{text} was filed, and is lost" for text in record.filed if text not in outcomes["replies"]]
    for text, replies in outcomes["replies"].items():
        has_run = text in record.began and text not in record.hung
        is_reported = any(text in report for report in outcomes["reports"])
        is_done = has_run and replies == [f"done {text}"] and not is_reported
        is_interrupted = replies == [INTERRUPTED] and (is_reported or text.startswith(ASK))
        if not (is_done or is_interrupted):
            faults.append(f"{text} has the replies {replies}; {has_run=}, {is_reported=}")
    return faults
