"""The folder of the node's store, its permissions, and the lock of the one process that has the store open."""

from __future__ import annotations

import fcntl
import os
import stat
import time
from typing import TYPE_CHECKING

from sotbus.comm.folder import OTHERS, PRIVATE_FILE, PRIVATE_FOLDER, sync_folder
from sotbus.comm.mailbox.state_folder import state_path
from sotbus.errors import ConfigError, SotbusError
from sotbus.files import open_regular
from sotbus.machine import mounts
from sotbus.machine.mounts import mount_of
from sotbus.machine.processes import start_ticks

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.machine.mounts import Mount

SECOND_TRY_S = 0.02
"""Seconds between two attempts to lock the store. A check holds the lock for only microseconds."""

BRIEF, BRIEF_WAIT_S = ", for a prune", 30.0
"""The lock file suffix that marks a short-lived holder, and how many seconds to wait for such a holder."""


class StoreError(SotbusError):
    """The store cannot be opened, read or written. The message names the file and the remedy."""

    code = "internal"


class StoreHeld(StoreError):
    """Another process has the store open. The message names that process."""


def state_folder(environ: Mapping[str, str], configured: str | None, mountinfo: str | None) -> str:
    """Return the node's state folder: the configured one, or else ``$XDG_STATE_HOME/sotbus`` if it is on a local disk.

    :param configured: ``node.state`` of the config, which may be on any mount.
    :param mountinfo: the text of proc_pid_mountinfo(5), or None if it is unreadable, which accepts any folder.

    *Errors*: :class:`ConfigError` that names ``node.state``.
    """
    path = state_path(environ, configured)
    if configured:
        return path
    if not os.path.isabs(path):
        raise ConfigError(
            "no home folder for the node's state; set node.state in the config to a folder on a local disk"
        )
    mount = network_mount(path, mountinfo)
    if mount is not None:
        raise ConfigError(
            f"the state folder {path} is on a network mount ({mount.fstype} {mount.source} on {mount.point}); set "
            "node.state in the config to a folder on a local disk. Do not use a temporary folder: it holds unread "
            "mail"
        )
    return path


def network_mount(path: str, mountinfo: str | None) -> Mount | None:
    """Return the network mount that a path is on (or would be on, once created), or None for a local mount.

    SQLite's write-ahead log works within one machine only, and a box with the same home must not use this store.
    """
    mount = mount_of(os.path.realpath(path), mountinfo) if mountinfo is not None else None
    return mount if mounts.of_mount(mount).network else None


def make_folder(path: str) -> None:
    """Create the state folder with mode 0700. *Errors*: StoreError, also if it exists and others can access it."""
    try:
        if not os.path.isdir(path):
            os.makedirs(path, PRIVATE_FOLDER, exist_ok=True)
            sync_folder(os.path.dirname(path))
    except OSError as error:
        raise StoreError(f"cannot create or use the state folder {path}: {error.strerror or error}") from error
    check_folder(path)


def check_folder(path: str) -> None:
    """Check that the state folder belongs to this user and is private. *Errors*: StoreError."""
    try:
        found = os.stat(path)
    except OSError as error:
        raise StoreError(f"cannot create or use the state folder {path}: {error.strerror or error}") from error
    mode = stat.S_IMODE(found.st_mode)
    if found.st_uid != os.geteuid():
        raise StoreError(
            f"the state folder {path} belongs to uid {found.st_uid}, not to this user (uid {os.geteuid()})",
            hint="set node.state in the config to a folder that you own",
        )
    if mode & OTHERS:
        raise StoreError(
            f"the state folder {path} is accessible to other users (mode {mode:04o}); run 'chmod 700 {path}'"
        )


