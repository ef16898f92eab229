"""Reading the lock record, the file ``inbox-lock-manager``, which says how the inboxes of a comm folder are locked.

A reader of mail needs only this. :mod:`.gate` writes the record, and decides whether this machine may append.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from sotbus.folder.folder import Folder, touch_folder
from sotbus.folder.lock.managers import NONE, inbox_lock_manager

if TYPE_CHECKING:
    from sotbus.folder.protocols import LockManager
    from sotbus.machine.box import Box


class ManagerRecord(NamedTuple):
    """The contents of the file ``inbox-lock-manager``, which says how all writers must lock the inboxes.

    ``manager`` is a lock manager's identity. ``writer`` is the id of the machine that wrote the file, or ``""``.
    """

    manager: str
    writer: str


def read(folder: Folder) -> ManagerRecord | None:
    """Read the comm folder's ``inbox-lock-manager`` file, or return None if it is missing. *Errors*: OSError."""
    try:
        touch_folder(folder.root)
        data = folder.files.read_start(folder.manager_record)
    except FileNotFoundError:
        return None
    lines = data.decode("utf-8", "surrogateescape").split("\n")
    return ManagerRecord(lines[0], lines[1] if len(lines) > 1 else "")


def allows(record: ManagerRecord | None, own: str | None) -> bool:
    """Check whether a writer whose lock manager is named ``own`` may append to the inboxes.

    ``own`` must equal the name in ``record``, the parsed ``inbox-lock-manager`` file. Return False if either is None,
    or if ``own`` is ``none``, which stands for an unknown kind of mount on a machine without an id.
    """
    return record is not None and own not in (None, "", NONE) and record.manager == own


def reads_under_lock(folder: Folder, box: Box) -> LockManager | None:
    """Return the lock manager for this process's shared read locks, or None if it must read without locking.

    *Errors*: OSError if the folder's ``inbox-lock-manager`` file cannot be read.
    """
    manager = inbox_lock_manager(folder.inboxes, box)
    record = read(folder)
    if manager is None or manager.identity == NONE or (record is not None and not allows(record, manager.identity)):
        return None
    return manager
