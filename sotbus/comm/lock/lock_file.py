"""A lock file that is opened read-write and never removed, locked within a bound."""

from __future__ import annotations

import fcntl
import time

from sotbus.comm.lock import flock
from sotbus.comm.lock.flock import FileLock, LockTimeoutError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable


def acquire(
    path: str,
    *,
    exclusive: bool,
    bound_s: float,
    polling: bool,
    opener: Callable[[str], FileLock] | None = None,
) -> FileLock:
    """Take the lock within ``bound_s`` seconds; there is always one try.

    :param polling: try every 15 to 25 ms instead of waiting in the kernel's queue (:mod:`sotbus.comm.lock.waiter`).
    :param opener: opens what is locked, where that is no lock file.

    A lock file that was removed meanwhile excludes nobody, so the file that has its name by then is locked instead. (On
    NFS the name can be stale, and the data file's own lock excludes.)

    *Errors*: :class:`LockTimeoutError` past the bound; OSError where the file cannot be opened or locked.
    *Cancellation*: an exception that arrives while waiting (KeyboardInterrupt) gives the lock up.
    """
    kind = fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH
    deadline = time.monotonic() + bound_s
    tries = 0
    while True:
        lock = opener(path) if opener else flock.open_file(path, polling=polling)
        try:
            if flock.try_lock(lock.fd, kind):
                pass
            elif bound_s <= 0:
                raise LockTimeoutError
            elif polling:
                flock.poll(lock.fd, kind, deadline)
            else:
                from sotbus.comm.lock.waiter import wait_for

                waiting, lock = lock, FileLock(-1)
                lock = wait_for(waiting, path, kind, deadline, opener or flock.open_file)
            if polling or lock.is_at(path):
                return lock
            tries += 1
            if tries >= flock.NAME_TRIES and time.monotonic() >= deadline:
                raise LockTimeoutError
        except BaseException:
            lock.release()
            raise
        lock.release()
