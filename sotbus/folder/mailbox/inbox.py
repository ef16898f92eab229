"""Appending to one recipient's inbox, and locking it for readers (sot-comm v1, The inbox)."""

from __future__ import annotations

import errno
import fcntl
import os
import time

from sotbus.errors import FilingFailed, InboxBusy, InboxLockHeld
from sotbus.folder.folder import close_quietly, sync_folder, write_whole
from sotbus.folder.lock import flock
from sotbus.folder.lock.managers import is_fallback
from sotbus.folder.mailbox.blocks import end_of_last_line
from sotbus.machine import files, mounts, system
from sotbus.machine.files import error_reason
from sotbus.machine.text import seconds

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from contextlib import AbstractContextManager
    from typing import Any, Protocol

    from sotbus.folder.folder import Folder
    from sotbus.folder.protocols import LockManager

    class Work(Protocol):
        """An operation that :meth:`Inbox.append` runs under the lock instead of writing one line.

        An OSError that the operation raises becomes a FilingFailed.
        """

        def under_lock(self, inbox: Inbox, fd: int, length: int, leased: bool) -> None: ...


APPEND_FLAGS = os.O_RDWR | os.O_APPEND | os.O_CREAT

NO_ROOM_ERRNOS = frozenset([errno.ENOSPC, errno.EDQUOT, errno.EFBIG])
"""The errors of a full disk. Any other write error under a leased lock may mean that the lock was lost."""


class Inbox:
    """A handle's inbox file and its lock.

    :param manager: takes the lock.
    :param on_cut: called with the number of bytes removed, if an append truncated a dead writer's incomplete line.
    """

    __slots__ = ("_alone", "_own_disk", "folder", "handle", "lock_path", "manager", "on_cut", "path")

    def __init__(
        self, folder: Folder, handle: str, manager: LockManager, on_cut: Callable[[int], object] = int
    ) -> None:
        self.folder = folder
        self.handle = handle
        self.path = folder.inbox(handle)
        self.lock_path = folder.inbox_lock(handle)
        self.manager = manager
        self.on_cut = on_cut
        identity = manager.identity
        kind = mounts.of_lock(identity)
        self._own_disk = kind.own_disk
        self._alone = kind.one_machine or is_fallback(identity)

    def append(self, line: bytes | Work, bound_s: float) -> None:
        """Append one newline-terminated line, or run an operation such as a :class:`Batch` under the inbox lock.

        :param bound_s: how long to wait for the inbox lock, in seconds.

        *Durability*: when this returns, the whole line is on disk, and so is a new inbox's directory entry.
        *Errors*: :class:`InboxLockHeld` on a timeout; otherwise :class:`FilingFailed`, and the write is rolled back.
        ``outcome_unknown`` is set if the rollback failed, or the lock may have been lost with its lease.
        *Cancellation*: an exception during the write (KeyboardInterrupt) also rolls it back.
        """
        deadline = time.monotonic() + bound_s
        try:
            lock = self.manager.hold(self.lock_path, True, bound_s)
            lock.__enter__()  # a manager may take the lock here or in hold; both belong to this try
        except flock.LockTimeoutError:
            raise self._held(bound_s) from None
        except OSError as error:
            raise FilingFailed(f"the append failed: {error_reason(error)}") from error
        cut: list[int] = []
        try:
            self._append_locked(line, cut, deadline)
        except flock.LockTimeoutError:
            raise self._held(bound_s) from None
        finally:
            try:
                lock.__exit__(None, None, None)
            except Exception:
                pass  # keep the append's own result; a lock that was not released shows up in the next append
            if cut:
                self.on_cut(cut[0])

    def _held(self, bound_s: float) -> InboxLockHeld:
        return InboxLockHeld(
            f"the inbox lock for @{self.handle} was held for {seconds(bound_s)} — nothing was appended"
        )

    def _append_locked(self, line: bytes | Work, cut: list[int], deadline: float) -> None:
        """Open and lock the inbox file, truncate any incomplete last line, then write and sync.

        The caller must hold the inbox's separate lock file. On NFS, an inbox that was opened before that lock was
        taken would have a stale size, so it is opened and closed here.
        """
        try:
            fd, leased, length = self._open_locked(deadline) if self._alone else self._open_fenced(deadline)
        except OSError as error:
            raise FilingFailed(f"the append failed: {error_reason(error)}") from error
        try:
            if leased:
                forget_lost_write(fd)
            kept = length
            if length < 0:
                length = os.lseek(fd, 0, os.SEEK_END)
                kept = end_of_last_line(fd, length)
            if kept != length:
                os.ftruncate(fd, kept)
                cut.append(length - kept)
            if isinstance(line, bytes):
                self.write(fd, kept, line, leased)
            else:
                line.under_lock(self, fd, kept, leased)
        except OSError as error:
            raise FilingFailed(f"the append failed: {error_reason(error)}") from error
        finally:
            self._close(fd)

    def _open_fenced(self, deadline: float) -> tuple[int, bool, int]:
        """Open the inbox and lock the file itself, so that writes fail if the lock expires, as it can on NFS.

        Return the descriptor, whether the lock can expire, and -1. The -1 takes the place of the file length that
        :meth:`_open_locked` returns, and means that the caller must still check for an incomplete last line.

        *Errors*: :class:`sotbus.folder.lock.flock.LockTimeoutError` past the deadline; OSError.
        """
        fd, _ = self._open()
        try:
            return fd, self.manager.fence(fd, max(0.0, deadline - time.monotonic())), -1
        except BaseException:
            self._close(fd)
            raise

    def _open_locked(self, deadline: float) -> tuple[int, bool, int]:
        """Open and lock an inbox that only this machine writes, once no other writer is active.

        Holding the separate lock file is not enough, because it may have been removed while another writer held it.
        sotbus writers therefore also lock the inbox file itself, and try again if a prune has replaced that file. Other
        programs do not take this second lock. So if the last line is incomplete, this method waits until no process has
        the inbox open for writing.

        Return the descriptor, whether the lock can expire, and the file's length. The length is -1 if the last line is
        incomplete.

        *Errors*: see :meth:`_open_fenced`.
        """
        needs_fence = getattr(self.manager, "leased", True)  # without a lease, the flock below is enough
        settled_length = -1
        tries = 0
        while True:
            tries += 1
            fd, file = self._open()
            try:
                leased = needs_fence and self.manager.fence(fd, max(0.0, deadline - time.monotonic()))
                is_held = not flock.try_lock(fd, fcntl.LOCK_EX)
                length = os.lseek(fd, 0, os.SEEK_END)
                is_named = flock.is_named(file, self.path)
                is_whole = end_of_last_line(fd, length) == length
                if is_named and (is_whole or length == settled_length) and not is_held:
                    return fd, leased, length if is_whole else -1
            except BaseException:
                self._close(fd)
                raise
            self._close(fd)  # other writers may be waiting until nobody has the inbox open for writing
            if is_named and not is_held:
                is_held = system.has_open_writers(self.path)
                settled_length = -1 if is_held else length
            if is_held or tries >= flock.NAME_TRIES:
                flock.pause(deadline)

    def _open(self) -> tuple[int, os.stat_result]:
        """Open or create the inbox, which must belong to this user or to its folder's owner. *Errors*: OSError."""
        opener = os.open if self._own_disk else mounts.open_file
        fd, file = files.open_with_status(self.path, APPEND_FLAGS, opener)
        owner = file.st_uid
        if owner != os.geteuid() and owner != os.stat(self.folder.inboxes).st_uid:
            os.close(fd)
            raise OSError(errno.EPERM, f"{self.path} belongs to {files.user_name(owner)}")
        flock.close_in_children(fd, self)
        return fd, file

    def _close(self, fd: int) -> None:
        if flock.unfence(fd, self):
            close_quietly(fd)

    def write(self, fd: int, length: int, data: bytes, leased: bool, blanks: int = 0) -> None:
        """Append ``data`` and sync it; on failure, truncate the file back. The inbox lock must be held.

        :param length: the file's length before the write.
        :param blanks: how many blank lines to leave after a failure (see :func:`take_back`).
        """
        try:
            if length == 0:  # a new file: sync its directory entry before it holds any mail
                sync_folder(self.folder.inboxes)
            write_whole(fd, data)
            system.sync_file(fd, data_only=True)
        except BaseException as error:
            no_room = isinstance(error, OSError) and error.errno in NO_ROOM_ERRNOS
            lost = error if leased and isinstance(error, OSError) and not no_room else None
            if no_room and not self._own_disk:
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
        try:
            return _Entered(self.manager.hold(self.lock_path, False, bound_s))
        except flock.LockTimeoutError:
            raise InboxBusy(f"the inbox for @{self.handle} is being written — nothing was read") from None


