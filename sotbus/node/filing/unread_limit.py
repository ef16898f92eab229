"""The limit on a mailbox's unread mail, so that mail for an absent session cannot fill the disk.

It applies to the mailboxes of session IDs and services, which the node keeps in its own folder, and to other users'
mail in a handle's inbox. Replies that ``ask`` has returned use no room, and one that it is waiting for needs none.
"""

from __future__ import annotations

import os
from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

from sotbus.comm.folder import open_regular
from sotbus.comm.mailbox.blocks import newlines_between
from sotbus.comm.mailbox.reader import UnlockedMailbox
from sotbus.errors import SotbusError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.comm.folder import Folder

    Signature = tuple[int, int] | None

COUNTS_KEPT = 1024
"""Maximum number of mailboxes whose unread count is cached."""


class MailboxFull(SotbusError):
    """The recipient's mailbox has reached its limit of unread mail; nothing was filed."""

    code = "mailbox_full"


class Quota(Enum):
    """The part of the limit that one message may use.

    ``GUARDED`` is nine tenths. It is for other users' mail to the person, and leaves room for the person's own agents.
    """

    UNLIMITED = auto()
    WHOLE = auto()
    GUARDED = auto()


class _Count(NamedTuple):
    """The number of ``lines`` between the cursor's byte offset, ``start``, and the ``end`` of a mailbox.

    ``files`` identifies the cursor file and the inbox file. The count is stale once a read or a prune replaces either.
    ``shown_lines`` and ``shown_bytes`` measure the replies among them that were marked as shown at the last look.
    """

    files: tuple[Signature, int]
    start: int
    end: int
    lines: int
    shown_lines: int
    shown_bytes: int


class UnreadLimit:
    """A limit on each mailbox's unread mail. Counts are cached, and start afresh when the recipient reads."""

    def __init__(self, max_lines: int, max_bytes: int) -> None:
        self.max_lines = max_lines
        self.max_bytes = max_bytes
        self._counts: dict[str, _Count] = {}

    def room(self, folder: Folder, key: str, end: int, wanted: Sequence[bytes] = ()) -> tuple[int, int]:
        """Return how many more lines and bytes a mailbox accepts. The caller must hold its lock.

        :param end: the length of its file, in bytes.
        :param wanted: the lines to be filed. As long as they fit in any quota, the room that new marks have freed may
            be left out.

        *Errors*: OSError.
        """
        path = folder.inbox(key)
        read_to, before = _signature(folder.cursor(key)), self._counts.pop(path, None)
        if end == 0:
            return self.max_lines, self.max_bytes
        files = (read_to, os.stat(path).st_ino)
        if before is not None and (before.files != files or before.end > end):
            before = None
        if before is not None and before.end == end and self._fits(before, wanted):
            count = before
        else:
            count = _counted(folder, key, files, before, end)
        if len(self._counts) >= COUNTS_KEPT:
            del self._counts[next(iter(self._counts))]
        self._counts[path] = count
        return self._left(count)

    def _left(self, count: _Count) -> tuple[int, int]:
        lines = count.lines - count.shown_lines
        size = count.end - count.start - count.shown_bytes
        return self.max_lines - lines, self.max_bytes - size

    def _fits(self, count: _Count, wanted: Sequence[bytes]) -> bool:
        lines, size = self._left(count)
        return self.admits(Quota.GUARDED, lines - len(wanted), size - sum(map(len, wanted)))

    def note_filed(self, folder: Folder, key: str, lines: Sequence[bytes]) -> None:
        """Add the lines appended since :meth:`room` to the cached count, so that they need not be read back."""
        path = folder.inbox(key)
        before = self._counts.get(path)
        if before is not None:
            end = before.end + sum(map(len, lines))
            self._counts[path] = before._replace(end=end, lines=before.lines + len(lines))

    def admits(self, quota: Quota, lines_left: float, bytes_left: float) -> bool:
        """Check whether a message may be filed, given the :meth:`room` that would be left after it."""
        if quota is Quota.UNLIMITED:
            return True
        max_lines, max_bytes = self._maxima(quota)
        return lines_left >= self.max_lines - max_lines and bytes_left >= self.max_bytes - max_bytes

    def _maxima(self, quota: Quota) -> tuple[int, int]:
        if quota is Quota.GUARDED:
            return self.max_lines * 9 // 10, self.max_bytes * 9 // 10
        return self.max_lines, self.max_bytes

    def refusal(self, key: str, quota: Quota) -> MailboxFull:
        """Build the error for a message to a full mailbox."""
        max_lines, max_bytes = self._maxima(quota)
        command = "human" if quota is Quota.GUARDED else "poll"
        return MailboxFull(
            f"the mailbox of {key} is full (limit: {max_lines} unread messages or {max_bytes} bytes); "
            "nothing was filed",
            hint=f"the recipient must run 'sotbus {command}' first",
        )


def _counted(folder: Folder, key: str, files: tuple[Signature, int], before: _Count | None, end: int) -> _Count:
    """Count the unread lines up to byte ``end``, continuing from ``before`` if given. *Errors*: OSError."""
    with UnlockedMailbox(folder, key) as mailbox, open(open_regular(folder.inbox(key)), "rb", buffering=0) as file:
        fd = file.fileno()
        marks = mailbox.find_marks(fd)
        if before is not None:
            start, counted_to, lines = before.start, before.end, before.lines
        else:
            place = mailbox.locate(fd)
            start = place.at
            counted_to = start
            lines = 0
            if marks:  # the lines up to there are counted already
                counted_to = marks[-1].end
                lines = marks[-1].last - place.count
        lines += newlines_between(fd, counted_to, end)
    shown_lines = sum(span.last - span.before for span in marks)
    shown_bytes = sum(span.end - span.start for span in marks)
    return _Count(files, start, end, lines, shown_lines, shown_bytes)


def _signature(path: str) -> Signature:
    """Return a cursor file's inode and mtime, which change whenever the cursor moves, or None if it is missing."""
    try:
        found = os.stat(path)
    except FileNotFoundError:
        return None
    return found.st_ino, found.st_mtime_ns
