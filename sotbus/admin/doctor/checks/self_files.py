"""Checks of the self files, which keep each session's handle between its commands (sot-comm v1, The self file)."""

from __future__ import annotations

import os
import re
import shlex

from sotbus.admin.doctor.check import Check, fault, ok, some
from sotbus.admin.doctor.place import Place
from sotbus.client.session import self_file
from sotbus.client.session.self_file import NOPANE
from sotbus.errors import FolderError
from sotbus.machine.processes import is_alive, pid_namespace
from sotbus.machine.text import counted
from sotbus.plugin.defaults import shared_files

PROCESS_FILE = re.compile(
    r"__sotbus-(?!sid-|ns-)(?:tmux-(\d+)-(\d+)-\d+|[a-z][a-z_-]*-(\d+)-(\d+))(?:-ns(\d+))?-[0-9a-f]{8}\.txt$"
)
"""Pattern for the names of self files (which store a session's handle) that belong to one process.

The name has the pid and start time of that process, or of its tmux server, and in a container its PID namespace.
"""

CONVERSATION_FILE = re.compile(r"__sotbus-.+-thread-.+-[0-9a-f]{8}\.txt$")
"""Pattern for the names of self files (which store a session's handle) that belong to an agent's conversation.

A conversation can be resumed after its process has ended.
"""


def self_files(place: Place) -> Check:
    """Check the self files, in each of which a session stores its handle.

    Each file must be readable, and must name a handle and the project's root folder. Sessions ignore a file that names
    no root folder.
    """
    names = _names(place)
    for name in names:
        path = _path(place, name)
        try:
            found = self_file.read(shared_files, path)
        except FolderError as error:
            return fault(str(error).removeprefix("FAILED: "), f"remove it, then join again: rm {shlex.quote(path)}")
        if found is None:
            handle, _ = self_file.legacy(shared_files, path)
            problem = f"no valid root= line, so the file is ignored (content: {handle or 'nothing'!r})"
            return fault(
                f"{path}: {problem}",
                f"join again in that project with the same SOT_COMM_SELF_FILE or row, or run: rm {shlex.quote(path)}",
            )
    return ok(counted(len(names), "self file"))


def self_handles(place: Place) -> Check:
    """Check that the handle of each running session on this box is in the registry."""
    agents, unlisted, ended = place.agents, [], 0
    for name in _names(place):
        if name.endswith(NOPANE) or not _is_of_this_box(place, name):
            continue
        missing = _named_by(place, name) - agents.keys()
        if not missing or CONVERSATION_FILE.search(name):
            continue
        if _has_ended(place, name):
            ended += 1
        else:
            unlisted.append((missing.pop(), name))
    if unlisted:
        texts = [f"@{handle} of {name}" for handle, name in unlisted]
        paths = shlex.join(_path(place, name) for _, name in unlisted)
        return fault(
            f"not in the registry: {some(texts)}",
            f"run 'sotbus join --name {unlisted[0][0]}' in the session; if the session has exited, run: rm {paths}",
        )
    return ok("every handle is listed" + (f"; {counted(ended, 'file')} left by exited sessions" if ended else ""))


def _named_by(place: Place, name: str) -> set[str]:
    """Return the handle stored in the session file ``self/<name>`` as a set, which is empty if there is no handle."""
    try:
        found = self_file.read(shared_files, _path(place, name))
    except FolderError:
        return set()  # the check self-files reports an unreadable file
    return {found.handle} if found else set()


def _names(place: Place) -> list[str]:
    return [name for name in place.names_in("self") if name.endswith(".txt")]


def _path(place: Place, name: str) -> str:
    return f"{place.folder.selves}/{name}"


def _is_of_this_box(place: Place, name: str) -> bool:
    """Return whether the session file ``self/<name>`` belongs to this box, judging by the host prefix of its name.

    A file that the user named in ``$SOT_COMM_SELF_FILE`` has no host prefix, and counts as this box's.
    """
    return "__" not in name or name.startswith(place.box.declared_host + "__")


def _has_ended(place: Place, name: str) -> bool:
    """Return whether the process that the session file ``self/<name>`` is named after has ended.

    Return False if the name does not identify a process of this PID namespace.
    """
    match = PROCESS_FILE.search(name)
    if match is None or match[5] not in (None, pid_namespace(os.getpid(), place.box.proc)):
        return False
    pid, start = (word for word in match.groups()[:4] if word is not None)
    return not is_alive(int(pid), start, place.box.proc)
