"""The public lock manager and lock identity, which take no config and use this process's default plugins."""

from __future__ import annotations

from sotbus.folder.lock.managers import FileLockManager, choose
from sotbus.machine.mounts import Mount
from sotbus.plugin.catalog import DEFAULTS


class FlockManager(FileLockManager):
    """A lock manager that uses flock(2).

    :param fences_data: whether to lock the data file (the inbox) as well as the lock file, so that a writer that has
        lost its lock cannot write. Pass false for a file system on which this does not work.

    ``polling`` is true if a busy lock is retried instead of awaited in the kernel. ``leased`` is true if a lock can
    expire. Both are copied from the :class:`FileSystem` whose ``lock_name`` is at the start of ``identity``. ``leased``
    is also true if ``fences_data`` is, unless all writers are known to be on one machine.
    """

    def __init__(self, identity: str, *, proves_fresh_read: bool = True, fences_data: bool = True) -> None:
        super().__init__(identity, DEFAULTS.file_systems, proves_fresh_read=proves_fresh_read, fences_data=fences_data)


def identity_of(mount: Mount | None, machine_id: str | None) -> str:
    """Return the name of the way in which files on a mount are locked, as the sot-comm specification spells it."""
    return choose(mount, machine_id, plugins=DEFAULTS).identity
