"""The messages that wait for one mailbox, each with its line, its deadline and its result."""

from __future__ import annotations

import hashlib
import threading
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sotbus.errors import SotbusError
from sotbus.node.standstill import elapsed_s
from sotbus.plugin.folder_delivery import line_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.node.deadlines import Wait
    from sotbus.plugin.protocols import Filing

QUEUED, TAKEN, DECIDED = "queued", "taken", "decided"
"""A filing can still be removed; it is in a batch, so that its line may be written; it has its result."""


@dataclass(frozen=True)
class Limits:
    """Bounds of one mailbox's queue, past which a filing is refused as busy, and of one batch."""

    queue_filings: int = 1024
    queue_bytes: int = 32 << 20
    batch_lines: int = 256
    batch_bytes: int = 4 << 20


def body_hash(filing: Filing) -> bytes:
    """A hash of what must be the same in a repeat under one message ID: sender, text, and whether it is a broadcast."""
    text = f"{len(filing.sender)} {filing.sender} {filing.broadcast} {filing.text}"
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).digest()


class WaitingFiling:
    """A filing from its call to its result. Callers that gave the same message ID wait for the same one.

    ``key`` is its folder and mailbox, ``deadline`` the latest one of its callers, by :func:`elapsed_s`. Once it is
    ``done``, ``error`` is None where it was filed. ``state`` changes under the queue's lock only, ``waits`` and
    ``done`` in the trio thread.
    """

    __slots__ = ("asked_at", "body_hash", "deadline", "done", "error", "key", "line", "message_id", "state", "waits")

    def __init__(self, filing: Filing, key: tuple[str, str], ts: str, deadline: float) -> None:
        self.line = line_of(filing, ts)
        self.message_id = filing.message_id
        self.body_hash = body_hash(filing) if filing.message_id is not None else b""
        self.key = key
        self.asked_at = elapsed_s()
        self.deadline = deadline
        self.waits: list[Wait] = []
        self.state = QUEUED
        self.error: SotbusError | None = None
        self.done = False

    def finish(self) -> None:
        """Wake its callers: it has its result."""
        self.done = True
        for wait in self.waits:
            wait.passed()

    def check(self) -> None:
        """Return where it was filed. *Errors*: the SotbusError that it ended with, another object for each caller."""
        if self.error is not None:
            raise copy_of(self.error)


def copy_of(error: SotbusError) -> SotbusError:
    """An equal error, made without the constructor of its class, whose arguments are not known here."""
    kind = type(error)
    made = kind.__new__(kind)
    made.args = error.args
    made.__dict__.update(error.__dict__)
    return made


class FilingQueue:
    """What waits for one mailbox, in order of arrival. Thread-safe; ``lock`` is never held for long."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.bytes = 0
        self._waiting: deque[WaitingFiling] = deque()

    def __len__(self) -> int:
        return len(self._waiting)

    def all(self) -> list[WaitingFiling]:
        """What waits now."""
        with self.lock:
            return list(self._waiting)

    def put(self, waiting: WaitingFiling, limits: Limits | None = None) -> bool:
        """Add one at the end; false if the queue is at its ``limits``."""
        with self.lock:
            if limits and (len(self._waiting) >= limits.queue_filings or self.bytes >= limits.queue_bytes):
                return False
            self._waiting.append(waiting)
            self.bytes += len(waiting.line)
            return True

    def put_back(self, several: Iterable[WaitingFiling]) -> None:
        """Put filings that were taken back at the front."""
        with self.lock:
            for waiting in reversed(list(several)):
                waiting.state = QUEUED
                self._waiting.appendleft(waiting)
                self.bytes += len(waiting.line)

    def remove(self, waiting: WaitingFiling) -> bool:
        """Remove one for good; false where it was taken already, so that its line may be written."""
        with self.lock:
            if waiting.state != QUEUED:
                return False
            waiting.state = DECIDED
            self._waiting.remove(waiting)
            self.bytes -= len(waiting.line)
            return True

    def take(self, limits: Limits, now: float) -> tuple[list[WaitingFiling], list[WaitingFiling]]:
        """Take the next batch, at least one filing if any waits; and apart from it those whose deadline has passed."""
        batch: list[WaitingFiling] = []
        late: list[WaitingFiling] = []
        size = 0
        with self.lock:
            while self._waiting and len(batch) < limits.batch_lines:
                waiting = self._waiting[0]
                if batch and size + len(waiting.line) > limits.batch_bytes:
                    break
                self._waiting.popleft()
                self.bytes -= len(waiting.line)
                waiting.state = TAKEN
                if waiting.deadline <= now:
                    late.append(waiting)
                else:
                    batch.append(waiting)
                    size += len(waiting.line)
        return batch, late
