"""The lock files that keep two nodes on one machine from using the same socket or comm folder (``~/.sot-comm``).

They are flock(2) locks. They do not exclude nodes on other machines, because machines that share a home folder may each
run a node.
"""

from __future__ import annotations

import errno
import fcntl
import json
import os
import stat
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, replace

from sotbus.client.served_folder import SECOND_NODE, is_same_folder, name_folder_locks
from sotbus.errors import FolderError, SotbusError
from sotbus.folder.folder import close_quietly, make_folder, remove_quietly
from sotbus.machine.runtime_folder import check_socket_path, is_locked, lock_path, make_private_folder
from sotbus.machine.times import local_stamp
from sotbus.wire import message

PRIVATE_FILE = 0o600

NAMED_WITHIN_S = 0.5
"""Seconds to wait for a node that has just locked a lock file to write its pid and other details into it.

Until then, the file may still describe a node that was killed.
"""

NAMED_PAUSE_S = 0.02

LOCK_TRIES = 100
"""Maximum number of attempts to lock a lock file.

An attempt fails if an exiting node removes the file between the open(2) and the flock(2).
"""


@dataclass(frozen=True)
class RunningNode:
    """The details that a node writes into its lock files. ``pid`` is valid in the node's own pid namespace."""

    pid: int
    host: str
    comm_home: str
    socket: str
    since: str

    def __str__(self) -> str:
        shown = (message.shown(text) for text in (self.host, self.comm_home, self.socket, local_stamp(self.since)))
        return "pid {} on {}, comm folder {}, socket {}, since {}".format(self.pid, *shown)


class NodeRunsError(SotbusError):
    """Another node of this user on this box already serves the socket or the comm folder.

    ``node`` describes that node. It is None if the node has not yet written its details into its lock file.
    """

    code = "conflict"

    def __init__(self, text: str, node: RunningNode | None = None, *, hint: str = "") -> None:
        super().__init__(text, hint=hint)
        self.node = node


class NodeLock:
    """The locks that keep a second node from using this node's socket or comm folder (``~/.sot-comm``).

    They are held until :meth:`release` or process exit. One lock file, next to the socket, protects the socket.

    Two more protect the comm folder. They are named after its real path and its inode, so that a node that reaches it
    through a symbolic link or a bind mount finds the same lock. Both are in the runtime folder (this user's folder for
    sockets on this machine), so machines that share a comm folder can each run a node.

    If the comm folder is on a local disk, a fourth lock file is inside it. That one also excludes a node that uses a
    different runtime folder.

    The first three have the sticky bit, so that ``systemd-tmpfiles`` spares them. It spares a listening socket anyway.
    """

    def __init__(self, node: RunningNode, held: dict[str, int], own_lock: str | None = None) -> None:
        self.node = node
        self._held = held
        self._own_lock = own_lock

    @classmethod
    def take(
        cls, socket_path: str, comm_home: str, runtime_folder: str, host: str, own_lock: str | None = None
    ) -> NodeLock:
        """Take this node's locks on a socket and a comm folder, and return them. If one fails, release the others.

        The folders for the socket and the lock files are created if needed.

        :param comm_home: the comm folder (by default ``~/.sot-comm``), which must exist.
        :param runtime_folder: this user's folder for sockets on this machine.
        :param own_lock: the path of a further lock file, inside the comm folder. Pass None if other machines may mount
            that folder.

        *Errors*: :class:`NodeRunsError` naming the node that holds a lock; FolderError.
        """
        check_socket_path(socket_path)
        node = RunningNode(os.getpid(), host, os.path.realpath(comm_home), socket_path, message.stamp())
        locks = cls(node, {}, own_lock)
        try:
            locks._take(socket_path, comm_home, runtime_folder)
        except BaseException:
            locks.release()
            raise
        return locks

    @property
    def lost_name(self) -> bool:
        """Whether a lock file was removed or replaced, so that another node would not find it locked."""
        return any(not _names(path, fd) for path, fd in self._held.items())

    def renew(self, socket_path: str, runtime_folder: str) -> None:
        """Recreate and lock any lock files that were removed. The socket path and runtime folder may have changed.

        *Errors*: see :meth:`take`. The lock files that were not removed stay locked.
        """
        check_socket_path(socket_path)
        for path in [path for path, fd in self._held.items() if not _names(path, fd)]:
            close_quietly(self._held.pop(path))
        self.node = replace(self.node, socket=socket_path)
        self._take(socket_path, self.node.comm_home, runtime_folder)

    def _take(self, socket_path: str, comm_home: str, runtime_folder: str) -> None:
        for folder in (os.path.dirname(socket_path), runtime_folder):
            make_private_folder(folder)
        self._hold(lock_path(socket_path), f"the socket {socket_path}")
        paths = folder_lock_paths(runtime_folder, comm_home)
        if self._own_lock is not None:
            paths.append(self._own_lock)
            folder = os.path.dirname(self._own_lock)
            try:
                make_folder(folder)
            except OSError as error:
                raise FolderError(f"cannot create the folder {folder}: {error.strerror or error}") from error
        for path in paths:
            self._hold(path, f"the comm folder {comm_home}")

    def release(self) -> None:
        """Unlock and remove the lock files. A second call does nothing."""
        while self._held:
            path, fd = self._held.popitem()
            if _names(path, fd):
                remove_quietly(path)  # remove it before unlocking, or it could be the next node's lock file
            close_quietly(fd)

    def _hold(self, path: str, what: str) -> None:
        """Lock a file, unless it is already held, and write this node's details into it."""
        fd = self._held.get(path)
        if fd is None:
            try:
                fd = _locked(path)
                if fd is None:  # a hook or ``serve --check`` may be holding it briefly
                    time.sleep(NAMED_PAUSE_S)
                    fd = _locked(path)
            except OSError as error:
                raise FolderError(f"cannot lock {path}: {error.strerror}") from error
            if fd is None:
                raise _refusal(path, what, self.node.comm_home)
            self._held[path] = fd
            if path != self._own_lock:  # the sot-comm specification fixes the modes in the comm folder
                with suppress(OSError):
                    os.fchmod(fd, stat.S_ISVTX | PRIVATE_FILE)
        data = json.dumps(asdict(self.node)).encode()
        try:
            os.ftruncate(fd, 0)
            os.pwrite(fd, data, 0)
        except OSError as error:
            raise FolderError(f"cannot write the lock file {path}: {error.strerror}") from error


