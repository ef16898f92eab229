"""How this box excludes other writers of a folder: a lock manager, chosen by the mount (sot-comm v1, The lock manager).

:class:`sotbus.comm.lock.protocol.LockManager` is the contract.
"""

from __future__ import annotations

import os
import sys

from sotbus.comm.lock import flock, lock_file
from sotbus.comm.lock.identity import NFS4, NONE, identity_of
from sotbus.machine.mounts import mount_of, stale_read_reason

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.comm.lock.protocol import LockManager
    from sotbus.machine.box import Box
    from sotbus.machine.mounts import Mount

    Factory = Callable[[Mount | None, str | None], LockManager | None]


RECOVER_LOST_LOCKS = "/sys/module/nfs/parameters/recover_lost_locks"
"""The NFS client's parameter: Y makes it write on after a lease was lost, as if the lock had been held all along."""


class FlockManager:
    """flock(2) under an identity of the page.

    :param fences_data: false where a lost lease can let two writers in although the data file is fenced.

    ``leased`` is true on NFS: the server ends the lock of a box that is cut off. So is ``polling``: the lock is
    retried instead of waited for in the kernel.
    """

    def __init__(self, identity: str, *, proves_fresh_read: bool = True, fences_data: bool = True) -> None:
        self.identity = identity
        self.polling = self.leased = identity.startswith(NFS4)
        self.proves_fresh_read = proves_fresh_read
        self.fences_data = fences_data

    def hold(self, path: str, exclusive: bool, bound_s: float) -> flock.FileLock:
        """Take the lock, as :func:`.lock_file.acquire`."""
        return lock_file.acquire(path, exclusive=exclusive, bound_s=bound_s, polling=self.polling)

    def fence(self, fd: int, bound_s: float) -> bool:
        """Under a lease, flock the data file too: a write through ``fd`` then fails once the lease was lost.

        *Errors*: :class:`sotbus.comm.lock.flock.LockTimeoutError` past ``bound_s`` seconds; OSError.
        """
        if self.leased:
            flock.fence(fd, bound_s)
        return self.leased


def recovers_lost_locks(path: str = RECOVER_LOST_LOCKS) -> bool:
    """Whether this kernel's NFS client takes lost locks again by itself, which undoes the fence (decisions 16)."""
    try:
        with open(path, encoding="ascii", errors="replace") as file:
            return file.read(1) in ("Y", "1")
    except OSError:
        return False  # no NFS client is loaded, and its default is no


def page_lock_manager(mount: Mount | None, machine_id: str | None) -> FlockManager:
    """The manager that the page names for a mount, whichever it is."""
    identity = identity_of(mount, machine_id)
    return FlockManager(
        identity,
        proves_fresh_read=stale_read_reason(mount) is None,
        fences_data=not (identity.startswith(NFS4) and recovers_lost_locks()),
    )


def choose(mount: Mount | None, machine_id: str | None, factories: Sequence[Factory]) -> LockManager:
    """The lock manager of the first factory that knows the mount, else ``none@<machine-id>``, one machine's own."""
    for factory in factories:
        manager = factory(mount, machine_id)
        if manager is not None:
            return manager
    fresh = stale_read_reason(mount) is None
    return FlockManager(f"{NONE}@{machine_id}" if machine_id else NONE, proves_fresh_read=fresh)


def inbox_lock_manager(inbox_folder: str, box: Box) -> LockManager | None:
    """This box's lock manager for an inbox folder now; None where there is no folder or its mount is not known.

    macOS and Windows have no mountinfo and are always ``none@``.
    """
    if sys.platform != "linux":
        return choose(None, box.machine_id, ())
    try:
        path = os.path.realpath(inbox_folder, strict=True)
    except OSError:
        return None
    text = box.mountinfo()
    if text is None:
        return None
    factories = (page_lock_manager,) if box.lock_managers is None else box.lock_managers
    return choose(mount_of(path, text), box.machine_id, factories)
