"""The check that a node serves the caller's comm folder.

Nodes of every release name their folder in a lock file beside their main socket, before they listen.
"""

from __future__ import annotations

import os

from sotbus.client.connection import NoDaemonError
from sotbus.machine.runtime_folder import LOCK_FILE_BYTES, lock_path
from sotbus.wire.message import parse, shown

SECOND_NODE = (
    "for a second node, also set XDG_RUNTIME_DIR, XDG_STATE_HOME and XDG_CONFIG_HOME to folders of its own, and run "
    "'sotbus serve'; in Python tests, use sotbus.testing.private_bus()"
)
"""The advice for a comm folder without a node, beside the node of another folder, which may be doing real work."""


class OtherFolderError(NoDaemonError):
    """The only daemon in reach does not serve the comm folder that the caller has named; nothing was sent."""


def describe_mismatch(socket: str, served: str, comm_home: str) -> str:
    """Say that the node at a socket serves the folder ``served``, which is ``""`` if unknown."""
    if not served:
        return shown(f"the daemon at unix:{socket} does not say that it serves the comm folder {comm_home}")
    return shown(f"the node at unix:{socket} serves the comm folder {served}, not {comm_home}")


def is_same_folder(first: str, second: str) -> bool:
    """Check whether two paths lead to one folder, also through symbolic links or bind mounts."""
    if first == second:
        return True
    try:
        return os.path.samefile(first, second)
    except OSError:
        return os.path.realpath(first) == os.path.realpath(second)


def read_served_folder(socket: str) -> str:
    """Return the comm folder of the node that has this main socket, or ``""`` if no lock file names it."""
    return _read_folder(lock_path(socket))


def is_served(comm_home: str, served: str, socket: str) -> bool:
    """Check whether ``comm_home`` is the folder that the node at a socket calls ``served``."""
    if not served:
        return False
    if is_same_folder(served, comm_home):
        return True
    if os.path.lexists(served):
        return False
    try:  # a container may have the folder at another path, and nothing at the node's
        _, by_inode = name_folder_locks(os.path.dirname(socket), comm_home)
    except OSError:
        return False
    return _read_folder(by_inode) == served


def name_folder_locks(runtime_folder: str, comm_home: str) -> list[str]:
    """Return the paths of a node's locks on a comm folder: by its real path, and by its inode. *Errors*: OSError."""
    from hashlib import sha256

    real = os.path.realpath(comm_home)
    found = os.stat(real)
    keys = (os.fsencode(real), b"%d:%d" % (found.st_dev, found.st_ino))
    return [os.path.join(runtime_folder, f"folder-{sha256(key).hexdigest()[:16]}.lock") for key in keys]


def _read_folder(lock_file: str) -> str:
    try:
        fd = os.open(lock_file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            record = parse(os.read(fd, LOCK_FILE_BYTES)) or {}
        finally:
            os.close(fd)
    except OSError:
        return ""
    served = record.get("comm_home")
    return served if isinstance(served, str) and "\0" not in served else ""
