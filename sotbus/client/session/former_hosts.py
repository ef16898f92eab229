"""Recovery after a change of host name, which appears in self files, registry entries and config file names.

Old names are recognized by the machine ID, or because their files are on a local disk that no other machine uses.
"""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.client.session import node_presence
from sotbus.client.session.self_file import row_leaf
from sotbus.config.loader import pool_path
from sotbus.config.pool import members
from sotbus.folder.folder import SharedFiles
from sotbus.folder.lock import manager_record
from sotbus.folder.lock.boots import PREFIX, Boots
from sotbus.folder.lock.holder import name_in_record
from sotbus.folder.registry.entry import LIVE_S, PROCESS_FIELDS, Entry, age_s
from sotbus.folder.settings import COMMON_LEAF
from sotbus.machine import system
from sotbus.machine.files import is_there
from sotbus.machine.processes import pid_namespace
from sotbus.machine.runtime_folder import NODE_LOCK
from sotbus.machine.text import decode_text, duration
from sotbus.wire.kinds import Role

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.folder.folder import Folder
    from sotbus.folder.registry.registry import Registry
    from sotbus.machine.box import Box

PEERS_ENDING = ".peers.toml"

CONFIG_ENDINGS = (".setup.json", ".setup.env", ".links.json", PEERS_ENDING, ".supplement.toml", ".toml", ".key")
"""The suffixes of a host's config files, in the order in which they are renamed after a change of host name.

The files by which the old name is detected come last, so that an interrupted move can be repeated.
"""


HOST_SEPARATOR = "__"
"""The separator after the host name in the name of a self file, which stores a session's handle."""


class Doubt(NamedTuple):
    """The reason why a host name that has files here does not count as a former name, and what to do.

    With ``passes``, the name will count within ten minutes unless another machine is using it.
    """

    text: str
    hint: str = ""
    passes: bool = False


def former_hosts(folder: Folder, box: Box, config_folder: str, agents: dict[str, Any]) -> list[str]:
    """Return the host names that this machine had before; see :func:`other_names`."""
    return [host for host, doubt in other_names(folder, box, config_folder, agents).items() if doubt is None]


def other_names(folder: Folder, box: Box, config_folder: str, agents: dict[str, Any]) -> dict[str, Doubt | None]:
    """Return each host name that may have been this machine's, in order, with None if it was.

    These files show that it was:

    - ``state/box.<host>.<machine-id>``, on any mount, if this machine wrote it and a clone did not (see
      :mod:`sotbus.folder.lock.boots`).
    - On a local disk, a config file named after that host that contains this machine's ID.
    - On a local disk, a key file named after that host, or a registry entry whose ``slot`` (the name of its session's
      handle file) begins with it. On a file server those are also its clients', so see :func:`_is_own_name`.

    In the home of a login pool nothing counts: its hosts have keys there, and diskless ones may share a machine ID.

    :param agents: the registry's entries.
    """
    if os.path.lexists(pool_path(config_folder)):
        hint = "a renamed host enrols again by itself, if the pool's pattern matches its new name"
        return {host: Doubt(f"{host} is a host of this home's login pool", hint) for host in members(config_folder)}
    own_pids = pid_namespace(os.getpid(), box.proc) or ""
    own_disk = _is_own_disk(folder.root, box)
    joined: set[str] = set()
    seen_ago_s: dict[str, int] = {}
    for _, entry in Entry.items(agents):
        # Containers have other PID namespaces. Other machines do not: the first one has the same number everywhere.
        if own_disk and entry.pidns == own_pids:
            joined |= {entry.host} if entry.slot.startswith(entry.host + HOST_SEPARATOR) else set()
        elif entry.is_live():
            seen_ago_s[entry.host] = min(age_s(entry.last_seen) or 0, seen_ago_s.get(entry.host, LIVE_S))
    keyed, with_id = (
        _hosts_in_config(folder.files, config_folder, box) if _is_own_disk(config_folder, box) else (set(), set())
    )
    stamps = {host: path for host, machine, path in _stamps(folder) if machine == box.machine_id}
    found: dict[str, Doubt | None] = {}
    for host in sorted({*joined, *keyed, *with_id, *stamps} - {box.declared_host, ""}):
        boots, stamp = Boots(folder, box), stamps.get(host, "")
        if stamp and boots.is_current(stamp):
            found[host] = None
        elif _are_linked(folder.files, config_folder, host, box.declared_host):
            found[host] = _another_box(f"the peers files in {config_folder} have it and this box as two boxes", host)
        elif stamp and not boots.is_over(stamp, time.time()):
            found[host] = _another_box("it has this machine's ID, and has used the comm folder since this boot", host)
        elif host in seen_ago_s:
            found[host] = _recently_seen(host, seen_ago_s[host], box, is_likely=bool(stamp))
        elif stamp or host in with_id or _is_own_name(folder, box, config_folder, host, host in joined, keyed):
            found[host] = None
        else:
            found[host] = _another_box("its files are on this disk, but nothing shows that it ran here", host)
    return found


