"""Unread counts for many mailboxes, which rereads only those that changed. For one worker thread at a time."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.comm.mailbox import shown_replies
from sotbus.errors import SotbusError
from sotbus.node.wake.backlog import Backlog, backlog_of

if TYPE_CHECKING:
    from sotbus.comm.session.mail import Mailbox

Version = tuple[int, int, int] | None


class UnreadCounts:
    """A cache of each mailbox's unread mail. ``handle_lines`` counts new lines in handle inboxes, from any process."""

    def __init__(self) -> None:
        self.handle_lines = 0
        self._before: dict[str, tuple[Version, Version, Version, Backlog | None]] = {}
        self._now: dict[str, tuple[Version, Version, Version, Backlog | None]] = {}

    def begin(self) -> None:
        """Start a new pass over the mailboxes, evicting those that the previous pass did not use."""
        self._before, self._now = self._now, {}

    def of(self, box: Mailbox) -> Backlog | None:
        """Return a mailbox's backlog, or None if it does not exist. Take no lock and move no cursor.

        *Errors*: SotbusError.
        """
        path = box.path
        known = self._now.get(path) or self._before.get(path)
        before = known[3] if known else None
        try:
            inbox = _version(path)
            folder = box.client.folder
            marks = _version(shown_replies.path_of(folder, box.key)) if inbox and box.owner is None else None
            versions = inbox, inbox and _version(folder.cursor(box.key)), marks
            found = before if known and known[:3] == versions else inbox and backlog_of(box, before)
        except OSError as error:
            raise SotbusError(f"cannot read the mailbox {path}: {error.strerror}") from error
        if known and found and box.owner is not None:
            self.handle_lines += max(0, found.total - (before.total if before else 0))
        self._now[path] = *versions, found
        return found


def _version(path: str) -> Version:
    try:
        found = os.stat(path)
    except FileNotFoundError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns
