"""Taking a lock file with a timeout, and choosing the lock manager for a mount (sot-comm v1, The inbox).

A lock manager is an object that takes locks in the way that one kind of file system needs, such as flock(2) on a local
disk. :class:`sotbus.folder.protocols.LockManager` is its interface. Lock
files are opened read-write and never removed.
"""

from __future__ import annotations

import fcntl
import os
import sys
import time
from contextlib import AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING, Any

from sotbus.errors import InboxBusy
from sotbus.folder.folder import Folder, SharedFiles
from sotbus.folder.lock import flock
from sotbus.folder.lock.flock import FileLock, LockTimeoutError
from sotbus.machine import mounts, system
from sotbus.machine.mounts import find_mount

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.folder.protocols import LockManager
    from sotbus.machine.box import Box, DefaultPlugins
    from sotbus.machine.file_systems import FileSystemTable
    from sotbus.machine.mounts import Mount

    Factory = Callable[[Mount | None, str | None], LockManager | None]

NONE = "none"
"""The fallback lock manager name on a machine that has no machine id.

A writer with this name may never append to inboxes, even if the ``inbox-lock-manager`` file says ``none`` too.
"""

F_OFD_SETLK = 37
"""The fcntl command of that name (asm-generic/fcntl.h). A Python that was built for an old Linux does not define it."""

STRUCT_FLOCK_BYTES = 64
"""An upper bound on the size of ``struct flock``. Its first field is the lock's type; zeros mean the whole file."""


def acquire(
    files: SharedFiles,
    path: str,
    *,
    exclusive: bool,
    bound_s: float,
    polling: bool,
    opener: Callable[[str], FileLock] | None = None,
) -> FileLock:
    """Lock the file at ``path`` and return the lock. Try at least once, and wait for up to ``bound_s`` seconds.

    :param polling: try every 15 to 25 ms instead of waiting in the kernel's queue (:mod:`sotbus.folder.lock.waiter`).
    :param opener: opens ``path`` if it is not an ordinary lock file, such as a folder.

    If the lock file is removed during the wait, its lock excludes nobody, so the file now at ``path`` is locked
    instead. With ``polling``, as on NFS, this check is skipped because it could see stale data. There, writers exclude
    each other by also locking the data file.

    *Errors*: :class:`LockTimeoutError` past the bound; OSError where the file cannot be opened or locked.
    *Cancellation*: an exception that arrives while waiting (KeyboardInterrupt) gives the lock up.
    """
    kind = fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH
    deadline = time.monotonic() + bound_s
    opener = opener or partial(flock.open_file, opener=files.opener if polling else os.open)
    tries = 0
    while True:
        lock = opener(path)
        try:
            if flock.try_lock(lock.fd, kind):
                pass
            elif bound_s <= 0:
                raise LockTimeoutError
            elif polling:
                flock.poll(lock.fd, kind, deadline)
            elif exclusive or not flock.try_briefly(lock.fd, kind):
                from sotbus.folder.lock.waiter import wait_for

                waiting, lock = lock, FileLock(-1)
                lock = wait_for(waiting, path, kind, deadline, opener)
            if polling or lock.is_at(path):
                return lock
            tries += 1
            if tries >= flock.NAME_TRIES and time.monotonic() >= deadline:
                raise LockTimeoutError
        except BaseException:
            lock.release()
            raise
        lock.release()


def is_fallback(identity: str) -> bool:
    """Check whether a lock manager's name is ``none`` or ``none@<machine-id>``.

    :func:`choose` falls back to those names for a mount that no plugin handles.
    """
    return identity.partition("@")[0] == NONE


def is_for_one_machine(identity: str, file_systems: FileSystemTable) -> bool:
    """Check whether all writers with the lock manager of this name are on one machine."""
    return file_systems.of_lock(identity).one_machine or is_fallback(identity)


class FileLockManager:
    """A lock manager that uses flock(2). Its public form, :class:`sotbus.api.FlockManager`, describes it."""

    def __init__(
        self, identity: str, file_systems: FileSystemTable, *, proves_fresh_read: bool = True, fences_data: bool = True
    ) -> None:
        kind = file_systems.of_lock(identity)
        self._files = SharedFiles(file_systems)
        self.identity = identity
        self.polling = kind.polling
        self.leased = kind.leased or (fences_data and not is_for_one_machine(identity, file_systems))
        self.proves_fresh_read = proves_fresh_read
        self.fences_data = fences_data

    def hold(self, path: str, exclusive: bool, bound_s: float) -> flock.FileLock:
        """Lock a lock file; see :func:`acquire`."""
        return acquire(self._files, path, exclusive=exclusive, bound_s=bound_s, polling=self.polling)

    def fence(self, fd: int, bound_s: float) -> bool:
        """Lock the open data file too, so that writes through ``fd`` fail if the lock expires on the server.

        Return whether locks on this mount are leases, which can expire.

        *Errors*: :class:`sotbus.folder.lock.flock.LockTimeoutError` past ``bound_s`` seconds; OSError.
        """
        if self.fences_data or self.leased:
            flock.fence(fd, bound_s)
        return self.leased


