"""The agreement between a service and a node on whether a request has begun (docs/adr/0028-questions.md).

They share no lock, and either may be down. So each side first writes its own intent, and then looks for the other's:

    the service   records the request as running, and runs it unless it has ended
    the node      marks it as withdrawn, and declares that it will not run unless it is recorded

At least one of them sees the other. The marks are empty files, because several hosts cannot safely append to one.

A question to an agent has marks in the same place. They say why nobody waits for its reply any more.
"""

from __future__ import annotations

import hashlib
import math
import os
import time
from contextlib import suppress
from datetime import datetime
from enum import StrEnum
from typing import TYPE_CHECKING

from sotbus.errors import SotbusError
from sotbus.folder.folder import (
    make_folders,
    refresh_folder,
    remove_quietly,
    replace_file,
    sync_folder,
)
from sotbus.folder.mailbox import cursor, served, shown_replies
from sotbus.folder.mailbox.folder_clock import FolderClock
from sotbus.machine import system
from sotbus.machine.files import error_reason
from sotbus.wire import message
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from sotbus.folder.folder import Folder
    from sotbus.folder.mailbox.reader import Snapshot


class RequestMark(StrEnum):
    """A fact about a request or question, recorded as a file beside its mailbox."""

    WITHDRAWN = "withdrawn"
    """The request must not begin any more."""
    NOT_RUN = "not-run"
    """The request has never begun."""
    ABANDONED = "abandoned"
    """The asker of a question that is not for a service has stopped waiting."""
    TURN_ENDED = "turn-ended"
    """The recipient of such a question has finished."""


KEPT_S = 30 * 86400
"""Seconds for which the marks of a request are kept after the service has passed it."""

SWEEP_EVERY_S = 86400


def marks_folder(folder: Folder, key: str) -> str:
    name = os.path.basename(folder.inbox(key)).removesuffix(".jsonl")
    return f"{folder.state}/sotbus-withdrawn-{name}"