def make_private(path: str) -> bool:
    """Create the database file with mode 0600, or make an existing one private. Return whether it was created.

    Call it before SQLite opens the file: closing another descriptor would drop SQLite's locks (fcntl(2)).

    *Errors*: OSError.
    """
    made = not os.path.lexists(path)
    fd = open_regular(path, os.O_RDWR | os.O_CREAT)
    try:
        if os.fstat(fd).st_mode & OTHERS:
            os.fchmod(fd, PRIVATE_FILE)
    finally:
        os.close(fd)
    if made:
        sync_folder(os.path.dirname(path))
    return made


def lock_store(path: str, is_brief: bool = False) -> int:
    """Lock the store, write this process's pid into the lock file, and return the lock's descriptor.

    *Errors*: StoreHeld, StoreError.
    """
    lock = path + ".lock"
    try:
        fd = open_regular(lock, os.O_RDWR | os.O_CREAT)
    except OSError as error:
        raise StoreError(f"cannot open the store's lock file {lock}: {error.strerror or error}") from error
    try:
        _try_lock(fd, fcntl.LOCK_EX)
        pid, note = os.getpid(), BRIEF if is_brief else ""
        os.ftruncate(fd, 0)
        os.pwrite(fd, f"pid {pid}, start {start_ticks(pid)}, on {os.uname().nodename}{note}\n".encode(), 0)
    except BlockingIOError as error:
        holder = _holder(fd)
        os.close(fd)
        raise StoreHeld(f"the node's store {path} is in use by another process: {holder}") from error
    except OSError as error:
        os.close(fd)
        raise StoreError(f"cannot lock the store's lock file {lock}: {error.strerror or error}") from error
    return fd


def _try_lock(fd: int, kind: int) -> None:
    """Take the lock, retrying once in case a check holds it, and for longer if a prune does. *Errors*: OSError."""
    deadline, is_last = time.monotonic() + BRIEF_WAIT_S, False
    while True:
        try:
            fcntl.flock(fd, kind | fcntl.LOCK_NB)
            return
        except BlockingIOError:
            is_brief = _holder(fd).endswith(BRIEF) and time.monotonic() < deadline
            if is_last and not is_brief:
                raise
            is_last = not is_brief
        time.sleep(SECOND_TRY_S)


class RemovalGuard:
    """A guard against removal of the store's files: data written to a removed file is lost when the process ends.

    :param path: the database, which must be open in WAL mode so that its log file exists.

    *Errors*: StoreError.
    """

    def __init__(self, path: str) -> None:
        self._files = {name: _identity(name) for name in (path, f"{path}-wal", f"{path}.lock")}

    def check(self) -> None:
        """Raise StoreError if one of the files was removed or replaced."""
        for name, identity in self._files.items():
            if _identity(name) != identity:
                raise StoreError(
                    f"{name} was removed or replaced while the node was running, so the store cannot be written",
                    hint="restart the node; it will forget the message IDs of the last 24 h",
                )


def _identity(path: str) -> tuple[int, int] | None:
    """Return a file's device and inode, or None if it does not exist. *Errors*: StoreError."""
    try:
        found = os.lstat(path)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StoreError(f"cannot read {path}: {error.strerror or error}") from error
    return found.st_dev, found.st_ino


def check_unheld(path: str) -> None:
    """Check that no other process has the store open, without creating any file. *Errors*: StoreHeld, StoreError."""
    lock = path + ".lock"
    try:
        fd = open_regular(lock, os.O_RDWR)
    except (FileNotFoundError, NotADirectoryError):
        return
    except OSError as error:
        raise StoreError(f"cannot open the store's lock file {lock}: {error.strerror or error}") from error
    try:
        _try_lock(fd, fcntl.LOCK_SH)
    except BlockingIOError:
        raise StoreHeld(f"the node's store {path} is in use by another process: {_holder(fd)}") from None
    finally:
        os.close(fd)


def _holder(fd: int) -> str:
    """Return the description of the holder from a lock file."""
    return os.pread(fd, 200, 0).decode("utf-8", "replace").strip() or "pid not recorded yet"
