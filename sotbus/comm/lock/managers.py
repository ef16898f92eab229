"""How this box excludes other writers of a folder: a lock manager, chosen by the mount (sot-comm v1, The lock manager).

:class:`sotbus.comm.lock.protocol.LockManager` is the contract.
"""

from __future__ import annotations

import os
import sys

from sotbus.comm.lock import flock, lock_file
from sotbus.machine import file_systems
from sotbus.machine.mounts import mount_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.comm.lock.protocol import LockManager
    from sotbus.machine.box import Box
    from sotbus.machine.mounts import Mount

    Factory = Callable[[Mount | None, str | None], LockManager | None]


NONE = "none"
"""The identity of a machine without a machine id; it never matches anything, itself included."""


def is_fallback(identity: str) -> bool:
    """Whether an identity is the one that :func:`choose` gives to a mount that no plugin locks."""
    return identity.partition("@")[0] == NONE


class FlockManager:
    """flock(2) under an identity.

    :param fences_data: whether to lock the data file too. Pass false if that does not stop a writer that lost its lock.

    ``polling`` and ``leased`` come from the :class:`FileSystem` whose ``lock_name`` begins the identity. A manager
    that fences is ``leased`` too, unless its writers are known to be on one machine.
    """

    def __init__(self, identity: str, *, proves_fresh_read: bool = True, fences_data: bool = True) -> None:
        kind = file_systems.of_lock(identity)
        self.identity = identity
        self.polling = kind.polling
        self.leased = kind.leased or (fences_data and not kind.one_machine and not is_fallback(identity))
        self.proves_fresh_read = proves_fresh_read
        self.fences_data = fences_data

    def hold(self, path: str, exclusive: bool, bound_s: float) -> flock.FileLock:
        """Take the lock, as :func:`.lock_file.acquire`."""
        return lock_file.acquire(path, exclusive=exclusive, bound_s=bound_s, polling=self.polling)

    def fence(self, fd: int, bound_s: float) -> bool:
        """Lock the data file too, so that writes through ``fd`` fail once a lease is lost. Returns ``leased``.

        *Errors*: :class:`sotbus.comm.lock.flock.LockTimeoutError` past ``bound_s`` seconds; OSError.
        """
        if self.fences_data or self.leased:
            flock.fence(fd, bound_s)
        return self.leased


def choose(mount: Mount | None, machine_id: str | None, factories: Sequence[Factory] | None = None) -> LockManager:
    """The lock manager of the first factory that knows the mount, else ``none@<machine-id>``, one machine's own.

    :param factories: by default those of the bundled plugins.
    """
    if factories is None:
        factories = [__import__(package).lock_manager for package in file_systems.BUNDLED.values()]
    for factory in factories:
        manager = factory(mount, machine_id)
        if manager is not None:
            return manager
    fresh = file_systems.stale_read_reason(mount) is None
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
    return choose(mount_of(path, text), box.machine_id, box.lock_managers)


def identity_of(mount: Mount | None, machine_id: str | None) -> str:
    """The identity that the sot-comm specification gives to a mount's lock manager."""
    return choose(mount, machine_id).identity


def fresh_read_doubt(folder: str, box: Box) -> str | None:
    """Why reads of the comm folder are not proved fresh on its mount, or None where they are."""
    return file_systems.stale_read_reason(box.mount_of(folder))
