"""The limit on a mailbox's unread mail, so that mail for an absent session cannot fill the disk.

It applies to the mailboxes of session IDs and services, and to other users' mail in a handle's inbox. Requests that a
service has finished use no room, nor do events that were streamed, or replies that ``ask`` has returned. A reply that
it is waiting for needs none.
"""

from __future__ import annotations

import os
from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

from sotbus.errors import SotbusError
from sotbus.folder.folder import refresh_folder
from sotbus.folder.mailbox import streamed
from sotbus.folder.mailbox.blocks import line_before, newlines_between
from sotbus.folder.mailbox.cursor import Hint, cksum
from sotbus.folder.mailbox.reader import UnlockedMailbox
from sotbus.plugin.defaults import shared_files

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.folder.folder import Folder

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
    """The unread ``lines`` of a mailbox that is ``end`` bytes long, and their ``size``.

    Both are upper bounds, because the recipient may have read since. ``last`` locates the last line that was counted in
    the file, so that no line is read twice.
    """

    lines: int
    size: int
    end: int
    last: Hint


class UnreadLimit:
    """A limit on each mailbox's unread mail. A mailbox is counted again only if it may be nearly full."""

    def __init__(self, max_lines: int, max_bytes: int) -> None:
        self.max_lines = max_lines
        self.max_bytes = max_bytes
        self._counts: dict[str, _Count] = {}

    def room(self, folder: Folder, key: str, end: int, wanted: Sequence[bytes] = ()) -> tuple[int, int]:
        """Return how many more lines and bytes a mailbox accepts. The caller must hold its lock.

        :param end: the length of its file, in bytes.
        :param wanted: the lines to be filed. As long as they fit in any quota, the room that the recipient has freed
            may be left out.

        *Errors*: OSError.
        """
        path = folder.inbox(key)
        count = self._counts.pop(path, None)
        if end == 0:
            return self.max_lines, self.max_bytes
        if count is None or count.end != end or not self._fits(count, wanted):
            count = _count_unread(folder, key, end, count.last if count else None)
        if len(self._counts) >= COUNTS_KEPT:
            del self._counts[next(iter(self._counts))]
        self._counts[path] = count
        return self._left(count)

    def _left(self, count: _Count) -> tuple[int, int]:
        return self.max_lines - count.lines, self.max_bytes - count.size

    def _fits(self, count: _Count, wanted: Sequence[bytes]) -> bool:
        lines, size = self._left(count)
        return self.admits(Quota.GUARDED, lines - len(wanted), size - sum(map(len, wanted)))

    def note_filed(self, folder: Folder, key: str, lines: Sequence[bytes]) -> None:
        """Add the lines appended since :meth:`room` to the cached count, so that they need not be read back."""
        path = folder.inbox(key)
        before = self._counts.get(path)
        if before is not None:
            size = sum(map(len, lines))
            self._counts[path] = _Count(before.lines + len(lines), before.size + size, before.end + size, before.last)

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


def _count_unread(folder: Folder, key: str, end: int, counted: Hint | None) -> _Count:
    """Count the unread lines up to byte ``end``. *Errors*: OSError.

    :param counted: a line whose number is known from an earlier count.
    """
    refresh_folder(folder.cursors)  # the recipient may read on another host
    refresh_folder(folder.state)
    with UnlockedMailbox(folder, key) as mailbox, open(shared_files.open(folder.inbox(key)), "rb", buffering=0) as file:
        fd = file.fileno()
        marks = streamed.find_settled(folder, key, mailbox, fd)
        place = mailbox.locate(fd)
        known = [(place.at, place.count)]  # offsets, each with the number of lines before it
        if marks:
            known.append((marks[-1].end, marks[-1].last))
        if counted is not None and counted.holds(fd):
            known.append((counted.end, counted.count))
        counted_to, total = max(known)
        total += newlines_between(fd, counted_to, end)
        start, line = line_before(fd, end)
        last = Hint(os.fstat(fd).st_ino, total, start, end, cksum(line))
    lines = total - place.count - sum(span.last - span.before for span in marks)
    size = end - place.at - sum(span.end - span.start for span in marks)
    return _Count(lines, size, end, last)
