"""One recipient's inbox: the append, and the lock that readers take (sot-comm v1, The inbox)."""

from __future__ import annotations

import errno
import fcntl
import os
import time

from sotbus import files
from sotbus.comm.folder import close_quietly, sync_folder, write_whole
from sotbus.comm.lock import flock
from sotbus.comm.lock.managers import is_fallback
from sotbus.comm.mailbox.blocks import end_of_last_line
from sotbus.errors import FilingFailed, InboxBusy, InboxLockHeld
from sotbus.files import reason_of, sync_file
from sotbus.machine import mounts
from sotbus.text import seconds

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from contextlib import AbstractContextManager
    from typing import Any, Protocol

    from sotbus.comm.folder import Folder
    from sotbus.comm.protocols import LockManager

    class Work(Protocol):
        """What an append does instead of writing one line. An OSError that it raises becomes a FilingFailed."""

        def under_lock(self, inbox: Inbox, fd: int, length: int, leased: bool) -> None: ...


APPEND_FLAGS = os.O_RDWR | os.O_APPEND | os.O_CREAT

NO_ROOM_ERRNOS = frozenset([errno.ENOSPC, errno.EDQUOT, errno.EFBIG])
"""Errors of a full disk. After any other error under a lease the lock may be lost."""


class Inbox:
    """A handle's inbox and its lock, under a lock manager.

    :param on_cut: called after an append with the number of bytes that it removed of a dead writer's incomplete line.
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
        """File one line, with its newline, or do other work in its place (:class:`Batch`).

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
            raise FilingFailed(f"the append failed: {reason_of(error)}") from error
        cut: list[int] = []
        try:
            self._append_locked(line, cut, deadline)
        except flock.LockTimeoutError:
            raise self._held(bound_s) from None
        finally:
            try:
                lock.__exit__(None, None, None)
            except Exception:
                pass  # the line is filed, or its error on the way; the next hold shows a lock that is not released
            if cut:
                self.on_cut(cut[0])

    def _held(self, bound_s: float) -> InboxLockHeld:
        return InboxLockHeld(
            f"the inbox lock for @{self.handle} was held for {seconds(bound_s)} — nothing was appended"
        )

    def _append_locked(self, line: bytes | Work, cut: list[int], deadline: float) -> None:
        """What is done under the lock: open, fence, cut a torn tail, write, sync, close."""
        try:
            fd, leased, length = self._open_locked(deadline) if self._alone else self._open_fenced(deadline)
        except OSError as error:
            raise FilingFailed(f"the append failed: {reason_of(error)}") from error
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
            raise FilingFailed(f"the append failed: {reason_of(error)}") from error
        finally:
            self._close(fd)

    def _open_fenced(self, deadline: float) -> tuple[int, bool, int]:
        """Open the inbox and lock it too, under a lease.

        Returns also whether it is a lease, and the file's length where its last line is known to be whole, else -1.

        *Errors*: :class:`sotbus.comm.lock.flock.LockTimeoutError` past the deadline; OSError.
        """
        fd, _ = self._open()
        try:
            return fd, self.manager.fence(fd, max(0.0, deadline - time.monotonic())), -1
        except BaseException:
            self._close(fd)
            raise

    def _open_locked(self, deadline: float) -> tuple[int, bool, int]:
        """The same on one machine, where a writer may be at work whose lock file was removed.

        A sotbus locks the inbox itself. A prune may replace that, so the locked file must still have its name. Another
        program only opens it: a torn tail is a live writer's while somebody has the inbox open for writing.
        *Errors*: as above.
        """
        needs_fence = getattr(self.manager, "leased", True)  # without a lease, the flock below is the whole fence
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
            self._close(fd)  # it must not stay open for writing while others wait for that
            if is_named and not is_held:
                from sotbus.machine.open_writers import has_open_writers

                is_held = has_open_writers(self.path)
                settled_length = -1 if is_held else length
            if is_held or tries >= flock.NAME_TRIES:
                flock.pause(deadline)

    def _open(self) -> tuple[int, os.stat_result]:
        """Open or make the inbox; this user or its folder's owner must own it. *Errors*: OSError."""
        opener = os.open if self._own_disk else mounts.open_file
        fd, file = files.open_with_status(self.path, APPEND_FLAGS, opener)
        owner = file.st_uid
        if owner != os.geteuid() and owner != os.stat(self.folder.inboxes).st_uid:
            os.close(fd)
            raise OSError(errno.EPERM, f"{self.path} belongs to {files.name_of(owner)}")
        flock.close_in_children(fd, self)
        return fd, file

    def _close(self, fd: int) -> None:
        if flock.unfence(fd, self):
            close_quietly(fd)

    def write(self, fd: int, length: int, data: bytes, leased: bool, blanks: int = 0) -> None:
        """Write at the end and sync, or restore the length. Only under the lock.

        :param length: where the file ends.
        :param blanks: how many bare newlines remain after a failure: one less than the lines in ``data``.
        """
        try:
            if length == 0:  # before the line, so that every filed line has a synced name
                sync_folder(self.folder.inboxes)
            write_whole(fd, data)
            sync_file(fd, data_only=True)
        except BaseException as error:
            no_room = isinstance(error, OSError) and error.errno in NO_ROOM_ERRNOS
            lost = error if leased and isinstance(error, OSError) and not no_room else None
            if no_room and not self._own_disk:
                # An NFS client still holds what the server did not take. It would send part of it after the cut, which
                # leaves NUL bytes up to the end of a page (measured on NFS v4.2, 6.1).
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
        """Take the shared lock of a reader on a box that appends itself.

        *Errors*: :class:`InboxBusy` after ``bound_s`` seconds; OSError for any other lock fault.
        """
        try:
            return _Entered(self.manager.hold(self.lock_path, False, bound_s))
        except flock.LockTimeoutError:
            raise InboxBusy(f"the inbox for @{self.handle} is being written — nothing was read") from None