def _another_box(reason: str, host: str) -> Doubt:
    return Doubt(
        f"{host} seems to be another box that shares this home: {reason}",
        f"to use sotbus on both, link them. If it was this machine, rename the {host}.* config files by hand",
    )


def _recently_seen(host: str, ago_s: int, box: Box, *, is_likely: bool) -> Doubt:
    """Explain that a host has live sessions. Those from before this boot may be this machine's, or an idle clone's."""
    try:
        before_boot = time.time() - ago_s < system.booted_s(box.proc) + 1  # last_seen is in whole seconds
    except OSError:
        before_boot = False
    if not before_boot:
        return _another_box(f"a session there was active {duration(max(0, ago_s))} ago, after this boot", host)
    return Doubt(
        f"a session on {host} was active {duration(ago_s)} ago, before this machine booted; until that is ten minutes "
        f"ago, {host} may be another machine that is still running",
        f"if this machine was named {host}, run 'sotbus init --rename {host}' in {duration(LIVE_S - ago_s + 1)}, "
        "before 'sotbus setup'",
        passes=is_likely,
    )


def _is_own_name(folder: Folder, box: Box, config_folder: str, host: str, has_joined: bool, keyed: set[str]) -> bool:
    """Judge a host that has a key or a session on this machine's disk, which may be exported to other machines.

    A node leaves a lock file in the comm folder only if that is on its own disk. Without one, the name counts only if
    nothing shows that the disk is shared.

    :param keyed: the hosts that have a key file.
    """
    state = _names(folder.state)
    if any(name.rsplit(".", 2)[0] == NODE_LOCK + name_in_record(host) for name in state):
        return True
    if _is_own_disk(folder.root, box):
        try:
            record = manager_record.read(folder)
        except OSError:
            return False
        is_local = record is not None and box.file_systems.of_lock(record.manager).own_disk
        if (record is not None and record.writer != box.machine_id and not is_local) or not (is_local or has_joined):
            return False
        if node_presence.has_run(folder, host) or any(machine != box.machine_id for _, machine, _ in _stamps(folder)):
            return False
    if any(
        role == Role.GUEST for peers in _peers_files(folder.files, config_folder).values() for role in peers.values()
    ):
        return False
    return has_joined or (keyed == {host} and not os.path.lexists(f"{config_folder}/{box.declared_host}.toml"))


def _stamps(folder: Folder) -> Iterator[tuple[str, str, str]]:
    """Yield the host, the machine ID and the path of each stamp file. Only a network mount's clients write one."""
    for name in _names(folder.state):
        if name.startswith(PREFIX) and ".tmp." not in name:
            host, _, machine = name.removeprefix(PREFIX).rpartition(".")
            yield host, machine, f"{folder.state}/{name}"


