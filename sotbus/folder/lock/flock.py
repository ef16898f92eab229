"""Wrappers of flock(2) that add timeouts, and keep forked children from inheriting locks.

fcntl(2) locks would not work: all other clients of the folder use flock, and on a local disk the two do not exclude
each other.
"""

from __future__ import annotations

import errno
import fcntl
import os
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from sotbus.folder.folder import close_quietly
from sotbus.machine.files import open_with_status

if TYPE_CHECKING:
    from types import TracebackType

TRY_MIN_S = 0.015
TRY_MAX_S = 0.025
"""The pause between attempts when polling for a lock is 15 to 25 ms (sot-comm v1, The inbox)."""

NAME_TRIES = 16
"""Minimum number of attempts if the lock file keeps being removed between opening and locking it."""

NAPS_S = (0.0003, 0.0007)
"""The sleeps of :func:`try_briefly`, in seconds."""

HELD_ERRNOS = frozenset([errno.EAGAIN, errno.EACCES])
"""Errors of flock(2) with LOCK_NB for a held lock."""

_locked: dict[int, object] = {}
"""The object that owns each descriptor on which this process holds or awaits a lock.

A forked child closes all of these descriptors; see :func:`_close_in_child`.
"""


class LockTimeoutError(Exception):
    """Timed out waiting for the lock."""


class FileLock:
    """An open lock file, locked until :meth:`release`.

    ``release`` unlocks the file before closing it, because a forked child that shares the open file would otherwise
    keep it locked. In such a child ``release`` does nothing. ``FileLock(-1)`` is a placeholder that locks nothing.

    :param file: the result of ``os.fstat(fd)``, if the caller already has it.
    """

    __slots__ = ("_file", "fd")

    def __init__(self, fd: int, file: os.stat_result | None = None) -> None:
        self.fd = fd
        self._file = file
        if fd >= 0:
            _locked[fd] = self

    def __enter__(self) -> FileLock:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.release()

    def is_at(self, path: str) -> bool:
        """Check whether the file is still at ``path``. A lock on a removed file excludes nobody. *Errors*: OSError."""
        return is_named(self._file or os.fstat(self.fd), path)

    def release(self) -> None:
        """Unlock and close the file. A failure to unlock is ignored, because closing also unlocks."""
        fd, self.fd = self.fd, -1
        if fd >= 0 and unfence(fd, self):
            close_quietly(fd)


def is_named(file: os.stat_result, path: str) -> bool:
    """Check whether ``path`` refers to the file with this status. *Errors*: OSError."""
    try:
        named = os.lstat(path)
    except FileNotFoundError:
        return False
    return named.st_ino == file.st_ino and named.st_dev == file.st_dev


def open_file(path: str, *, opener: Callable[[str, int, int], int] = os.open) -> FileLock:
    """Open or create a lock file, without locking it. *Errors*: OSError."""
    # It is opened for writing too, because NFS refuses an exclusive lock on a read-only descriptor.
    try:  # it nearly always exists; for an empty file, O_CREAT makes root look up the folder's owner
        return FileLock(*open_with_status(path, os.O_RDWR, opener))
    except FileNotFoundError:
        return FileLock(*open_with_status(path, os.O_RDWR | os.O_CREAT, opener))


def open_folder(path: str) -> FileLock:
    """Open a folder to lock it. *Errors*: OSError."""
    return FileLock(os.open(path, os.O_RDONLY | os.O_DIRECTORY))


def fence(fd: int, bound_s: float) -> None:
    """Lock an open data file, such as an inbox, exclusively. Try at least once, and for up to ``bound_s`` seconds.

    Writers take this lock in addition to their separate lock file. On NFS, where locks can expire, it makes writes to
    the file fail once the lock is lost. On a local disk it keeps two writers apart even if someone has removed the lock
    file. :func:`unfence` releases the lock.

    *Errors*: :class:`LockTimeoutError` on a timeout; OSError.
    """
    if not try_lock(fd, fcntl.LOCK_EX):
        poll(fd, fcntl.LOCK_EX, time.monotonic() + bound_s)


def close_in_children(fd: int, owner: object) -> None:
    """Register a locked descriptor to be closed in forked children, until ``unfence(fd, owner)`` is called."""
    _locked[fd] = owner


def unfence(fd: int, owner: object = None) -> bool:
    """Unlock a file that is about to be closed.

    Closing is not enough: a child forked meanwhile shares the open file, and would keep it locked.

    :param owner: the same ``owner`` that was passed to :func:`close_in_children`; None if ``fd`` was not registered
        there.

    Return whether the caller should now close ``fd``. That is False in a forked child, where a registered descriptor
    has already been closed.
    """
    if owner is not None:
        if _locked.get(fd) is not owner:
            return False
        del _locked[fd]  # before closing, after which another file can reuse the descriptor's number
    try:
        fcntl.flock(fd, fcntl.LOCK_UN)
    except OSError:
        pass
    return True


def try_lock(fd: int, kind: int) -> bool:
    """Try once to take the lock without blocking, and return whether that succeeded. *Errors*: OSError."""
    try:
        fcntl.flock(fd, kind | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno in HELD_ERRNOS:
            return False
        raise
    return True


def try_briefly(fd: int, kind: int) -> bool:
    """Retry the lock for about the time of an append to a fast disk, and return whether that succeeded.

    A reader that inotify has woken finds the writer still syncing. A thread to wait in would cost more than its read.

    *Errors*: OSError.
    """
    for nap_s in NAPS_S:
        time.sleep(nap_s)
        if try_lock(fd, kind):
            return True
    return False


def poll(fd: int, kind: int, deadline: float) -> None:
    """Retry the lock at random intervals until the deadline. *Errors*: :class:`LockTimeoutError`; OSError."""
    while True:
        pause(deadline)
        if try_lock(fd, kind):
            return


def pause(deadline: float) -> None:
    """Sleep before the next attempt to take a lock, but not beyond the deadline.

    *Errors*: :class:`LockTimeoutError` if the deadline has already passed.
    """
    from random import uniform

    left = deadline - time.monotonic()
    if left <= 0:
        raise LockTimeoutError
    time.sleep(min(uniform(TRY_MIN_S, TRY_MAX_S), left))


def _close_in_child() -> None:
    """Close inherited lock descriptors in a forked child, so that it cannot keep the locks after the parent exits.

    The parent's locks are not affected (flock(2)).
    """
    for fd in tuple(_locked):
        close_quietly(fd)
    _locked.clear()


os.register_at_fork(after_in_child=_close_in_child)
