"""Checks of the comm folder: its existence, permissions, mount and free space."""

from __future__ import annotations

import os
import shlex
import stat
from collections.abc import Callable, Iterator
from functools import partial

from sotbus.admin.doctor.check import Check, NotChecked, fault, ok, size, some
from sotbus.admin.doctor.checks.access import denied, unreadable
from sotbus.admin.doctor.place import PROBE_FILES, Place
from sotbus.errors import FolderError
from sotbus.folder.folder import MADE_FOLDERS, OTHERS, ROOT_PREFIXES, Folder
from sotbus.machine.files import is_there
from sotbus.machine.text import counted
from sotbus.plugin.defaults import file_systems
from sotbus.plugin.error_text import Flattening, one_line

SPACE_BYTES = 1 << 20
"""Minimum free space. With less, appending a large message may fail (the default text limit is 256 KiB)."""

COMMAND_PATHS = 8
"""Maximum number of paths in a suggested command. Above that, the command names their folders."""

LEFT_BEHIND = (*ROOT_PREFIXES, "registry.json.tmp")
"""Name prefixes of the files that a killed process can leave in the comm folder's root.

They are temporary files, and the markers that a process creates while it takes over a dead process's lock.
"""


def folder(place: Place) -> Check:
    """Check that the comm folder exists, belongs to this user, and is writable."""
    if place.named_folder is None:
        if place.config_problem is not None:
            return fault(place.folder_problem, "fix the config")
        return fault(place.folder_problem, "set HOME, or set SOT_COMM_HOME to the absolute path of the comm folder")
    root = place.named_folder.root
    try:
        there = is_there(root)
    except OSError as error:
        return unreadable(root, error)
    if not there:
        return fault(
            f"there is no comm folder at {root}; sotbus has not been set up on this box",
            "run 'sotbus setup', or 'sotbus init' if you use no agents",
        )
    if not os.path.isdir(root):
        return fault(f"{root} is not a folder", f"move it aside: mv {shlex.quote(root)} {shlex.quote(root + '.old')}")
    problem = _check_access(root)
    if problem is not None:
        return problem
    try:
        place.named_folder.check_owner()
    except FolderError as error:
        return fault(str(error).removeprefix("FAILED: "), error.hint)
    return ok(root)


def folder_parts(place: Place) -> Check:
    """Check that ``inbox``, ``self`` and ``read`` are folders that this user can write to."""
    for name in MADE_FOLDERS:
        path = f"{place.folder.root}/{name}"
        if not is_there(path):
            return fault(f"{path} is missing", "run 'sotbus init'")
        if not os.path.isdir(path):
            return fault(f"{path} is not a folder", f"move {shlex.quote(path)} aside, then run 'sotbus init'")
        problem = _check_access(path)
        if problem is not None:
            return problem
    return ok(", ".join(f"{name}/" for name in MADE_FOLDERS))


def _check_access(path: str) -> Check | None:
    if os.access(path, os.R_OK | os.W_OK | os.X_OK, effective_ids=os.access in os.supports_effective_ids):
        return None
    return denied(path)


def permissions(place: Place) -> Check:
    """Check that other users cannot access any file or folder that the protocol defines (sot-comm v1, Layout)."""
    root = place.folder.root
    loose = list(_exposed_paths(root))
    if not loose:
        return ok("no sotbus file is accessible to other users")
    texts = [f"{os.path.relpath(path, root)} is {mode:04o}" for path, mode in loose]
    return fault(
        f"accessible to other users: {some(texts)}", f"run: {_chmod_command(root, [path for path, _ in loose])}"
    )


def _chmod_command(root: str, paths: list[str]) -> str:
    """Return a shell command that removes other users' access to these paths."""
    if len(paths) <= COMMAND_PATHS:
        return f"chmod go-rwx {shlex.join(paths)}"
    above = [path for path in paths if os.path.dirname(path) == root or path == root]
    parts = sorted({os.path.dirname(path) for path in paths if path not in above})
    first = f"chmod go-rwx {shlex.join(above)} && " if above else ""
    return f"{first}chmod -R go-rwx {shlex.join(parts)}" if parts else first.removesuffix(" && ")


def _exposed_paths(root: str) -> Iterator[tuple[str, int]]:
    """Yield ``(path, mode)`` for each path that grants permissions to the group or to other users.

    Only the comm folder ``root`` and the files and folders that sotbus uses in it are examined.
    """
    for path in (root, *Folder._known_entries(root)):
        try:
            mode = stat.S_IMODE(os.lstat(path).st_mode)
        except FileNotFoundError:
            continue
        if mode & OTHERS:
            yield path, mode


def mount(place: Place) -> Check:
    """Check that the comm folder's mount is writable and has no option that causes stale reads."""
    found = place.mount
    what = f"{found.fstype} {found.source} on {found.point}"
    if "ro" in found.options or "ro" in found.super_options:
        return fault(f"{what} is mounted read-only", f"as root: mount -o remount,rw {shlex.quote(found.point)}")
    doubt = file_systems.stale_read_reason(found)
    if option := file_systems.stale_option(found):
        return fault(f"{what}: {doubt}", f"mount it without {option}")
    return ok(
        f"{what}; {doubt + ', so stale registry locks are not reclaimed' if doubt else 'reads are always current'}"
    )


def file_system_checks() -> dict[str, Callable[[Place], Check]]:
    """Return the checks that the file system plugins provide, by name.

    Each check is skipped unless the comm folder is on the kind of file system that its plugin supports.
    """

    def run(name: str, file_system: str, place: Place) -> Check:
        check = dict(file_systems.of_mount(place.mount).checks).get(name)
        if check is None:
            raise NotChecked(f"the folder is not on {file_system}")
        with Flattening():
            return ok(one_line(str(check(place.mount))))

    return {name: partial(run, name, kind.name) for kind in file_systems.known() for name, _ in kind.checks}


def space(place: Place) -> Check:
    """Check that the comm folder and the node's state folder have enough free bytes and inodes for a message."""
    rooms = []
    for path in filter(None, (place.folder.root, place.state_folder)):
        try:
            free = os.statvfs(path)
        except OSError as error:
            raise NotChecked(f"the free space of {path} cannot be read: {error.strerror or error}") from error
        room = free.f_bavail * free.f_frsize
        if free.f_blocks and room < SPACE_BYTES:
            return fault(f"only {size(room)} free in {path}", "free up space on that file system")
        if free.f_files and not free.f_favail:
            return fault(f"no free inodes in {path}", "delete files on that file system to free inodes")
        rooms.append(f"{size(room)} free")
    return ok("; the node's state folder: ".join(rooms))


def leftovers(place: Place) -> Check:
    """List the temporary files and lock-takeover markers left by killed processes.

    They are harmless, so this check never fails.
    """
    names = place.names_in("")
    found = [name for name in names if name.startswith(LEFT_BEHIND)]
    temps = (("self", ".tmp."), ("read", ".tmp."), ("state", ".tmp."), ("inbox", ".prune."), ("inbox", PROBE_FILES))
    for part, mark in temps:
        try:
            found += [f"{part}/{name}" for name in place.names_in(part) if mark in name]
        except NotChecked:
            continue  # the check folder-parts reports a missing subfolder
    if not found:
        return ok("no temp files or reclaim markers")
    return ok(f"{counted(len(found), 'temp file or reclaim marker', 'temp files and reclaim markers')}: {some(found)}")
