"""The lock managers that a comm folder does not get, and why, for ``doctor``, ``plugins`` and the log."""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sotbus.config.loader import STORAGE_PLUGINS
from sotbus.errors import SotbusError
from sotbus.folder.lock.managers import is_fallback
from sotbus.machine import system
from sotbus.plugin.catalog import Catalog
from sotbus.plugin.default_locks import identity_of

if TYPE_CHECKING:
    from sotbus.config.loader import Config
    from sotbus.machine.box import Box
    from sotbus.machine.mounts import Mount


@dataclass(frozen=True)
class UnusedLockManager:
    """A plugin whose lock manager is not used for a comm folder.

    :param remedy: ``""`` if nothing is wrong, because a plugin earlier in the config has a lock manager.
    """

    plugin: str
    text: str
    remedy: str = ""


def find(config: Config, box: Box, inboxes: str) -> list[UnusedLockManager]:
    """Ask each plugin for a lock manager for the inbox folder, and describe those that are passed over.

    Plugins that return none for this mount are omitted. So are those that fail, which is reported when they are used.
    """
    mount = box.mount_of(inboxes)
    if mount is None:
        return []
    catalog = Catalog.of(config, os.environ, box.declared_host, lambda _: None)
    machine_id = box.machine_id or config.machine_id
    found, winner = [], ""
    for name in catalog.with_lock_module():
        try:
            plugins = catalog.load_lock_module(name)
        except SotbusError:
            continue
        is_accepted = plugins.lock_manager(mount, machine_id, box.plugins) is not None
        if is_accepted and system.SHARES_FOLDERS and not winner:
            winner = name
            continue
        if name in STORAGE_PLUGINS:  # the lock that sot-comm prescribes is in use, whichever plugin has made it
            continue
        reason, remedy = (f"{winner!r} comes first", "") if is_accepted and winner else _obstacle(mount, machine_id)
        if reason and any(plugins.offered_lock_managers(mount, machine_id)):
            text = f"the lock manager of the plugin {name!r} is not used: {reason}"
            found.append(UnusedLockManager(name, text, "" if winner else remedy))
    return found


def _obstacle(mount: Mount, machine_id: str | None) -> tuple[str, str]:
    """Return why a mount takes no third-party lock manager, and the remedy; or two empty strings if it takes one."""
    if not system.SHARES_FOLDERS:
        return "on macOS, sot-comm fixes the lock for every folder", "remove the plugin from 'plugins'"
    if not machine_id:
        return "this box has no machine ID", "run 'sotbus init'"
    if is_fallback(specified := identity_of(mount, machine_id)):
        return "", ""
    return (
        f"the comm folder is on {mount.fstype}, where sot-comm fixes the lock ({specified})",
        "to use it, keep the comm folder on another kind of file system, such as FUSE or NFS v3; otherwise list the "
        f"plugin after {' and '.join(map(repr, STORAGE_PLUGINS))} in 'plugins'",
    )
