"""A lock manager for Linux that locks inboxes with fcntl(2) instead of flock(2).

It suits a file system that passes only fcntl locks to other machines, but it is mainly a model to copy: it has been
tested on one machine only, and the setting ``shared_locks`` covers such file systems without a plugin.
"""

import fcntl
import os
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from sotbus.api import LockManager, LockTimeoutError, Mount, hookimpl

RETRY_S = 0.02

F_OFD_SETLK = 37  # some of conda's Pythons lack fcntl.F_OFD_SETLK


@dataclass(frozen=True)
class Settings:
    types: tuple[str, ...] = ()  # the file systems to lock, as findmnt names them


class FcntlLocks:
    # Nothing is known of the file system's caches, or of what it does to a client that it has cut off.
    proves_fresh_read = False
    fences_data = False

    def __init__(self, mount: Mount) -> None:
        self.identity = f"fcntl {mount.fstype} {mount.source}"  # not mount.point, which differs between boxes

    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        deadline = time.monotonic() + bound_s
        kind = fcntl.F_WRLCK if exclusive else fcntl.F_RDLCK
        fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            while not try_lock(fd, kind):
                if time.monotonic() >= deadline:
                    raise LockTimeoutError
                time.sleep(RETRY_S)
            try:
                yield
            finally:
                try_lock(fd, fcntl.F_UNLCK)  # closing is not enough if the process has forked meanwhile
        finally:
            os.close(fd)

    def fence(self, fd: int, bound_s: float) -> bool:
        """Report that the lock can be lost, as any lock over a network can."""
        return True


def try_lock(fd: int, kind: int) -> bool:
    """Set a lock on the whole file without waiting. Return False if somebody else's lock is in the way."""
    request = struct.pack("hhqqi4x", kind, os.SEEK_SET, 0, 0, 0)  # struct flock
    try:
        # Unlike F_SETLK, this lock belongs to the open file and not to the process, so it excludes other threads too.
        fcntl.fcntl(fd, F_OFD_SETLK, request)
    except (BlockingIOError, PermissionError):
        return False
    return True


@hookimpl
def sotbus_settings() -> type[Settings]:
    return Settings


@hookimpl
def sotbus_lock_manager(mount: Mount | None, settings: Settings) -> LockManager | None:
    if mount is None or mount.fstype not in settings.types:
        return None
    return FcntlLocks(mount)