class _Entered:
    """A wrapper that enters a context manager immediately, and exits it at the end of a later ``with`` block."""

    def __init__(self, context: AbstractContextManager[object]) -> None:
        context.__enter__()
        self._context = context

    def __enter__(self) -> None:
        pass

    def __exit__(self, *error: Any) -> None:
        self._context.__exit__(*error)


def forget_lost_write(fd: int) -> None:
    """Sync the file and ignore any error, so that the next sync does not report an old failure (fsync(2))."""
    try:
        system.sync_file(fd, data_only=True)
    except OSError:
        return


class Batch:
    """Several lines that are appended with one write and one sync: ``inbox.append(Batch(choose), bound_s)``.

    :param choose: returns the newline-terminated lines, possibly none. It is called once, under the lock and before any
        write, with the offset at which the first line will begin. If it raises, the append fails.

    ``lines`` holds the chosen lines. ``syncs`` counts the syncs, including that of a new inbox's folder.

    *Durability*: when the append returns, all lines are on disk, complete and in order.
    *Errors*: see :meth:`Inbox.append`. Either no line is stored, though blank lines may remain (:func:`take_back`), or
    ``outcome_unknown`` is set and applies to all of them.
    """

    __slots__ = ("_choose", "lines", "syncs")

    def __init__(self, choose: Callable[[int], Sequence[bytes]]) -> None:
        self._choose = choose
        self.lines: Sequence[bytes] = ()
        self.syncs = 0

    def under_lock(self, inbox: Inbox, fd: int, length: int, leased: bool) -> None:
        """Choose the lines, then write and sync them. :meth:`Inbox.append` calls this."""
        self.lines = lines = self._choose(length)
        if lines:
            self.syncs = 2 if length == 0 else 1
            inbox.write(fd, length, b"".join(lines), leased, len(lines) - 1)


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
