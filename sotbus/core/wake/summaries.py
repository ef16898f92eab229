"""The node's one summary of each mailbox's unread mail, for wakes, notes, stalls and listings.

A summary stands for as long as the mailbox, its cursor, its marks and its service's record are unchanged. The node's
own appends extend it in memory. Any other change has it brought up to date from the files.

No summary decides what is appended or shown.
"""

from __future__ import annotations

import os
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from sotbus.core.wake.backlog import extend_backlog, read_backlog
from sotbus.errors import SotbusError
from sotbus.folder.mailbox import shown_replies
from sotbus.folder.mailbox.reader import Position, Snapshot

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.client.session.mail import SessionMailbox
    from sotbus.core.wake.backlog import UnreadSummary
    from sotbus.folder.mailbox.inbox import Appended

SECOND_NS = 10**9

TICK_NS = 50_000_000
"""Nanoseconds for which the kernel may give each change of a file the same time stamp, with a margin."""

KEPT_S = 600.0
"""Seconds for which an unused summary is kept at least, and half the most."""


class Version(NamedTuple):
    """The status of a file, which differs after any later change if the file is settled; see :func:`_is_settled`."""

    device: int
    inode: int
    changed_ns: int
    size: int

    @classmethod
    def of(cls, status: os.stat_result) -> Version:
        return cls(status.st_dev, status.st_ino, status.st_ctime_ns, status.st_size)


class Files(NamedTuple):
    """The versions of the files that a summary depends on. A missing file has None."""

    mailbox: Version
    cursor: Version | None
    marks: Version | None
    served: Version | None


class _Summary(NamedTuple):
    """A summary, and the files for which it stands. Without those, it only saves reading the same lines again."""

    backlog: UnreadSummary
    files: Files | None


@dataclass
class _Known:
    """The summaries of one mailbox, by the reason for a pause. ``appended`` is its version after the node's append."""

    key: str
    summaries: dict[str, _Summary] = field(default_factory=dict)
    appended: Version | None = None


class Summaries:
    """The summaries of the mailboxes in use. Any thread may use them: each is replaced, and never changed.

    :param clock_ns: returns the time that the kernel gives a file which changes now.
    """

    def __init__(self, clock_ns: Callable[[], int] = time.time_ns) -> None:
        self._clock_ns = clock_ns
        self._recent: dict[str, _Known] = {}  # by path
        self._older: dict[str, _Known] = {}
        self._turn_at = time.monotonic() + KEPT_S
        self._is_coherent: dict[int, bool] = {}  # by device

    def get(self, box: SessionMailbox, pause: str = "") -> UnreadSummary | None:
        """Return the summary of a mailbox, or None if that does not exist. This blocks, but takes no lock.

        :param pause: the reason for which its reader is paused, or ``""``.

        *Errors*: SotbusError.
        """
        try:
            return self._update(box, pause)
        except OSError as error:
            raise SotbusError(f"cannot read the mailbox ({error.strerror}): {box.path}") from error

    def note_append(self, path: str, append: Appended) -> None:
        """Extend a mailbox's summaries by the lines that the node has just synced. This does no I/O."""
        known = self._recent.get(path) or self._older.get(path)
        if known is None:
            return
        before = Version.of(append.before)
        after = Version.of(append.after)
        if after.size != before.size + len(append.data):  # a writer that takes no lock has appended too
            return
        known.appended = after
        for pause, (backlog, files) in known.summaries.copy().items():
            if files is None or files.mailbox != before or files.marks or files.served:
                continue
            if backlog.last is None or backlog.last.end != before.size:
                continue
            lines = Snapshot(Position(backlog.total, before.size), append.data)
            lines.inode = after.inode
            extended = extend_backlog(backlog, lines, known.key, pause)
            known.summaries[pause] = _Summary(extended, files._replace(mailbox=after))

    def _update(self, box: SessionMailbox, pause: str) -> UnreadSummary | None:
        now_ns = self._clock_ns()
        files = _examine(box)
        if files is None:
            return None
        known = self._find(box)
        before = known.summaries.get(pause)
        if before is not None and before.files == files:
            return before.backlog
        backlog = read_backlog(box, before.backlog if before else None, pause)
        is_settled = all(file is None or file == known.appended or _is_settled(file, now_ns) for file in files)
        is_lasting = is_settled and _has_plain_cursor(backlog, files)
        if backlog.unread and not self._sees_changes(box, files):
            is_lasting = False
        known.summaries[pause] = _Summary(backlog, files if is_lasting else None)
        return backlog

    def _find(self, box: SessionMailbox) -> _Known:
        """Return what is known of a mailbox, and drop the mailboxes that nobody has asked about for long."""
        if time.monotonic() > self._turn_at:
            self._turn_at = time.monotonic() + KEPT_S
            self._older = self._recent
            self._recent = {}
        path = box.path
        known = self._recent.get(path) or self._older.pop(path, None) or _Known(box.key)
        self._recent[path] = known
        return known

    def _sees_changes(self, box: SessionMailbox, files: Files) -> bool:
        """Check whether a file's status shows each change at once. On NFS it lags, so unread mail is read each time.

        New mail is noticed there all the same, since the wake loop polls the mailbox, which renews its status.
        """
        device = files.mailbox.device
        if device not in self._is_coherent:
            self._is_coherent[device] = box.client.box.file_system_of(box.path).coherent
        return self._is_coherent[device]


def _examine(box: SessionMailbox) -> Files | None:
    """Return the versions of a mailbox's files, or None if it does not exist. *Errors*: OSError."""
    try:
        mailbox = Version.of(os.stat(box.path))
    except FileNotFoundError:
        return None
    folder = box.client.folder
    can_have_marks = box.owner is None
    return Files(
        mailbox,
        cursor=_find_version(folder.cursor(box.key)),
        marks=_find_version(shown_replies.marks_path(folder, box.key)) if can_have_marks else None,
        served=_find_version(folder.served_record(box.key)),
    )


def _find_version(path: str) -> Version | None:
    try:
        return Version.of(os.stat(path))
    except OSError:  # readers treat it as missing too
        return None


def _has_plain_cursor(backlog: UnreadSummary, files: Files) -> bool:
    """Check that the cursor is empty or a count of lines. One that could not be read this time is neither."""
    is_empty = files.cursor is None or not files.cursor.size
    return is_empty or backlog.read_to.count is not None


def _is_settled(file: Version, now_ns: int) -> bool:
    """Check whether a file's next change must get another time stamp.

    The inode and size alone prove nothing: a line may be rolled back and replaced, and a new cursor may reuse an inode.
    """
    has_whole_seconds = file.changed_ns % SECOND_NS == 0
    step_ns = TICK_NS + SECOND_NS if has_whole_seconds else TICK_NS
    return now_ns > file.changed_ns + step_ns
