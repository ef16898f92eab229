"""The wording of ``[comm] shared_locks``, which declares that a mount's locks work between machines.

:class:`sotbus.folder.lock.managers.DeclaredManager` takes those locks.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.folder.lock.managers import declaration_obstacle
from sotbus.machine import mounts
from sotbus.machine.file_systems import FileSystemTable

if TYPE_CHECKING:
    from sotbus.machine.box import Box
    from sotbus.machine.mounts import Mount


def named_in(file_systems: FileSystemTable, manager: str) -> str:
    """Return the declared mount in a lock manager's name, or ``""`` for any other kind of lock manager."""
    return manager.partition(" ")[2] if file_systems.of_lock(manager) is mounts.DECLARED else ""


def setting(mount_name: str) -> str:
    """Return the words for a hint that says how to declare a mount in the config."""
    import json

    return f"shared_locks = {json.dumps(mount_name, ensure_ascii=False)} under [comm]"


def remount_advice(file_systems: FileSystemTable, mount: Mount) -> str:
    """Return how to undo the mount option or setting that keeps a mount's locks on one machine."""
    if options := file_systems.of_mount(mount).mount_options:
        return f"have {mount.source} mounted on {mount.point} with {options}"
    return f"have {mount.source} mounted on {mount.point} with locks that reach all machines"


def refusal(inboxes: str, box: Box) -> tuple[str, str] | None:
    """Return why this box's declaration does not apply to an inbox folder, and the remedy.

    Return None if it applies, if there is no declaration, or if the folder's mount is unknown.
    """
    mount = box.mount_of(inboxes) if box.shared_locks else None
    if mount is None:
        return None
    if mount.name != box.shared_locks:
        folder = os.path.dirname(inboxes)
        return (
            f"[comm] shared_locks is refused: it names {box.shared_locks}, but {folder} is on {mount.name}",
            "mount that file system here under the same name, or remove the setting from this box's config",
        )
    reason = declaration_obstacle(mount, box.file_systems)
    if not reason:
        return None
    remount = (
        f"{remount_advice(box.file_systems, mount)}, or " if box.file_systems.of_mount(mount).local_locks(mount) else ""
    )
    return f"[comm] shared_locks is refused: {reason}", f"{remount}remove the setting"
