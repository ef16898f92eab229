"""One recipient's inbox: its lock, and the steps of an append that are alike on every file system.

A plugin's delivery puts these steps together; see :class:`sotbus.api.StorageDelivery` and sot-comm v1, The inbox.
"""

from __future__ import annotations

import errno
import fcntl
import os
import time
from typing import TYPE_CHECKING, NamedTuple, Protocol

from sotbus.errors import FilingFailed, InboxLockHeld
from sotbus.folder.folder import close_quietly, sync_folder, write_whole
from sotbus.folder.lock import flock
from sotbus.folder.lock.managers import hold_for_reading, is_for_one_machine
from sotbus.folder.mailbox.blocks import end_of_last_line
from sotbus.machine import files, system
from sotbus.machine.files import error_reason
from sotbus.machine.text import seconds

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from contextlib import AbstractContextManager

    from sotbus.folder.folder import Folder
    from sotbus.folder.protocols import LockManager


APPEND_FLAGS = os.O_RDWR | os.O_APPEND | os.O_CREAT

NO_ROOM_ERRNOS = frozenset([errno.ENOSPC, errno.EDQUOT, errno.EFBIG])
"""The errors of a full disk. Any other write error under a leased lock may mean that the lock was lost."""


class Work(Protocol):
    """An operation that :meth:`Inbox.append` runs under the lock instead of writing one line.

    An OSError that the operation raises becomes a FilingFailed.
    """

    def under_lock(self, inbox: Inbox, fd: int, length: int, leased: bool) -> None: ...


class Appender:
    """The part of a :class:`sotbus.api.StorageDelivery` that appends to an inbox."""

    is_for_comm_folder = True
    """Whether the comm folder is on this delivery's kind of mount. If not, it gets no ``deliver``."""

    def suits(self, inbox: Inbox) -> bool:
        """Return whether :meth:`append` is safe with this inbox's lock manager, which a remount can change."""
        raise NotImplementedError

    def append(self, inbox: Inbox, work: bytes | Work, bound_s: float) -> None:
        """Lock and open an inbox, and pass ``work`` to its file's ``append``. This blocks; see :meth:`Inbox.append`."""
        raise NotImplementedError


class Inbox:
    """A handle's inbox file and its lock.

    :param manager: takes the lock.
    :param on_cut: called with the number of bytes removed, if an append truncated a dead writer's incomplete line.
    :param appender: the plugin's delivery that appends. If it is None, or does not suit the inbox, a default
        plugin's does.
    """

    __slots__ = (
        "_appender",
        "cut_bytes",
        "folder",
        "handle",
        "is_on_own_disk",
        "lock_path",
        "manager",
        "on_cut",
        "path",
        "sync_s",
    )

    def __init__(
        self,
        folder: Folder,
        handle: str,
        manager: LockManager,
        on_cut: Callable[[int], object] = int,
        appender: Appender | None = None,
    ) -> None:
        self.folder = folder
        self.handle = handle
        self.path = folder.inbox(handle)
        self.lock_path = folder.inbox_lock(handle)
        self.manager = manager
        self.on_cut = on_cut
        self.is_on_own_disk = folder.plugins.file_systems.of_lock(manager.identity).own_disk
        self._appender = appender
        self.cut_bytes = 0  # of the append in progress
        self.sync_s = 0.0  # the duration of the last sync

    @property
    def is_for_one_machine(self) -> bool:
        """Whether the lock manager admits only writers on this machine."""
        return is_for_one_machine(self.manager.identity, self.folder.plugins.file_systems)

    def append(self, line: bytes | Work, bound_s: float) -> None:
        """Append one newline-terminated line, or run an operation such as a :class:`Batch` under the inbox lock.

        :param bound_s: how long to wait for the inbox lock, in seconds.

        *Durability*: when this returns, the whole line is on disk, and so is a new inbox's directory entry.
        *Errors*: :class:`InboxLockHeld` on a timeout; otherwise :class:`FilingFailed`, and the write is rolled back.
        ``outcome_unknown`` is set if the rollback failed, or the lock may have been lost with its lease.
        *Cancellation*: an exception during the write (KeyboardInterrupt) also rolls it back.
        """
        appender = self._appender
        if appender is None or not appender.suits(self):
            appender = self.folder.plugins.find_appender(self)
        appender.append(self, line, bound_s)

    def locked(self, bound_s: float) -> AbstractContextManager[None]:
        """Hold the lock manager's exclusive lock on the inbox's lock file, after waiting up to ``bound_s`` seconds.

        *Errors*, also from the ``with`` block: a LockTimeoutError becomes :class:`InboxLockHeld`, and an OSError
        becomes :class:`FilingFailed`.
        """
        return _WriteLock(self, bound_s)

    def open(self) -> InboxFile:
        """Open or create the inbox, which must belong to this user or to its folder's owner. *Errors*: OSError.

        Call this only inside :meth:`locked`, and close the file before leaving it. On NFS, an inbox that was opened
        before its lock was taken would have a stale size.
        """
        opener = os.open if self.is_on_own_disk else self.folder.files.opener
        fd, status = files.open_with_status(self.path, APPEND_FLAGS, opener)
        owner = status.st_uid
        if owner != os.geteuid() and owner != os.stat(self.folder.inboxes).st_uid:
            os.close(fd)
            raise OSError(errno.EPERM, f"{self.path} belongs to {files.user_name(owner)}")
        return InboxFile(self, fd, status)

    def has_open_writers(self) -> bool:
        """Check whether a process of this machine has the inbox open for writing."""
        return system.has_open_writers(self.path)

    def pause(self, deadline: float) -> None:
        """Sleep before another attempt. *Errors*: LockTimeoutError past ``deadline``, a ``time.monotonic`` value."""
        flock.pause(deadline)

    def write(self, fd: int, length: int, data: bytes, leased: bool, blanks: int = 0) -> None:
        """Append ``data`` and sync it; on failure, truncate the file back. The inbox lock must be held.

        :param length: the file's length before the write.
        :param blanks: how many blank lines to leave after a failure (see :func:`take_back`).
        """
        try:
            if length == 0:  # a new file: sync its directory entry before it holds any mail
                sync_folder(self.folder.inboxes)
            write_whole(fd, data)
            began = time.monotonic()
            system.sync_file(fd, data_only=True)
            self.sync_s = time.monotonic() - began
        except BaseException as error:
            no_room = isinstance(error, OSError) and error.errno in NO_ROOM_ERRNOS
            lost = error if leased and isinstance(error, OSError) and not no_room else None
            if no_room and not self.is_on_own_disk:
                # An NFS client still caches the data that the server refused. It would send part of it after the
                # truncation, which leaves NUL bytes up to the end of a page (measured on NFS v4.2, 6.1).
                forget_lost_write(fd)
            try:
                if blanks and lost is None:
                    take_back(fd, length, blanks)
                else:
                    os.ftruncate(fd, length)
            except OSError as cut:
                why = (error.strerror if isinstance(error, OSError) else None) or str(error) or type(error).__name__
                raise FilingFailed(
                    f"the append failed: {why}; rolling it back failed too ({cut.strerror}), so the outcome is unknown",
                    outcome_unknown=True,
                ) from error
            if lost is not None:
                raise FilingFailed(
                    f"the append failed: {lost.strerror or lost}; its lock may have been lost during the write, so "
                    "the outcome is unknown",
                    outcome_unknown=True,
                ) from error
            raise

    def locked_for_reading(self, bound_s: float) -> AbstractContextManager[object]:
        """Take the inbox's shared lock, and return a context manager that releases it.

        *Errors*: :class:`InboxBusy` after ``bound_s`` seconds; OSError for any other lock fault.
        """
        return hold_for_reading(self.folder, self.handle, self.manager, bound_s)


