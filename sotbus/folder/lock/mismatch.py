"""The cause and the remedy if the lock record, ``inbox-lock-manager``, names a lock manager that this box lacks.

Deleting the record takes the folder from whoever uses it. That is advised only if this box claims the folder too, which
is when :func:`explain` returns ``""``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.folder.lock import declared
from sotbus.folder.lock.managers import choose, declaration_obstacle, is_fallback

if TYPE_CHECKING:
    from sotbus.folder.folder import Folder
    from sotbus.folder.settings import Topology
    from sotbus.machine.box import Box
    from sotbus.machine.mounts import Mount

MACHINE_ID = "/etc/machine-id"

PROBE = "run 'sotbus doctor --probe --peer' on both boxes at once, which tests their locks and says what to set"
AS_GUEST = "run 'sotbus link HOST' here with that machine's name, so that its node files this box's mail"
FROM_CONTAINER = f"mount the host's {MACHINE_ID} into it read-only, or mount the runtime folder of the host's node"
RENEWING = "see 'Renewing the lock record' in the manual's shared-folders.md"
IF_GONE = f"If that machine no longer uses the folder, {RENEWING}"


def explain(folder: Folder, box: Box, topology: Topology, own: str, recorded: str, writer: str) -> str:
    """Say why a box that is not a guest cannot use the recorded lock manager, and what to do.

    Return ``""`` if two boxes claim the folder: the record's writer, and this one by its disk or its config.

    :param own: the name of this box's lock manager.
    :param recorded: the name in the record.
    :param writer: the machine ID in the record, or ``""``.
    """
    mount = box.mount_of(folder.inboxes)
    if mount is None or not recorded:
        return ""
    names_machine = box.file_systems.of_lock(recorded).own_disk or is_fallback(recorded)
    if cause := in_container(mount, box, writer) if names_machine else lacks_declaration(folder, box, recorded):
        return cause
    if box.file_systems.of_mount(mount).own_disk or topology.own_folder or topology.names(box.declared_host):
        return ""
    cause = _used_by_another(folder, box, mount, own, recorded)
    if is_fallback(recorded) and is_fallback(own) and _is_container(mount, box):
        cause += f". If this is a container on that machine, {FROM_CONTAINER}"
    return f"{cause}. {IF_GONE}"


def _used_by_another(folder: Folder, box: Box, mount: Mount, own: str, recorded: str) -> str:
    """Say how to share a folder that is on none of this box's disks with the machine that wrote its record."""
    theirs = box.file_systems.of_lock(recorded)
    if theirs.own_disk:
        return (
            f"the folder is on that machine's own disk, whose locks do not exclude those of this box ({mount.name}); "
            f"{AS_GUEST}"
        )
    if theirs.shared_as:
        export = recorded.partition(" ")[2]
        return f"this box has the folder on {mount.name}; mount {export} here as that machine does ({theirs.shared_as})"
    if not is_fallback(recorded):
        return "mount the folder here as that machine does, and use the same plugins"
    if declared.named_in(box.file_systems, own):
        return f"that machine does not declare shared locks; {_declare_on_owner(mount.name, 'that machine')}"
    if shared_as := box.file_systems.of_lock(own).shared_as:
        return (
            f"that machine's mount has no locks between machines; mount the folder there as here ({shared_as}), and "
            f"run 'sotbus init' there; or {AS_GUEST}"
        )
    if refused := declared.refusal(folder.inboxes, box):
        return "; ".join(refused)
    if reason := declaration_obstacle(mount, box.file_systems):
        return f"{reason}; {AS_GUEST}; or {declared.remount_advice(box.file_systems, mount)}, then {PROBE}"
    return f"the locks of {mount.name} are not known to work between machines; {PROBE}; or {AS_GUEST}"


def changed_machine_id(folder: Folder, box: Box, own: str, recorded: str) -> str:
    """Say what to do if the folder is on this machine's disk, and the record names another machine's; else ``""``.

    No other machine can have this disk as its own, so the record is outdated. Guests do not append to such a folder,
    and need not be stopped.
    """
    if not (box.file_systems.of_lock(own).own_disk and box.file_systems.of_lock(recorded).own_disk):
        return ""
    host = box.declared_host
    return (
        f"the folder is on the disk of {host}, so {host} has a new machine ID, or the folder was moved there; on "
        f"{host}, delete {folder.manager_record}, then run 'sotbus init' and restart its node ('sotbus node restart')"
    )


