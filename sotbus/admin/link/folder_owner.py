"""The owner of a comm folder that several boxes share, and whether a spoke may become it (``[topology] folder``).

A folder needs one owner, whose node answers for its handles. Boxes that share a home must not all claim it.
"""

from __future__ import annotations

import glob
import os
from contextlib import suppress
from typing import NamedTuple

from sotbus.client.session.autostart import hosts_set_up
from sotbus.config import documents, loader
from sotbus.config.migrations import SUPPLEMENT_ENDING
from sotbus.errors import ConfigError
from sotbus.folder.folder import Folder
from sotbus.folder.lock import gate, manager_record
from sotbus.folder.lock.holder import name_in_record
from sotbus.folder.lock.manager_record import ManagerRecord
from sotbus.folder.lock.mismatch import IF_GONE, RENEWING
from sotbus.folder.settings import COMMON_LEAF
from sotbus.machine.box import Box
from sotbus.plugin.default_locks import identity_of
from sotbus.plugin.defaults import file_systems


class FolderAccess(NamedTuple):
    """A box's standing in its comm folder, which need not exist yet.

    :param lock: the box's lock manager there.
    :param can_file: whether the lock record allows that one, or will once the box has written it.
    :param on_own_disk: whether the folder is on a disk of the box.
    :param owner: if the box cannot file, the other host of this home that has set the folder up; ``""`` if unknown.
    """

    lock: str
    record: ManagerRecord | None
    can_file: bool
    on_own_disk: bool
    owner: str

    @classmethod
    def of(cls, folder: Folder, box: Box) -> FolderAccess:
        """*Errors*: OSError."""
        mount, record = box.mount_of(folder.root), manager_record.read(folder)
        lock = gate.own_identity(folder, box) or identity_of(mount, box.machine_id)
        on_own_disk = file_systems.of_lock(lock).own_disk or file_systems.of_mount(mount).own_disk
        if record is None or manager_record.allows(record, lock) or gate.may_replace(folder, box, record):
            return cls(lock, record, True, on_own_disk, "")
        own = loader.host_file(os.environ, box.declared_host)
        owner = find_owner(os.path.dirname(own), own) or _find_writer(folder, record, box.declared_host)
        return cls(lock, record, False, on_own_disk, owner)


def _find_writer(folder: Folder, record: ManagerRecord, own_host: str) -> str:
    """Return the other host of this home whose machine ID the lock record has, or ``""``.

    A host's ID is in the config that ``sotbus init`` wrote for it, and in the names of its lock or stamp files.
    """
    names = " ".join(glob.glob("*", root_dir=folder.state))
    for host in hosts_set_up(loader.config_folder(os.environ)) if record.writer else ():
        with suppress(OSError, ValueError):
            in_config = record.writer in documents.read(loader.host_file(os.environ, host))
            if host != own_host and (in_config or f".{name_in_record(host)}.{record.writer}" in names):
                return host
    return ""


def late_server(host: str, owner: str) -> ConfigError:
    """Return the error for a file server whose comm folder one of its clients, ``owner``, uses without it."""
    return ConfigError(
        f"{host} could not send by handle: the comm folder is on its own disk, whose locks do not exclude those of "
        f"{owner}, which uses the folder; nothing was changed",
        hint=f"give {host} a comm folder of its own, or make it the hub: see 'Adding the file server' in the "
        "manual's lab.md",
    )


def other_locks(host: str, owner: str, *, has_hub: bool) -> ConfigError:
    """Return the error for a box that cannot append to its comm folder, and whose hub could not either.

    :param owner: the host that has set the folder up, or ``""`` if it is unknown.
    :param has_hub: whether the hub is one already.
    """
    if not owner:
        hint = f"make that machine the hub. If it is gone, or was {host} before a reinstallation, {RENEWING}"
    elif has_hub:
        hint = f"make {owner} the hub: see 'Moving the hub' in the manual's lab.md. {IF_GONE}"
    else:
        hint = f"link each of the two boxes with {owner} instead: sotbus link {owner}. {IF_GONE}"
    return ConfigError(
        f"{host} could not send by handle: {owner or 'another machine'} has set up its comm folder with other locks, "
        f"and {'is not' if has_hub else 'would not be'} the hub; nothing was changed",
        hint=hint,
    )


def obstacle(box: Box, config: str, config_folder: str, record: ManagerRecord | None, can_file: bool) -> str:
    """Return why this box must not claim its comm folder, or ``""`` if it may.

    :param config: the file that would get the setting.
    :param config_folder: the folder in which the boxes that share this home have their config files.
    :param record: the comm folder's lock record, which names the machine that set the folder up.
    :param can_file: whether this box locks the inboxes as the record says.
    """
    own = os.path.join(config_folder, f"{box.declared_host}.toml")
    if config != own and box.file_system_of(config).network:
        return f"other boxes may read {config}"
    if owner := find_owner(config_folder, own, config):
        return f"{owner} owns it"
    # If that machine's config is here, it has made no claim.
    if record and record.writer != box.machine_id and not (can_file and _other_configs(config_folder, own, config)):
        return "another machine set it up"
    return ""


def find_owner(config_folder: str, *own: str) -> str:
    """Return the other host whose config claims the comm folder, or ``""``. ``own`` are this box's config files."""
    for path in _other_configs(config_folder, *own):
        host = os.path.basename(path).removesuffix(".toml")
        with suppress(ConfigError):
            settings = loader.load(path, host)
            if settings.own_folder or (settings.hub or "").lower() == host.lower():
                return host
    return ""


def _other_configs(config_folder: str, *own: str) -> list[str]:
    return [
        path
        for path in sorted(glob.glob(os.path.join(glob.escape(config_folder), "*.toml")))
        if path not in own and os.path.basename(path) != COMMON_LEAF
        if not path.endswith((".peers.toml", SUPPLEMENT_ENDING))
    ]