class _WriteLock:
    """The context manager of :meth:`Inbox.locked`."""

    __slots__ = ("_bound_s", "_inbox", "_lock")

    def __init__(self, inbox: Inbox, bound_s: float) -> None:
        self._inbox = inbox
        self._bound_s = bound_s

    def __enter__(self) -> None:
        inbox = self._inbox
        try:
            self._lock = inbox.manager.hold(inbox.lock_path, True, self._bound_s)
            self._lock.__enter__()  # a manager may take the lock here or in hold
        except (flock.LockTimeoutError, OSError) as error:
            raise self._failure(error) from error

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        cut_bytes = self._inbox.cut_bytes
        self._inbox.cut_bytes = 0
        try:
            self._lock.__exit__(None, None, None)
        except Exception:
            pass  # keep the append's own result; a lock that was not released shows up in the next append
        if cut_bytes:
            self._inbox.on_cut(cut_bytes)
        if isinstance(error, flock.LockTimeoutError | OSError):
            raise self._failure(error) from error

    def _failure(self, error: Exception) -> FilingFailed:
        if isinstance(error, OSError):
            return FilingFailed(f"the append failed: {error_reason(error)}")
        held = f"the inbox lock for @{self._inbox.handle} was held for {seconds(self._bound_s)}"
        return InboxLockHeld(f"{held} — nothing was appended")