class DeclaredManager(FileLockManager):
    """The lock manager for a mount whose locks the config declares to work between machines.

    The sot-comm specification treats such a mount as ``none@<machine-id>``. The name ``shared <type> <source>`` matches
    nothing that its programs compute, so they never append beside this manager; they hand their mail to a daemon.

    It has no fence: nothing is known to stop a write after the server has given the lock to another machine.
    """

    def __init__(self, mount: Mount, file_systems: FileSystemTable) -> None:
        fresh = file_systems.stale_read_reason(mount) is None
        super().__init__(declared_name(mount), file_systems, proves_fresh_read=fresh, fences_data=False)
        self._needs_fcntl = file_systems.of_mount(mount).needs_fcntl

    def hold(self, path: str, exclusive: bool, bound_s: float) -> flock.FileLock:
        """Lock a lock file with flock(2), and also with fcntl(2) if only that reaches the other machines."""
        deadline = time.monotonic() + bound_s
        lock = super().hold(path, exclusive, bound_s)
        try:
            while self._needs_fcntl and not _try_fcntl(lock.fd, exclusive):
                flock.pause(deadline)
        except BaseException:
            lock.release()
            raise
        return lock


def _try_fcntl(fd: int, exclusive: bool) -> bool:
    """Try once to take an open file description lock, which lasts until ``fd`` is closed. *Errors*: OSError."""
    kind = fcntl.F_WRLCK if exclusive else fcntl.F_RDLCK
    try:
        fcntl.fcntl(fd, F_OFD_SETLK, kind.to_bytes(2, sys.byteorder).ljust(STRUCT_FLOCK_BYTES, b"\0"))
    except OSError as error:
        if error.errno in flock.HELD_ERRNOS:
            return False
        raise
    return True


def declared_name(mount: Mount) -> str:
    """Return the name of a mount's :class:`DeclaredManager`."""
    return f"{mounts.DECLARED.lock_name} {mount.name}"


def declaration_obstacle(mount: Mount, file_systems: FileSystemTable) -> str:
    """Return why the locks of a mount cannot work between machines, or ``""`` if nothing says so."""
    kind = file_systems.of_mount(mount)
    if not system.SHARES_FOLDERS:
        return "locks between machines are supported on Linux only"
    if kind.own_disk:
        return f"{mount.name} is a local disk"
    reason = kind.local_locks(mount)
    return reason and f"{mount.name} {reason}, so its locks do not reach other machines"


def declared_manager(mount: Mount | None, box: Box) -> DeclaredManager | None:
    """Return the lock manager for a mount if this box declares that mount, and the declaration is not refused."""
    if (
        mount is None
        or mount.name != box.shared_locks
        or not box.machine_id
        or declaration_obstacle(mount, box.file_systems)
    ):
        return None
    return DeclaredManager(mount, box.file_systems)


def choose(
    mount: Mount | None,
    machine_id: str | None,
    factories: Sequence[Factory] | None = None,
    *,
    plugins: DefaultPlugins,
) -> LockManager:
    """Return the lock manager from the first factory that handles the mount.

    The fallback is ``none@<machine-id>``, which only this machine can use.

    :param factories: by default those of ``plugins``.
    """
    if not system.SHARES_FOLDERS:
        factories = ()
    elif factories is None:
        factories = [plugins.specified_lock_manager]
    for factory in factories:
        manager = factory(mount, machine_id)
        if manager is not None:
            return manager
    fresh = plugins.file_systems.stale_read_reason(mount) is None
    return FileLockManager(
        f"{NONE}@{machine_id}" if machine_id else NONE, plugins.file_systems, proves_fresh_read=fresh
    )


def inbox_lock_manager(inbox_folder: str, box: Box) -> LockManager | None:
    """Return this machine's current lock manager for an inbox folder, or None if the folder or its mount is not found.

    On macOS, sot-comm always uses the fallback manager, ``none@<machine-id>``.
    """
    if not system.SHARES_FOLDERS:
        return choose(None, box.machine_id, (), plugins=box.plugins)
    try:
        path = os.path.realpath(inbox_folder, strict=True)
    except OSError:
        return None
    text = box.mountinfo()
    if text is None:
        return None
    mount = find_mount(path, text)
    manager = choose(mount, box.machine_id, box.lock_managers, plugins=box.plugins)
    if box.shared_locks and is_fallback(manager.identity):
        return declared_manager(mount, box) or manager
    return manager


def fresh_read_doubt(folder: str, box: Box) -> str | None:
    """Return the reason that reads of the comm folder may be stale, or None if they are always fresh."""
    return box.file_systems.stale_read_reason(box.mount_of(folder))


def hold_for_reading(
    folder: Folder, handle: str, manager: LockManager, bound_s: float
) -> AbstractContextManager[object]:
    """Take an inbox's shared lock, and return a context manager that releases it.

    *Errors*: :class:`InboxBusy` after ``bound_s`` seconds; OSError for any other lock fault.
    """
    try:
        return _Entered(manager.hold(folder.inbox_lock(handle), False, bound_s))
    except LockTimeoutError:
        raise InboxBusy(f"the inbox for @{handle} is being written — nothing was read") from None


class _Entered:
    """A wrapper that enters a context manager immediately, and exits it at the end of a later ``with`` block."""

    def __init__(self, context: AbstractContextManager[object]) -> None:
        context.__enter__()
        self._context = context

    def __enter__(self) -> None:
        pass

    def __exit__(self, *error: Any) -> None:
        self._context.__exit__(*error)
