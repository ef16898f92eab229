"""The file ``state/owners/HANDLE.json``, which names the project that a handle's inbox belongs to.

A session's registry entry ends with the session, but its inbox stays. A join writes this file under the registry lock;
see :mod:`sotbus.client.session.project_inboxes`. Other sot-comm programs ignore it.
"""

from __future__ import annotations

import json
import os
from dataclasses import KW_ONLY, dataclass
from typing import TYPE_CHECKING

from sotbus.folder.folder import make_folders, refresh_folder, replace_file

if TYPE_CHECKING:
    from sotbus.folder.folder import Folder


@dataclass
class InboxOwner:
    """A project, as the session that last took the handle saw it.

    :param root: the project's root folder.
    :param host: the host on which that path is valid.
    :param is_contained: true if it is a path inside a container.
    :param inode: the folder's inode number, or 0 if that is unknown.
    """

    root: str
    host: str
    _: KW_ONLY
    is_contained: bool
    inode: int = 0
    earlier_lines: int = 0
    """The number of the inbox's first lines that were for other projects. A prune keeps it valid."""
    taken_at: float = 0.0
    """When the name passed from another project to this one by default, in seconds since the epoch, or else 0."""


def owners_folder(folder: Folder) -> str:
    """Return the folder of the files that name the inboxes' projects."""
    return f"{folder.state}/owners"


def owner_path(folder: Folder, handle: str) -> str:
    """Return the path of the file that names an inbox's project."""
    name = os.path.basename(folder.inbox(handle)).removesuffix(".jsonl")
    return f"{owners_folder(folder)}/{name}.json"


def read_owner(folder: Folder, handle: str) -> InboxOwner | None:
    """Return the project that an inbox belongs to. Return None if its file is missing, unreadable or damaged."""
    path = owner_path(folder, handle)
    refresh_folder(os.path.dirname(path))
    try:
        stored = json.loads(folder.files.read_start(path))
        return InboxOwner(
            str(stored["root"]),
            str(stored["host"]),
            is_contained=bool(stored["is_contained"]),
            inode=int(stored["inode"]),
            earlier_lines=int(stored["earlier_lines"]),
            taken_at=float(stored["taken_at"]),
        )
    except (OSError, ValueError, TypeError, KeyError):
        return None


def write_owner(folder: Folder, handle: str, owner: InboxOwner) -> None:
    """Store the project that an inbox belongs to.

    *Durability*: the content is synced only if it hides mail, since the sessions' records can restore the rest.
    *Errors*: OSError.
    """
    path = owner_path(folder, handle)
    make_folders(os.path.dirname(path))
    replace_file(
        path, json.dumps(vars(owner)).encode(), sweeps=False, syncs=bool(owner.earlier_lines or owner.taken_at)
    )


def count_earlier_lines(folder: Folder, handle: str) -> int:
    """Return the number of an inbox's first lines that were for other projects than its present one."""
    owner = read_owner(folder, handle)
    return owner.earlier_lines if owner is not None else 0
