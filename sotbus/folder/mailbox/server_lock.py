"""The lock that lets only one process of a box serve a mailbox.

It is a flock(2) on a file in the comm folder, so it ends with its process, and forked children do not keep it. Each
host has its own file, so that a host that has lost power blocks nobody; the registry keeps a handle to one host.

The file names its holder. That also excludes a second server where the file system has no locks, or where NFS has
dropped the lock during an outage.
"""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.errors import Conflict
from sotbus.folder.folder import SharedFiles, make_folder, remove_quietly
from sotbus.folder.lock import flock, holder, managers
from sotbus.machine.processes import arguments_of, is_alive
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from sotbus.folder.context import Context
    from sotbus.machine.box import Box

WAIT_S = 1.0
"""Seconds to wait for the lock, whose holder may be exiting or may not have written its name yet."""

UNSUPPORTED = frozenset([errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP])
"""Errors of flock(2) on a file system without locks."""

MAX_COMMAND = 200
"""Maximum number of characters of a server's command line in an error."""


def lock_path(client: Context, mailbox_name: str) -> str:
    """Return the path of a mailbox's lock file. No I/O."""
    host = holder.name_in_record(client.box.declared_host)
    return f"{client.folder.state}/sotbus-server.{host}.{mailbox_name.replace('/', '@')}"


class ServerLock:
    """The lock of one mailbox, which is held from its creation until :meth:`release`.

    :param name: the mailbox's name, for errors.

    *Errors*: Conflict if another process serves the mailbox; OSError.
    """

    def __init__(self, path: str, name: str, box: Box) -> None:
        self._path = path
        files = SharedFiles(box.file_systems)
        me = holder.own_record(box, fresh=True)
        make_folder(os.path.dirname(path))
        try:
            self._lock = _lock_file(files, path)
        except flock.LockTimeoutError:
            raise _refusal(name, _read_holder(files, path), me, box) from None
        try:
            recorded = _read_holder(files, path)
            if recorded is not None and recorded != me and _is_running(recorded, me, box):
                raise _refusal(name, recorded, me, box)
        except BaseException:
            self._lock.release()
            raise
        with suppress(OSError):  # on a full disk, the lock alone must do
            os.ftruncate(self._lock.fd, os.pwrite(self._lock.fd, f"{me}\n".encode(), 0))
            os.fsync(self._lock.fd)  # NFS would keep the name in the cache, and lose it with the lock

    def release(self) -> None:
        """Remove the lock file, and unlock it."""
        remove_quietly(self._path)
        self._lock.release()


def _lock_file(files: SharedFiles, path: str) -> flock.FileLock:
    """Lock the file at ``path``, or only open it if it cannot have locks. *Errors*: LockTimeoutError, OSError."""
    while True:
        try:
            lock = managers.acquire(files, path, exclusive=True, bound_s=WAIT_S, polling=True)
        except OSError as error:
            if error.errno not in UNSUPPORTED:
                raise
            return flock.open_file(path)
        if lock.is_at(path):
            return lock
        lock.release()  # its holder has removed the file meanwhile


def _read_holder(files: SharedFiles, path: str) -> holder.Holder | None:
    try:
        return holder.parse(holder.read_first_line(files, path))
    except OSError:
        return None


def _is_running(server: holder.Holder, me: holder.Holder, box: Box) -> bool:
    """Check whether a process certainly runs."""
    is_visible = server.is_one_process and (server.boot, server.pidns) == (me.boot, me.pidns)
    return is_visible and is_alive(int(server.pid), server.start, box.proc)


def _refusal(name: str, server: holder.Holder | None, me: holder.Holder, box: Box) -> Conflict:
    who = "another process"
    if server is not None:
        who = f"pid {server.pid} on {shown(server.name)}"
    if server is not None and _is_running(server, me, box):
        with suppress(OSError):
            command = " ".join(arguments_of(int(server.pid), box.proc))
            who += f" ({shown(command)[:MAX_COMMAND]})"
    return Conflict(
        f"{name} is already being served by {who}",
        hint='stop that program first, or give this one its own name, as in open_bus("worker")',
    )