def advise_guest(folder: Folder, box: Box, recorded: str, hub: str) -> str:
    """Say how declared locks would let a guest append to its hub's folder. Return ``""`` if they do not apply."""
    mount = box.mount_of(folder.inboxes)
    if mount is None or not is_fallback(recorded):
        return lacks_declaration(folder, box, recorded)
    if refused := declared.refusal(folder.inboxes, box):
        return "; ".join(refused)
    if box.shared_locks:
        return _declare_on_owner(mount.name, hub)
    if box.file_systems.of_mount(mount).shared_as:
        return ""  # the specification has a lock manager for this file system, which is the better remedy
    if reason := declaration_obstacle(mount, box.file_systems):
        return f"{reason}; {declared.remount_advice(box.file_systems, mount)}, then {PROBE}"
    return PROBE


def _declare_on_owner(mount_name: str, owner: str) -> str:
    """Return the steps that move a folder from its owner's own lock manager to the declared one."""
    return f"on {owner}: set {declared.setting(mount_name)}, run 'sotbus init', and restart its node and agents"


def lacks_plugin(folder: Folder, box: Box, own: str, recorded: str) -> str:
    """Say that the config lacks a default plugin, if that would lock the mount as recorded; otherwise ``""``."""
    mount = box.mount_of(folder.inboxes)
    if mount is None or not is_fallback(own) or choose(mount, box.machine_id, plugins=box.plugins).identity != recorded:
        return ""
    return (
        f"the config's 'plugins' lacks the one that locks {mount.fstype}; "
        "add 'filesystem' for a local disk, or 'nfs' for NFS, and restart the node"
    )


def lacks_declaration(folder: Folder, box: Box, recorded: str) -> str:
    """Say why this box cannot use a record that names a declared mount, and what to do; ``""`` for other records."""
    name = declared.named_in(box.file_systems, recorded)
    mount = box.mount_of(folder.inboxes) if name else None
    if mount is None or box.file_systems.of_mount(mount).own_disk:
        return ""
    if mount.name != name:
        return f"this box has the folder on {mount.name}; mount {name} here under the same name, as the other boxes do"
    if reason := declaration_obstacle(mount, box.file_systems):
        return f"{reason}; {declared.remount_advice(box.file_systems, mount)}"
    if not box.machine_id:
        return "this box has no machine ID; run 'sotbus init', which can store one in the config"
    if box.shared_locks == name:
        return "a plugin locks this mount in another way; use the same plugins on all boxes"
    return (
        "this box's config does not declare the mount's locks as shared; test them with 'sotbus doctor --probe "
        f"--peer', then set {declared.setting(name)} here, and restart this box's node and agents"
    )


def in_container(mount: Mount, box: Box, writer: str) -> str:
    """Say what to do if this is a container that needs its host's machine ID to append; otherwise return ``""``.

    A container shares its host's kernel, and so its locks on a local disk. But the specification identifies that lock
    manager by the machine ID alone.

    :param writer: the machine ID in the record, or ``""``.
    """
    needs_id = not box.machine_id or (box.file_systems.of_mount(mount).own_disk and writer != box.machine_id)
    if not (writer and needs_id and _is_container(mount, box)):
        return ""
    if not box.machine_id:
        return f"this seems to be a container, and it has no machine ID; {FROM_CONTAINER}. {IF_GONE}"
    host = box.declared_host  # a guest may be shown this
    return (
        f"either {host} has a new machine ID, or it is a container with another ID than its host's. For a container, "
        f"{FROM_CONTAINER}. Otherwise {RENEWING}"
    )


def _is_container(mount: Mount, box: Box) -> bool:
    """Guess whether ``mount`` was mounted into a container. Only the wording of an error depends on it."""
    root, machine_id = box.mount_of("/"), box.mount_of(MACHINE_ID)
    if root is None or machine_id is None:
        return False
    if machine_id.point != root.point:
        return True
    is_bound = mount.root != "/" and f"subvol={mount.root}" not in mount.super_options  # btrfs(5)
    return mount.point != root.point and (is_bound or not box.file_systems.of_mount(root).own_disk)