class InboxFile:
    """An inbox that is open for appending. Leaving its ``with`` block unlocks and closes it. *Errors*: OSError."""

    __slots__ = ("_inbox", "_is_leased", "_status", "fd")

    def __init__(self, inbox: Inbox, fd: int, status: os.stat_result) -> None:
        self.fd = fd
        self._inbox = inbox
        self._status = status
        self._is_leased = False
        flock.close_in_children(fd, self)

    def __enter__(self) -> InboxFile:
        return self

    def __exit__(self, *_error: object) -> None:
        if flock.unfence(self.fd, self):
            close_quietly(self.fd)

    def try_lock(self) -> bool:
        """Lock the file itself with flock(2), without waiting. Return False if another writer has it."""
        return flock.try_lock(self.fd, fcntl.LOCK_EX)

    def fence(self, deadline: float) -> None:
        """Tie the file to the lock manager's lock, so that a write fails if that lock is lost.

        :param deadline: when to give up with LockTimeoutError, as a ``time.monotonic`` value.
        """
        self._is_leased = self._inbox.manager.fence(self.fd, max(0.0, deadline - time.monotonic()))
        if self._is_leased:
            forget_lost_write(self.fd)

    def is_replaced(self) -> bool:
        """Check whether the inbox's path no longer names this file, as after a prune."""
        return not flock.is_named(self._status, self._inbox.path)

    def measure(self) -> tuple[int, int]:
        """Return the file's length, and the length of its complete lines. They differ while a line is incomplete."""
        length = os.lseek(self.fd, 0, os.SEEK_END)
        return length, end_of_last_line(self.fd, length)

    def append(self, work: bytes | Work, length: int, complete: int) -> None:
        """Cut off the incomplete line that a dead writer may have left, then write and sync, or else roll back.

        :param work: a line, or the operation that was passed to :meth:`Inbox.append`.
        :param length, complete: the result of :meth:`measure`, since the file was locked or fenced.
        """
        if complete != length:
            os.ftruncate(self.fd, complete)
            self._inbox.cut_bytes = length - complete
        if isinstance(work, bytes):
            self._inbox.write(self.fd, complete, work, self._is_leased)
        else:
            work.under_lock(self._inbox, self.fd, complete, self._is_leased)


def forget_lost_write(fd: int) -> None:
    """Sync the file and ignore any error, so that the next sync does not report an old failure (fsync(2))."""
    try:
        system.sync_file(fd, data_only=True)
    except OSError:
        return


class Appended(NamedTuple):
    """The ``data`` of an append, and the inbox's status ``before`` and ``after`` it. Both were read under the lock."""

    before: os.stat_result
    data: bytes
    after: os.stat_result


class Batch:
    """Several lines that are appended with one write and one sync: ``inbox.append(Batch(choose), bound_s)``.

    :param choose: returns the newline-terminated lines, possibly none. It is called once, under the lock and before any
        write, with the offset at which the first line will begin. If it raises, the append fails.

    ``lines`` holds the chosen lines. ``syncs`` counts the syncs, including that of a new inbox's folder.
    ``appended`` describes a successful write to a local disk.

    *Durability*: when the append returns, all lines are on disk, complete and in order.
    *Errors*: see :meth:`Inbox.append`. Either no line is stored, though blank lines may remain (:func:`take_back`), or
    ``outcome_unknown`` is set and applies to all of them.
    """

    __slots__ = ("_choose", "appended", "lines", "syncs")

    def __init__(self, choose: Callable[[int], Sequence[bytes]]) -> None:
        self._choose = choose
        self.lines: Sequence[bytes] = ()
        self.syncs = 0
        self.appended: Appended | None = None

    def under_lock(self, inbox: Inbox, fd: int, length: int, leased: bool) -> None:
        """Choose the lines, then write and sync them. :meth:`Inbox.append` calls this."""
        self.lines = lines = self._choose(length)
        if not lines:
            return
        self.syncs = 2 if length == 0 else 1
        data = b"".join(lines)
        before = _read_status(inbox, fd)
        inbox.write(fd, length, data, leased, len(lines) - 1)
        after = _read_status(inbox, fd)
        if before is not None and after is not None:
            self.appended = Appended(before, data, after)


def _read_status(inbox: Inbox, fd: int) -> os.stat_result | None:
    """Return the status of an open inbox on a local disk. Elsewhere it may cost a request, and may be stale."""
    try:
        return os.fstat(fd) if inbox.is_on_own_disk else None
    except OSError:  # this must not fail an append that has succeeded
        return None


def take_back(fd: int, length: int, blanks: int) -> None:
    """Roll back a failed append of several lines: truncate the file to ``length``, and add ``blanks`` blank lines.

    A reader that takes no lock might already have moved its cursor past some of the removed lines. A cursor holds a
    line number and that line's hash. The blank lines keep the number valid. The hash no longer matches, so the reader
    steps back one line and misses no later mail.

    Pass one less than the number of removed lines as ``blanks``. The last line needs no blank, because readers treat a
    cursor that has a hash and is one line past the end as being at the end. ``blanks`` is capped at the number of bytes
    that the append wrote.

    *Durability*: the blank lines are synced if the disk allows it.
    *Errors*: OSError, after which part of the batch may remain. A failure to write the blank lines is ignored.
    """
    blanks = min(blanks, max(0, os.lseek(fd, 0, os.SEEK_END) - length))
    os.ftruncate(fd, length + blanks)
    done = 0
    try:
        clear_append_flag(fd)
        while done < blanks:
            done += os.pwrite(fd, b"\n" * (blanks - done), length + done)
    except OSError:
        os.ftruncate(fd, length + done)
    try:
        system.sync_file(fd, data_only=True)
    except OSError:
        return  # as with a single line, the rollback need not survive a power loss


def clear_append_flag(fd: int) -> None:
    """Clear a descriptor's O_APPEND flag, so that it can write at an offset.

    With the flag, Linux ignores the offset and appends (pwrite(2), BUGS).

    *Errors*: OSError.
    """
    fcntl.fcntl(fd, fcntl.F_SETFL, fcntl.fcntl(fd, fcntl.F_GETFL) & ~os.O_APPEND)
