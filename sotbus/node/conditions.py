"""The checks that must pass before a node starts, shared by ``sotbus serve`` and ``sotbus serve --check``.

A check creates and locks nothing. It returns a description for the user, or raises the error with which ``serve``
refuses to start. Things may change after the check, so each startup step still handles its own errors.
"""

from __future__ import annotations

import errno
import os
import sqlite3
import stat
from contextlib import closing
from typing import TYPE_CHECKING
from urllib.parse import quote

from sotbus.comm.folder import MADE_FOLDERS
from sotbus.errors import FolderError
from sotbus.files import is_there, open_regular
from sotbus.machine.runtime_folder import check_private_folder, check_socket_path, lock_path
from sotbus.node.http.settings import check_http
from sotbus.node.setup import own_lock
from sotbus.node.sockets.node_lock import check_unlocked, folder_lock_paths
from sotbus.node.sockets.unix_listener import check_listener, is_left_over
from sotbus.node.store import schema
from sotbus.node.store.database import StoreError, check_folder, check_unheld

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from sotbus.node.setup import Setup

WILL_BE_MADE = "(will be created)"


def comm_folder(setup: Setup) -> str:
    """Check that the comm folder and its subfolders belong to this user or can be created. *Errors*: FolderError."""
    folder = setup.make_client().folder
    folder.check_owner()
    hint = "choose another folder with SOT_COMM_HOME, or comm.home in the config"
    if not _is_folder(folder.root, "the comm folder", hint):
        return f"{folder.root} {WILL_BE_MADE}"
    for name in MADE_FOLDERS:
        path = f"{folder.root}/{name}"
        _is_folder(path, f"the {name} folder", hint)
    if not os.path.lexists(folder.registry) and not _may_write(folder.root):
        raise FolderError(f"cannot create the registry {folder.registry}: its folder is not writable", hint=hint)
    return folder.root


def socket(setup: Setup) -> str:
    """Check that the node's socket can be created in a private folder. *Errors*: FolderError."""
    check_socket_path(setup.socket)
    hint = "set node.socket in the config, or set XDG_RUNTIME_DIR to a folder that you own"
    for folder in dict.fromkeys((os.path.dirname(setup.socket), setup.runtime)):
        if os.path.lexists(folder):
            check_private_folder(folder)
            if not _may_write(folder):
                raise FolderError(f"the socket folder {folder} is not writable", hint=hint)
        elif not _may_write(os.path.dirname(folder)):  # the node does not create missing parents
            above = os.path.dirname(folder)
            why = "is not writable" if is_there(above) else "does not exist"
            raise FolderError(f"cannot create the socket folder {folder}: {above} {why}", hint=hint)
    is_left_over(setup.socket)
    return setup.socket


def state(setup: Setup) -> str:
    """Check that the state folder is private and writable (or can be created), and that an existing store is usable.

    *Errors*: StoreError, FolderError.
    """
    folder = os.path.dirname(setup.store)
    hint = "choose another folder with node.state in the config"
    if not _is_folder(folder, "the state folder", hint):
        return f"{folder} {WILL_BE_MADE}"
    check_folder(folder)
    if not _may_write(folder):
        raise StoreError(f"the state folder {folder} is not writable", hint=hint)
    check_store(setup.store)
    return folder


CONDITIONS: Sequence[tuple[str, Callable[[Setup], str]]] = (
    ("folder", comm_folder),
    ("socket", socket),
    ("state", state),
    ("http", lambda setup: check_http(setup.config)),
)
"""The startup checks as (name, function) pairs, in the order in which the node needs them."""


def require(setup: Setup) -> None:
    """Run all startup checks; call this in a worker thread. *Errors*: SotbusError from the first check that fails."""
    for _, condition in CONDITIONS:
        condition(setup)


