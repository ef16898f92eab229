"""Checks of registry.json and its timestamps."""

from __future__ import annotations

import os
import shlex
import stat

from sotbus.admin.doctor.check import Check, NotChecked, fault, ok, some
from sotbus.admin.doctor.checks.access import unreadable
from sotbus.admin.doctor.place import Place
from sotbus.folder.registry import json_text
from sotbus.folder.registry.entry import Entry, age_s
from sotbus.folder.registry.handles import is_handle
from sotbus.machine.text import counted
from sotbus.plugin.defaults import shared_files
from sotbus.wire.message import shown

SKEW_S = 5
"""Tolerated clock difference. Timestamps are whole seconds, and a write can lag behind its timestamp."""

STAMPS = ("last_seen", "joined", "status_at")


def registry(place: Place) -> Check:
    """Check that the registry is a readable regular file."""
    path = place.folder.registry
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return fault(f"{path} is missing", "run 'sotbus init', then 'sotbus join' in each session")
    except OSError as error:
        return unreadable(path, error)
    if not stat.S_ISREG(mode):
        return fault(f"{path} is not a regular file", _aside(path))
    try:
        shared_files.read(path)
    except OSError as error:
        return unreadable(path, error)
    return ok(path)


def registry_empty(place: Place) -> Check:
    """Check that ``registry.json`` is not empty, because sotbus refuses to update an empty registry file."""
    if place.registry_text == b"":
        return fault(f"{place.folder.registry} is empty, so no handle can be reached", _aside(place.folder.registry))
    return ok(counted(len(place.registry_text), "byte"))


def registry_json_(place: Place) -> Check:
    """Check that the registry is a JSON document with an ``agents`` object."""
    if place.registry_text == b"":
        raise NotChecked("the registry is empty (see registry-empty)")
    try:
        json_text.parse(place.registry_text)
    except json_text.NotARegistryError as error:
        return fault(f"{place.folder.registry}: {error}", _aside(place.folder.registry))
    return ok("valid JSON with an 'agents' object")


def _aside(path: str) -> str:
    aside = f"mv {shlex.quote(path)} {shlex.quote(path + '.broken')}"
    return f"run: {aside} && sotbus init; then run 'sotbus join' in each session"


def registry_entries(place: Place) -> Check:
    """Check that every key of the registry is a valid handle and every entry is an object."""
    strange = [name for name in place.agents if not is_handle(name)]
    if strange:
        removals = " && ".join(f"sotbus leave {shlex.quote('--name=@' + shown(name))}" for name in strange)
        return fault(f"invalid handles: {some([repr(name) for name in strange])}", f"run: {removals}")
    broken = [name for name in place.agents if Entry.find(place.agents, name) is None]
    if broken:
        return fault(
            f"entries that are not JSON objects: {some(['@' + name for name in broken])}",
            f"run: {' && '.join(f'sotbus leave --name {name}' for name in broken)}; then run 'sotbus join' in "
            "those sessions",
        )
    now = place.clock()
    live = sum(entry.is_live(now) for _, entry in Entry.items(place.agents))
    return ok(f"{counted(len(place.agents), 'handle')}, {live} live")


def clock_skew(place: Place) -> Check:
    """Check the registry for timestamps that reveal a wrong clock.

    Neither the entries' timestamps nor the file's modification time should be in the future. An entry's timestamp
    should not be later than that modification time either, because it is taken before the file is written. If it is
    later, the writer's clock is ahead of the file system's.
    """
    agents, now = place.agents, place.clock()
    try:
        written = os.stat(place.folder.registry).st_mtime
    except OSError as error:
        raise NotChecked("the registry cannot be read (see registry)") from error
    found: dict[str, tuple[int, str]] = {}
    for name, entry in Entry.items(agents):
        for field in STAMPS:
            for clock, whose in ((now, "this box's clock"), (written, "the registry's modification time")):
                age = age_s(getattr(entry, field), clock)
                if age is not None and -age > SKEW_S and -age > found.get(name, (0, ""))[0]:
                    host = entry.host
                    where = f" (host {host})" if host else ""
                    found[name] = -age, f"the {field} of @{name}{where} is {-age}s ahead of {whose}"
    texts = [text for _, text in sorted(found.values(), reverse=True)]
    if written - now > SKEW_S:
        texts.insert(0, f"registry.json was written {int(written - now)}s ahead of this box's clock")
    if texts:
        return fault(some(texts), "synchronise the clocks of these hosts and this one: timedatectl set-ntp true")
    return ok(f"no timestamp is more than {SKEW_S}s ahead")