class Withdrawals:
    """The requests in one mailbox that must not begin.

    *Errors* of its methods, unless they name another: OSError.
    """

    def __init__(self, folder: Folder, key: str) -> None:
        self._folder = folder
        self._key = key
        self._path = marks_folder(folder, key)
        self._clock = FolderClock(folder)
        self._sweep_at = -math.inf

    def left_s(self, request: StoredMessage) -> float:
        """Return the seconds in which a request may still begin. That is 0 or less once it has ended."""
        deadline = request.deadline
        if deadline is None:
            expiry = request.expiry
            return _to_seconds(expiry) - time.time() if expiry else math.inf
        # The recipient of an abandoned question may have become a service since.
        if self._has_mark(request, RequestMark.WITHDRAWN, RequestMark.ABANDONED):
            return 0
        return deadline.left_s(self._clock.now)

    def has_ended(self, request: StoredMessage) -> bool:
        """Check whether a request was withdrawn, or its time has run out."""
        return self.left_s(request) <= 0

    def is_not_run(self, request: StoredMessage) -> bool:
        """Check whether it is settled that a request has never begun, and never will."""
        return self._has_mark(request, RequestMark.NOT_RUN)

    def is_awaited(self, question: StoredMessage) -> bool:
        """Check whether the asker of a question that is not for a service may still be waiting."""
        return not (self.has_ended(question) or self._has_mark(question, RequestMark.ABANDONED, RequestMark.TURN_ENDED))

    def abandon(self, question: StoredMessage) -> None:
        """Record that the asker has stopped waiting. Anybody but a service still reads the question."""
        if self.is_awaited(question):
            self._add_mark(question, RequestMark.ABANDONED)
            self._sweep(question)

    def end_turn(self, question: StoredMessage) -> None:
        """Record that a question's recipient has finished without replying. *Durability*: synced when this returns."""
        self._add_mark(question, RequestMark.TURN_ENDED)
        self._sweep(question)

    def has_turn_ended(self, question: StoredMessage) -> bool:
        return self._has_mark(question, RequestMark.TURN_ENDED)

    def settle(self, request: StoredMessage, number: int, *, sees_record: bool = True) -> bool:
        """Withdraw a request, and return whether it has certainly never begun. This is the node's side.

        :param number: the request's line number.
        :param sees_record: false if this host may read an outdated record.

        *Durability*: the withdrawal and a certain result are synced when this returns.
        """
        self._add_mark(request, RequestMark.WITHDRAWN)
        if sees_record and not self.may_have_begun(number) and not may_be_forgotten(request):
            self._add_mark(request, RequestMark.NOT_RUN)
        return self.is_not_run(request)

    def may_have_begun(self, number: int) -> bool:
        """Check whether any reader has recorded the request in this line, or a later one."""
        return number <= self._last_reached()

    def skip(self, request: StoredMessage) -> None:
        """Record that the service passes an ended request without ever having begun it."""
        if request.deadline is None:  # no receipt looks for its marks
            return
        self._add_mark(request, RequestMark.WITHDRAWN)  # in case this service dies, and the next one has another clock
        self._add_mark(request, RequestMark.NOT_RUN)
        self._sweep(request)

    def may_hand_out(self, request: StoredMessage, number: int) -> bool:
        """Check whether a reader other than ``serve`` may pass a message on. It records only the last such line.

        :param number: the message's line number.

        *Errors*: SotbusError.
        """
        if not request.is_for_service:
            return True
        try:
            if self.has_ended(request):
                self.settle(request, number)
                self._sweep(request)
                return False
            if self._read_taken() < number:
                make_folders(self._path)
                replace_file(f"{self._path}/taken", b"%d" % number, sweeps=False, syncs=False)
            return not self.has_ended(request)
        except OSError as error:
            raise SotbusError(f"cannot use {self._path}: {error_reason(error)}") from error

    def hide_ended(self, seen: Snapshot) -> None:
        """Mark the lines of a snapshot that :meth:`may_hand_out` refuses as shown. *Errors*: SotbusError."""
        hidden = []
        start = seen.start
        for before, line in enumerate(seen.each_line(), start=seen.offset):
            end = start + len(line) + 1
            if not self.may_hand_out(StoredMessage.parse_or_empty(line), before + 1):
                hidden.append(shown_replies.LineSpan(start, end, before, before + 1))
            start = end
        seen.marks = shown_replies.merge([*seen.marks, *hidden])

    def _last_reached(self) -> float:
        """Return the number of the last line that any reader may have begun. Requests begin in order."""
        refresh_folder(self._folder.state)
        recorded = served.last_begun(served.read(self._folder, self._key))
        refresh_folder(self._folder.cursors)
        read = cursor.read(self._folder.files, self._folder.cursor(self._key))
        if read.stamp:
            return float("inf")
        return max(recorded, read.count or 0, self._read_taken())

    def _read_taken(self) -> int:
        refresh_folder(self._path)
        try:
            text = self._folder.files.read_start(f"{self._path}/taken")
        except FileNotFoundError:
            return 0
        return int(text) if text.isdigit() else 0  # a power loss can empty it

    def _mark_path(self, request: StoredMessage, kind: RequestMark) -> str:
        """Return the path of a mark. It includes the time, because a sender can reuse an ID after a prune."""
        ts = request.ts
        name = hashlib.sha256(shown_replies.mark_for(request.filing_id or None, ts)).hexdigest()[:32]
        return f"{self._path}/{ts.replace(':', '') if message.is_stamp(ts) else ''}-{name}.{kind}"

    def _has_mark(self, request: StoredMessage, *kinds: RequestMark) -> bool:
        """Check whether a request has a mark of any of these kinds."""
        refresh_folder(self._folder.state)
        refresh_folder(self._path)
        for kind in kinds:
            with suppress(FileNotFoundError):
                os.close(self._folder.files.open(self._mark_path(request, kind)))
                return True
        return False

    def _add_mark(self, request: StoredMessage, kind: RequestMark) -> None:
        if self._has_mark(request, kind):
            return
        make_folders(self._path)
        os.close(self._folder.files.open(self._mark_path(request, kind), os.O_WRONLY | os.O_CREAT))
        sync_folder(self._path)
        sync_folder(self._folder.state)

    def _sweep(self, passed: StoredMessage) -> None:
        """Remove the marks of the requests that were filed long before one that the reader has reached."""
        if time.monotonic() < self._sweep_at:
            return
        self._sweep_at = time.monotonic() + SWEEP_EVERY_S
        oldest = message.stamp(_to_seconds(passed.ts) - KEPT_S).replace(":", "")
        for name in os.listdir(self._path):
            if name < oldest:
                remove_quietly(f"{self._path}/{name}")


def may_be_forgotten(request: StoredMessage) -> bool:
    """Check whether this machine has restarted since a request was filed. A power loss undoes what was not synced."""
    deadline = request.deadline
    if deadline is not None and deadline.is_of_this_boot:
        return False
    return _to_seconds(request.ts) < time.time() - system.elapsed_s()


def _to_seconds(stamp: str) -> float:
    try:
        return datetime.fromisoformat(stamp).timestamp()
    except ValueError:  # a time stamp need not be a real date
        return 0.0