class _Entered:
    """Enters a context manager at once, and leaves it at the end of a later ``with`` block."""

    def __init__(self, context: AbstractContextManager[object]) -> None:
        context.__enter__()
        self._context = context

    def __enter__(self) -> None:
        pass

    def __exit__(self, *error: Any) -> None:
        self._context.__exit__(*error)


def forget_lost_write(fd: int) -> None:
    """Sync what a killed writer left, and ignore its error, which the next sync would report otherwise (fsync(2))."""
    try:
        sync_file(fd, data_only=True)
    except OSError:
        return


class Batch:
    """Lines that :meth:`Inbox.append` files together: ``inbox.append(Batch(choose), bound_s)``.

    :param choose: answers the lines, each with its newline, or none. It is called once, under the lock, before anything
        is written, with the offset at which the first line will begin. Whatever it raises fails the append.

    ``lines`` is what it chose; ``syncs`` counts the syncs, that of a new inbox's folder too.

    *Durability*: when the append returns, all lines are whole on disk, in this order.
    *Errors*: as of one line. Either none is filed, and the file has at most one more bare newline for each line but
    one, or ``outcome_unknown`` is set for all of them.
    """

    __slots__ = ("_choose", "lines", "syncs")

    def __init__(self, choose: Callable[[int], Sequence[bytes]]) -> None:
        self._choose = choose
        self.lines: Sequence[bytes] = ()
        self.syncs = 0

    def under_lock(self, inbox: Inbox, fd: int, length: int, leased: bool) -> None:
        """Choose, write and sync; called by the append."""
        self.lines = lines = self._choose(length)
        if lines:
            self.syncs = 2 if length == 0 else 1
            inbox.write(fd, length, b"".join(lines), leased, len(lines) - 1)


def take_back(fd: int, length: int, blanks: int) -> None:
    """Cut a file back to its length before a batch that failed, plus ``blanks`` bare newlines: its lines less one.

    A reader without the lock may have counted some of the lines. The last one that it counted is a blank then, whose
    hash differs, so the reader steps back and goes on with what is filed next. The last line needs no blank, since a
    hashed count one past the end is the end. There are never more blanks than the batch wrote bytes.

    *Durability*: the blanks are synced where the disk allows it.
    *Errors*: OSError: some of the batch may be filed. Blanks that cannot be written are no error.
    """
    blanks = min(blanks, max(0, os.lseek(fd, 0, os.SEEK_END) - length))
    os.ftruncate(fd, length + blanks)
    done = 0
    try:
        write_where_told(fd)
        while done < blanks:
            done += os.pwrite(fd, b"\n" * (blanks - done), length + done)
    except OSError:
        os.ftruncate(fd, length + done)
    try:
        sync_file(fd, data_only=True)
    except OSError:
        return  # as for one line, the cut need not outlive a power loss


def write_where_told(fd: int) -> None:
    """Make pwrite(2) write at its offset: on Linux it writes at the end of a file that is open for appending (BUGS).

    *Errors*: OSError.
    """
    fcntl.fcntl(fd, fcntl.F_SETFL, fcntl.fcntl(fd, fcntl.F_GETFL) & ~os.O_APPEND)
