"""Recovery after a change of host name, which appears in self files, registry entries and config file names.

Old names are recognized by the machine ID, or because their files are on this machine's local disk.
"""

from __future__ import annotations

import os

from sotbus.comm.folder import read_file
from sotbus.comm.lock.boots import PREFIX, Boots
from sotbus.comm.registry.entry import PROCESS_FIELDS, Entry
from sotbus.comm.session.pool import pool_path
from sotbus.files import is_there
from sotbus.machine import mounts
from sotbus.machine.processes import pid_namespace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    from sotbus.comm.folder import Folder
    from sotbus.comm.registry.registry import Registry
    from sotbus.machine.box import Box

CONFIG_ENDINGS = (".setup.json", ".setup.env", ".links.json", ".peers.toml", ".supplement.toml", ".toml", ".key")
"""The suffixes of a host's config files, in the order in which they are renamed after a change of host name.

The files by which the old name is detected come last, so that an interrupted move can be repeated.
"""

COMMON_CONFIG = "config.toml"
"""The config file for hosts that have none of their own."""

HOST_SEPARATOR = "__"
"""The separator after the host name in the name of a self file, which stores a session's handle."""


def former_hosts(folder: Folder, box: Box, config_folder: str, agents: dict[str, Any]) -> list[str]:
    """Return the host names that this machine had before, judging by its files.

    Each of these is evidence for an earlier name:

    - On a local disk, a key file named after that host, or a config file named after it that contains this machine's
      ID.
    - On a local disk, a registry entry whose ``slot`` (the name of its session's handle file) begins with that host.
      The session must have run in this PID namespace, which excludes containers that mount the folder.
    - On any mount, the file ``state/box.<host>.<machine-id>``, if this machine wrote it and a clone did not (see
      :mod:`sotbus.comm.lock.boots`).

    In the home of a login pool nothing counts: its hosts have keys there, and diskless ones may share a machine ID.

    :param agents: the registry's entries.
    """
    if os.path.lexists(pool_path(config_folder)):
        return []
    own_pids = pid_namespace(os.getpid(), box.proc) or ""
    own_disk = _is_own_disk(folder.root, box)
    found, live = set(), set()
    for _, entry in Entry.items(agents):
        host, here = entry.host, entry.pidns == own_pids
        if entry.is_live() and not (here and own_disk):
            live.add(host)
        elif here and own_disk and entry.slot.startswith(host + HOST_SEPARATOR):
            found.add(host)
    if _is_own_disk(config_folder, box):
        found |= set(_hosts_in_config(config_folder, box.machine_id))
    found -= live
    if box.machine_id:
        boots, end = Boots(folder, box), f".{box.machine_id}"
        for name in _names(folder.state):
            host = name.removeprefix(PREFIX).removesuffix(end)
            if name == f"{PREFIX}{host}{end}" and boots.is_own(f"{folder.state}/{name}", host in live):
                found.add(host)
    return sorted(found - {box.declared_host, ""})


def move(folder: Folder, registry: Registry, box: Box, config_folder: str, old: str, bound_s: float) -> Iterator[str]:
    """Move this machine's files and registry entries from an old host name to the current one; yield each new path.

    If a file already exists under the new name, both files are kept. The move can be repeated after an error.

    :param bound_s: how long to wait for the registry lock, in seconds.

    *Errors*: RegistryUnreadable, before any file is moved; RegistryWriteFailed; OSError.
    """
    new = box.declared_host

    def change(document: dict[str, Any]) -> bool:
        entries = [entry for _, entry in Entry.items(document["agents"])]
        taken = {entry.slot for entry in entries}
        moved = [entry for entry in entries if entry.host == old]
        for entry in moved:
            entry.host = new
            slot = entry.slot
            if slot.startswith(old + HOST_SEPARATOR):
                entry.slot = new + slot[len(old) :]
                if entry.slot in taken:  # the session has joined again, and reads another handle's mail
                    entry.remove("slot", *PROCESS_FIELDS)
        return bool(moved)

    listed = is_there(folder.registry)
    if listed:
        registry.read()
    program, renamed = f"{old}.program.".replace("_", "%"), f"{new}.program.".replace("_", "%")
    pairs = [
        *(
            (f"{folder.selves}/{name}", after + name.removeprefix(before))
            for before, after in ((old + HOST_SEPARATOR, new + HOST_SEPARATOR), (program, renamed))
            for name in _names(folder.selves)
            if name.startswith(before)
        ),
        *((f"{config_folder}/{old}{ending}", new + ending) for ending in CONFIG_ENDINGS),
    ]
    for path, leaf in pairs:
        target = f"{os.path.dirname(path)}/{leaf}"
        if is_there(path) and not is_there(target):
            os.rename(path, target)
            yield target
    if listed:
        registry.update(change, bound_s)  # last, so that a retry still finds the old name in the registry
    stamp = f"{folder.state}/{PREFIX}{old}.{box.machine_id}"
    if is_there(stamp):
        os.unlink(stamp)


def _hosts_in_config(folder: str, machine_id: str | None) -> Iterator[str]:
    """Yield the hosts that have a key file in a config folder, or a config file that contains this machine's ID."""
    for name in _names(folder):
        if name.endswith(".key"):
            yield name.removesuffix(".key")
        elif machine_id and name != COMMON_CONFIG and next(filter(name.endswith, CONFIG_ENDINGS), "") == ".toml":
            try:
                if machine_id.encode() in read_file(f"{folder}/{name}", follow=True):
                    yield name.removesuffix(".toml")
            except OSError:
                continue


def _is_own_disk(path: str, box: Box) -> bool:
    return mounts.of_mount(box.mount_of(path)).own_disk


def _names(path: str) -> list[str]:
    """Return the sorted names in a folder, or an empty list if it cannot be listed."""
    try:
        return sorted(os.listdir(path))
    except OSError:
        return []