def _are_linked(files: SharedFiles, config_folder: str, *hosts: str) -> bool:
    """Return whether one peers file involves all these hosts, as its owner or as peers."""
    return any(
        all(host == owner or any(name.lower().endswith(f".{host.lower()}") for name in peers) for host in hosts)
        for owner, peers in _peers_files(files, config_folder).items()
    )


def _peers_files(files: SharedFiles, config_folder: str) -> dict[str, dict[str, object]]:
    """Return the role of each peer by name, for each host that has a readable peers file."""
    import tomllib

    found = {}
    for name in _names(config_folder):
        if name.endswith(PEERS_ENDING):
            try:
                peers = tomllib.loads(decode_text(files.read(f"{config_folder}/{name}", follow=True)))["peers"]
                found[name.removesuffix(PEERS_ENDING)] = {node: entry.get("role") for node, entry in peers.items()}
            except (OSError, ValueError, KeyError, AttributeError):
                continue
    return found


def move(folder: Folder, registry: Registry, box: Box, config_folder: str, old: str, bound_s: float) -> Iterator[str]:
    """Move this machine's files and registry entries from an old host name to the current one; yield each new path.

    If a file already exists under the new name, both files are kept. The move can be repeated after an error.
    A live row that another sot-comm program joined is not moved, because its daemon still uses the old name.

    :param bound_s: how long to wait for the registry lock, in seconds.

    *Errors*: RegistryUnreadable, before any file is moved; RegistryWriteFailed; OSError.
    """
    new = box.declared_host

    def stays(entry: Entry) -> bool:
        return entry.is_foreign_row and not entry.has_slot and entry.is_live()

    def change(document: dict[str, Any]) -> bool:
        entries = [entry for _, entry in Entry.items(document["agents"])]
        taken = {entry.slot for entry in entries}
        moved = [entry for entry in entries if entry.host == old and not stays(entry)]
        for entry in moved:
            entry.host = new
            slot = entry.slot
            if slot.startswith(old + HOST_SEPARATOR):
                entry.slot = new + slot[len(old) :]
                if entry.slot in taken:  # the session has joined again, and reads another handle's mail
                    entry.remove("slot", *PROCESS_FIELDS)
        return bool(moved)

    listed = is_there(folder.registry)
    rows = [entry.workspace_id for _, entry in Entry.items(registry.agents() if listed else {}) if stays(entry)]
    kept = {f"{old}{HOST_SEPARATOR}{row_leaf(row)}.txt" for row in rows}
    program, renamed = f"{old}.program.".replace("_", "%"), f"{new}.program.".replace("_", "%")
    pairs = [
        *(
            (f"{folder.selves}/{name}", after + name.removeprefix(before))
            for before, after in ((old + HOST_SEPARATOR, new + HOST_SEPARATOR), (program, renamed))
            for name in _names(folder.selves)
            if name.startswith(before) and name not in kept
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


def _hosts_in_config(files: SharedFiles, folder: str, box: Box) -> tuple[set[str], set[str]]:
    """Return the hosts that have a key file in a config folder, and those whose config contains this machine's ID."""
    keyed, with_id = set(), set()
    for name in _names(folder):
        if name.endswith(".key"):
            keyed.add(name.removesuffix(".key"))
        elif box.machine_id and name != COMMON_LEAF and next(filter(name.endswith, CONFIG_ENDINGS), "") == ".toml":
            try:
                if box.machine_id in decode_text(files.read(f"{folder}/{name}", follow=True)):
                    with_id.add(name.removesuffix(".toml"))
            except (OSError, UnicodeDecodeError):
                continue
    return keyed, with_id


def _is_own_disk(path: str, box: Box) -> bool:
    return box.file_system_of(path).own_disk


def _names(path: str) -> list[str]:
    """Return the sorted names in a folder, or an empty list if it cannot be listed."""
    try:
        return sorted(os.listdir(path))
    except OSError:
        return []