def folder_lock_paths(runtime_folder: str, comm_home: str) -> list[str]:
    """Return the paths of the two lock files that protect the comm folder ``comm_home`` (usually ``~/.sot-comm``).

    Both are in ``runtime_folder``. One is named after the comm folder's real path, the other after its inode.

    *Errors*: FolderError if the comm folder cannot be read.
    """
    try:
        return name_folder_locks(runtime_folder, comm_home)
    except OSError as error:
        raise FolderError(f"cannot read the comm folder {comm_home}: {error.strerror}") from error


def read_running(path: str) -> RunningNode | None:
    """Read the node's details from a lock file. Return None if the file is missing, invalid or not yet written."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError:
        return None
    try:
        value = json.loads(os.pread(fd, 1 << 16, 0))
        return RunningNode(int(value["pid"]), *(str(value[name]) for name in ("host", "comm_home", "socket", "since")))
    except (OSError, ValueError, TypeError, KeyError):
        return None
    finally:
        os.close(fd)


def _locked(path: str) -> int | None:
    """Open and lock a file, and return its descriptor, or None if another process holds it. *Errors*: OSError."""
    for _ in range(LOCK_TRIES):
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK, PRIVATE_FILE)
        try:
            found = os.fstat(fd)
            if not stat.S_ISREG(found.st_mode):
                raise OSError(errno.EINVAL, "not a regular file")
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if file_identity(path) == (found.st_dev, found.st_ino):
                return fd
        except BlockingIOError:
            os.close(fd)
            return None
        except FileNotFoundError:  # its last holder removed it meanwhile
            pass
        except BaseException:
            os.close(fd)
            raise
        os.close(fd)
    raise OSError(errno.EAGAIN, "the file keeps being removed")


def check_unlocked(path: str, what: str, comm_home: str) -> None:
    """Check that no process holds a lock file that a node for ``comm_home`` needs.

    *Errors*: :class:`NodeRunsError` if one does; FolderError if the check fails.
    """
    try:
        if is_locked(path):
            raise _refusal(path, what, comm_home)
    except OSError as error:
        raise FolderError(f"cannot lock {path}: {error.strerror}") from error


def _refusal(path: str, what: str, comm_home: str) -> NodeRunsError:
    """Build the error for a lock file that another node holds.

    Wait up to ``NAMED_WITHIN_S`` for that node to write its details into the file, so that the error can name it.
    """
    deadline = time.monotonic() + NAMED_WITHIN_S
    while True:
        node = read_running(path)
        if (node is not None and _runs(node.pid)) or time.monotonic() >= deadline:
            break
        time.sleep(NAMED_PAUSE_S)
    if node is None:
        return NodeRunsError(f"another node for {what} is starting or stopping; it holds {path}", hint="try again")
    hint = f"stop it first with 'kill {node.pid}'"
    if not is_same_folder(node.comm_home, comm_home):
        hint = f"that node has another comm folder; {SECOND_NODE}"
    return NodeRunsError(f"a node is already serving {what}: {node}", node, hint=hint)


def _runs(pid: int) -> bool:
    """Return whether a process with this pid exists in this pid namespace."""
    if pid <= 0:  # kill(2) would take these as a process group or as all processes
        return False
    try:
        os.kill(pid, 0)
    except PermissionError:
        return True
    except (OSError, OverflowError):
        return False
    return True


def _names(path: str, fd: int) -> bool:
    """Return whether a path still refers to the file that is open as ``fd``."""
    found = os.fstat(fd)
    try:
        return file_identity(path) == (found.st_dev, found.st_ino)
    except OSError:
        return False


def file_identity(path: str) -> tuple[int, int]:
    found = os.lstat(path)
    return found.st_dev, found.st_ino
