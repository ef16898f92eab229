"""One of two processes that compete for an inbox lock, with counters that reveal a lock that fails."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from itertools import pairwise
from random import uniform
from typing import TYPE_CHECKING

from sotbus.folder.folder import PRIVATE_FILE, Folder
from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.folder.mailbox.inbox import Inbox

if TYPE_CHECKING:
    from sotbus.folder.protocols import LockManager

FREE_S = 10.0
"""Time within which a free lock must be granted."""

HOLD_S = 0.001
"""How long a test process holds the inbox lock: long enough for the other process to request it meanwhile."""

PAUSE_S = 0.003
"""Maximum pause after releasing the inbox lock, which lets the other test process take it."""

LINE_END = f" {'.' * 90}\n".encode()
"""Padding that makes a test line as long as a short message, so that torn writes can occur and be seen."""


class Contender:
    """A wrapper around a lock manager that detects overlapping exclusive holds. ``inbox`` is a test inbox that uses it.

    Each exclusive hold creates a marker file and removes it again. If the marker already exists, the other process
    holds the lock too. Only one process can create a file with O_CREAT and O_EXCL, even on NFS (open(2)).
    """

    def __init__(self, manager: LockManager, folder: Folder) -> None:
        self._manager = manager
        self._marker = f"{folder.inboxes}/mark"
        self._cuts: list[int] = []
        self._holds = self._waited = self._overlaps = 0
        self.identity = manager.identity
        self.proves_fresh_read = manager.proves_fresh_read
        self.fences_data = manager.fences_data
        self.inbox = Inbox(folder, "mail", self, self._cuts.append)

    @property
    def counts(self) -> dict[str, int]:
        """The statistics of this process's use of the inbox lock.

        ``holds`` counts the exclusive holds, ``waited`` those that had to wait, ``overlaps`` those during which the
        other process held the lock too, and ``cut`` the incomplete lines that were truncated.
        """
        return {"holds": self._holds, "waited": self._waited, "overlaps": self._overlaps, "cut": len(self._cuts)}

    def lock(self, exclusive: bool, bound_s: float = FREE_S) -> AbstractContextManager[object]:
        """Hold the test inbox's lock, without the marker file that detects overlapping holds.

        *Errors*: LockTimeoutError, OSError.
        """
        return self._manager.hold(self.inbox.lock_path, exclusive, bound_s)

    def gets(self, exclusive: bool, bound_s: float) -> bool:
        """Return whether the inbox's lock can be taken in time, and release it at once. *Errors*: OSError."""
        try:
            with self.lock(exclusive, bound_s):
                return True
        except LockTimeoutError:
            return False

    def fence(self, fd: int, bound_s: float) -> bool:
        """Make writes to the open file ``fd`` fail if the inbox lock is lost. Return whether that lock can expire.

        This only calls the wrapped lock manager's ``fence``. *Errors*: LockTimeoutError, OSError.
        """
        return self._manager.fence(fd, bound_s)

    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        """Hold the lock on ``path`` during the block.

        An exclusive hold is counted, and creates a marker file to detect overlapping holds.

        *Errors*: LockTimeoutError, OSError.
        """
        with ExitStack() as held:
            try:
                held.enter_context(self._manager.hold(path, exclusive, 0))
            except LockTimeoutError:
                self._waited += exclusive
                held.enter_context(self._manager.hold(path, exclusive, bound_s))
            if exclusive:
                self._holds += 1
                try:
                    os.close(os.open(self._marker, os.O_CREAT | os.O_EXCL | os.O_WRONLY, PRIVATE_FILE))
                    held.callback(os.unlink, self._marker)
                except FileExistsError:
                    self._overlaps += 1
            yield

    def contend(self, seconds: float) -> dict[str, int]:
        """Take and release the lock repeatedly, and return :attr:`counts`. *Errors*: LockTimeoutError, OSError."""
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            time.sleep(uniform(0, PAUSE_S))
            with self.hold(self.inbox.lock_path, True, FREE_S):
                time.sleep(HOLD_S)
        return self.counts

    def append(self, writer: int, numbers: Sequence[int], seconds: float) -> int:
        """Append a line to the test inbox for each number, for at most ``seconds``. Return how many were appended.

        *Errors*: SotbusError.
        """
        until = time.monotonic() + seconds
        for written, number in enumerate(numbers):
            if time.monotonic() >= until:
                return written
            self.inbox.append(line(writer, number), FREE_S)
            time.sleep(uniform(0, 2 * PAUSE_S))
        return len(numbers)


def line(writer: int, number: int) -> bytes:
    return f"{writer} {number}".encode() + LINE_END


def counted_lines(text: bytes, written: Sequence[int]) -> dict[str, int]:
    """Compare an inbox's content with the lines that concurrent writers appended.

    Return the counts of ``lost`` lines, ``strange`` lines (torn, duplicated or unexpected), ``nuls`` (NUL bytes) and
    ``turns`` (changes of writer between consecutive lines).

    :param written: the number of lines from each writer; each numbers its lines from 0.
    """
    expected = {line(writer, number) for writer, count in enumerate(written) for number in range(count)}
    found = text.splitlines(keepends=True)
    whole = [text_line for text_line in found if text_line in expected]
    return {
        "lost": len(expected - set(whole)),
        "strange": len(found) - len(set(whole)),
        "nuls": text.count(b"\0"),
        "turns": sum(text_line.split()[0] != after.split()[0] for text_line, after in pairwise(whole)),
    }