def socket_unclaimed(setup: Setup) -> None:
    """Check that no other process is serving the socket or the comm folder.

    *Errors*: NodeRunsError, naming the node; FolderError for a lock file that cannot be used.
    """
    client = setup.make_client()
    root = client.folder.root
    check_unlocked(lock_path(setup.socket), f"the socket {setup.socket}")
    if os.path.isdir(root):
        own = own_lock(client.folder, client.box)
        for path in (*folder_lock_paths(setup.runtime, root), *([own] if own is not None else [])):
            check_unlocked(path, f"the comm folder {root}")
    check_listener(setup.socket)
    if agents := setup.config.node_agent_socket:
        check_socket_path(agents)
        # the node creates those two folders itself
        if (folder := os.path.dirname(agents)) not in (os.path.dirname(setup.socket), setup.runtime):
            check_private_folder(folder)
        is_left_over(agents)
        check_listener(agents)


def store_unclaimed(setup: Setup) -> None:
    """Check that no other process has the store open. *Errors*: StoreHeld, StoreError."""
    check_unheld(setup.store)


CLAIMS: Mapping[str, Callable[[Setup], None]] = {"socket": socket_unclaimed, "state": store_unclaimed}
"""Checks that no other process holds the node's locks, keyed by condition name.

Only ``--check`` needs them: a real start takes the locks, and gets the same errors that way.
"""


def _is_folder(path: str, what: str, hint: str) -> bool:
    """Return True if the folder exists, or False if it is missing but can be created.

    *Errors*: FolderError if the path is not a folder, or can be neither read nor created.
    """
    try:
        if stat.S_ISDIR(os.stat(path).st_mode):
            return True
        raise FolderError(f"{what} {path} is not a folder", hint=hint)
    except (FileNotFoundError, NotADirectoryError):
        pass
    except OSError as error:
        raise FolderError(f"cannot read {what} {path}: {error.strerror}", hint=hint) from error
    why = why_not_makeable(path)
    if why:
        raise FolderError(f"cannot create {what} {path}: {why}", hint=hint)
    return False


def why_not_makeable(path: str) -> str:
    """Return the reason why a folder and its missing parents cannot be created, or ``""`` if they can.

    That depends on the nearest parent that exists (mkdir(2): ENOTDIR, EACCES, EROFS).
    """
    if os.path.islink(path):
        return f"{path} is a broken symbolic link"
    above = os.path.dirname(path)
    while not os.path.lexists(above) and above != os.path.dirname(above):
        above = os.path.dirname(above)
    try:
        found = os.stat(above)
    except OSError as error:
        return f"{above}: {error.strerror}"
    if not stat.S_ISDIR(found.st_mode):
        return f"{above} is not a folder"
    if _may_write(above):
        return ""
    if os.statvfs(above).f_flag & os.ST_RDONLY:
        return f"{above}: {os.strerror(errno.EROFS)}"
    return f"{above} is not writable by uid {os.geteuid()}"


def _may_write(folder: str) -> bool:
    """Return whether the folder's permissions and mount allow creating files in it (access(2): W_OK and X_OK)."""
    return os.access(folder, os.W_OK | os.X_OK, effective_ids=os.access in os.supports_effective_ids)


def check_store(path: str) -> None:
    """Check an existing store's schema and integrity, without changing it.

    If there is no write-ahead log, no process has the store open. It is then opened as immutable, because SQLite would
    otherwise create the log just to read it (SQLite, WAL, Read-Only Databases).

    *Errors*: StoreError.
    """
    try:
        # Do this before SQLite opens the file: closing any descriptor drops the process's fcntl(2) locks.
        os.close(open_regular(path, os.O_RDWR))
    except FileNotFoundError:
        return
    except OSError as error:
        raise StoreError(f"cannot open the node's store {path}: {error.strerror or error}") from error
    still = "" if os.path.exists(path + "-wal") else "&immutable=1"
    with schema.sqlite_errors(path):
        database = sqlite3.connect(f"file:{quote(os.fsencode(path))}?mode=ro{still}", uri=True, timeout=1)
        with closing(database):
            schema.check(database, path, len(schema.MIGRATIONS), whole=True)
