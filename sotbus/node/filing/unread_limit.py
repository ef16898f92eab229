"""How much unread mail a mailbox of the state folder may have, so that a parked session cannot fill the disk."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, NamedTuple

from sotbus.comm.folder import open_regular
from sotbus.comm.mailbox import cursor
from sotbus.comm.mailbox.blocks import newlines_between
from sotbus.comm.mailbox.reader import position_of
from sotbus.errors import SotbusError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.comm.folder import Folder

    Signature = tuple[int, int] | None

COUNTS_KEPT = 1024
"""Mailboxes whose count is kept; any other one is counted again."""


class MailboxFull(SotbusError):
    """The recipient has not read for so long that its mailbox takes no more; nothing was filed."""

    code = "mailbox_full"


class _Count(NamedTuple):
    """What was unread up to ``end``, for a reader at byte ``start``; ``files`` are the cursor that says so, and the
    mailbox, which a prune replaces.
    """

    files: tuple[Signature, int]
    start: int
    end: int
    lines: int


class UnreadLimit:
    """Tells how much room a mailbox has. Counts only what was added since the last time, unless its reader has read."""

    def __init__(self, max_lines: int, max_bytes: int) -> None:
        self.max_lines = max_lines
        self.max_bytes = max_bytes
        self._counts: dict[str, _Count] = {}

    def room(self, folder: Folder, key: str, end: int) -> tuple[int, int]:
        """How many lines and bytes the mailbox takes yet. Under its lock.

        :param end: the length of its file, in bytes.

        *Errors*: OSError.
        """
        path = folder.inbox(key)
        read_to, before = _signature(folder.cursor(key)), self._counts.pop(path, None)
        if end == 0:
            return self.max_lines, self.max_bytes
        files = (read_to, os.stat(path).st_ino)
        if before is not None and (before.files != files or before.end > end):
            before = None
        count = before if before is not None and before.end == end else _counted(folder, key, files, before, end)
        if len(self._counts) >= COUNTS_KEPT:
            del self._counts[next(iter(self._counts))]
        self._counts[path] = count
        return self.max_lines - count.lines, self.max_bytes - (end - count.start)

    def note_filed(self, folder: Folder, key: str, lines: Sequence[bytes]) -> None:
        """Count what was filed after :meth:`room`, at the end that it was given, so that nobody has to read it."""
        path = folder.inbox(key)
        before = self._counts.get(path)
        if before is not None:
            end = before.end + sum(map(len, lines))
            self._counts[path] = _Count(before.files, before.start, end, before.lines + len(lines))

    def refusal(self, key: str) -> MailboxFull:
        """Why a message for a full mailbox is not filed."""
        return MailboxFull(
            f"the mailbox of {key} is full (limit: {self.max_lines} unread messages or {self.max_bytes} bytes); "
            "nothing was filed",
            hint="the recipient must run 'sotbus poll' first",
        )


def _counted(folder: Folder, key: str, files: tuple[Signature, int], before: _Count | None, end: int) -> _Count:
    """Count what is unread up to ``end``. :param before: what is known already. *Errors*: OSError."""
    fd = open_regular(folder.inbox(key))
    try:
        if before is not None:
            return before._replace(end=end, lines=before.lines + newlines_between(fd, before.end, end))
        start = 0
        if files[0] is not None:
            start = position_of(fd, cursor.read(folder.cursor(key)), cursor.read_hint(folder, key)).at
        return _Count(files, start, end, newlines_between(fd, start, end))
    finally:
        os.close(fd)


def _signature(path: str) -> Signature:
    """What changes when a cursor moves, since it is replaced by a rename; None where there is none."""
    try:
        found = os.stat(path)
    except FileNotFoundError:
        return None
    return found.st_ino, found.st_mtime_ns
