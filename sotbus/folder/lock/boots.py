"""Detection of cloned machines: those that share a comm folder and have the same host name and machine id.

sot-comm considers a lock holder dead if it has "the same machine and host with a different boot". A process on a
running clone matches that too, so its registry lock would be taken from it. On a shared mount, another boot therefore
counts as ended only if its last activity predates this boot. Each machine writes its boot id to the *stamp* file
``state/box.<host>.<machine-id>``, whose modification time shows the machine's last activity. If two clones are running,
the second may not write to the folder.

All times come from the file server's clock. One case goes undetected: a clone that has held the lock since before this
machine booted. If the server's clock is set back around a reboot, the earlier boot looks like a clone for a while.
"""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING

from sotbus.folder.folder import (
    SharedFiles,
    create_file,
    make_folder,
    remove_quietly,
    replace_file,
    touch_folder,
)
from sotbus.folder.lock.holder import name_in_record, open_record
from sotbus.machine import system

if TYPE_CHECKING:
    from sotbus.folder.folder import Folder
    from sotbus.machine.box import Box
    from sotbus.machine.mounts import Mount

STAMP_S = 60.0
"""How old, in seconds, this machine's stamp file may get before a registry write renews it."""

ALIVE_S = 600.0
"""How long, in seconds, another machine counts as running after it last wrote the stamp file.

A session stays live for the same time.
"""

RECENT_S = 5.0
"""How long a detected clone is cached, in seconds. Checking again means creating a file on the server."""

PREFIX = "box."

REMEDY = (
    "one machine is a clone of the other; on one of them, as root, create a new machine id (rm /etc/machine-id && "
    "systemd-machine-id-setup) and set a new host name (hostnamectl set-hostname NAME), then reboot"
)

_recent: dict[str, tuple[tuple[str, float], str, float]] = {}
"""The last result of :meth:`Boots.clone` for each stamp file.

A value holds the boot id and time that were read from the file, the result, and the monotonic time of the check.
"""


class Boots:
    """A detector of clones: other machines that use this comm folder with the same host name and machine id.

    Each machine writes its boot id to a *stamp* file, so a recent stamp with another boot id reveals a clone.
    """

    __slots__ = ("box", "folder", "path")

    def __init__(self, folder: Folder, box: Box) -> None:
        self.folder = folder
        self.box = box
        self.path = f"{folder.state}/{PREFIX}{name_in_record(box.declared_host)}.{box.machine_id or ''}"

    @classmethod
    def on(cls, mount: Mount | None, folder: Folder, box: Box) -> Boots | None:
        """Return a clone detector for a comm folder on this mount, or None if detection does not apply.

        It applies only if several machines share the mount, reads on it are never stale, and this machine has a host
        name, a machine id and a boot id.
        """
        kind = box.file_systems.of_mount(mount)
        # Without fresh reads no holder is ever proved dead.
        shared = system.SHARES_FOLDERS and kind.fresh_reads and not kind.one_machine
        return cls(folder, box) if shared and box.machine_id and box.boot_id and box.declared_host else None

    def is_over(self, path: str, now_s: float | None = None) -> bool:
        """Check whether a file was last written before this machine booted.

        The file is one that was written under this machine's host name and id. If it is that old, its writer ran in an
        earlier boot of this machine, and not on a running copy (a clone) of the machine.

        Return False if the file or a clock cannot be read.

        :param now_s: the current time in seconds since the epoch. By default it is read from the server, by creating a
            file.
        """
        try:
            touch_folder(self.folder.root)
            fd = open_record(self.folder.files, path)
            try:
                written_s = os.fstat(fd).st_mtime
            finally:
                os.close(fd)
            return written_s < self._began_s(_server_now_s(self.folder) if now_s is None else now_s)
        except OSError:
            return False

    def is_current(self, path: str) -> bool:
        """Check whether the stamp file at ``path`` was written in this boot of this machine."""
        found = _stamp_at(self.folder.files, path)
        return found is not None and found[0] == self.box.boot_id

    def clone(self) -> str:
        """Describe a running clone of this machine, or return ``""`` if there is none.

        Without a clone, the check costs one file read.
        """
        found = self.found()
        if found is None or found[0] == self.box.boot_id:
            _recent.pop(self.path, None)
            return ""
        before = _recent.get(self.path)
        if before is not None and before[0] == found and (not before[1] or time.monotonic() < before[2] + RECENT_S):
            return before[1]  # a boot that is over stays over
        try:
            words = self.describe(*found, _server_now_s(self.folder))
        except OSError:
            return ""
        _recent[self.path] = found, words, time.monotonic()
        return words

    def describe(self, boot: str, stamped_s: float, now_s: float) -> str:
        """Describe, for an error message, a running clone: another machine with this one's host name and machine id.

        The clone wrote its boot id ``boot`` to this machine's stamp file at time ``stamped_s``. Return ``""`` if that
        was before this machine booted, or more than ``ALIVE_S`` seconds ago; the writer then counts as stopped.

        :param now_s: the current time in seconds since the epoch, by the clock that gave ``stamped_s``.

        *Errors*: OSError if this machine's boot time is unknown.
        """
        age_s = now_s - stamped_s
        if stamped_s < self._began_s(now_s) or age_s > ALIVE_S:
            return ""
        return (
            f"another machine with the same host name ({self.box.declared_host}) and machine id "
            f"({self.box.machine_id}) is using this comm folder (boot {boot[:36]}, seen {max(0, int(age_s))}s ago, "
            "while this machine was running)"
        )

    def _began_s(self, now_s: float) -> float:
        """Return this machine's boot time, rounded down, as the file server's clock would show it.

        ``now_s`` is the current time by that clock.
        """
        return now_s - (time.time() - system.booted_s(self.box.proc))

    def stamp(self) -> None:
        """Write this machine's boot id to its stamp file, unless that was done in the last ``STAMP_S`` seconds.

        Call this under the registry lock, after :meth:`clone` has found no clone.

        *Errors*: OSError.
        """
        found = self.found()
        if found is not None and found[0] == self.box.boot_id and abs(time.time() - found[1]) < STAMP_S:
            return
        if not os.path.isdir(self.folder.state):
            make_folder(self.folder.state)
        replace_file(self.path, f"{self.box.boot_id}\n".encode())

    def found(self) -> tuple[str, float] | None:
        """Read the stamp file, and return the boot id in it and its modification time; None if it is unreadable.

        The time is in seconds since the epoch.
        """
        try:
            touch_folder(self.folder.state)
        except OSError:
            return None
        return _stamp_at(self.folder.files, self.path)


def _stamp_at(files: SharedFiles, path: str) -> tuple[str, float] | None:
    try:
        fd = files.open(path)
        try:
            return os.read(fd, 64).split(b"\n", 1)[0].decode("utf-8", "replace"), os.fstat(fd).st_mtime
        finally:
            os.close(fd)
    except OSError:
        return None


def clone_in(folder: Folder, box: Box, identity: str | None) -> str:
    """Describe a running clone of this machine that uses the comm folder, or return ``""`` if there is none.

    Writers call this before an append. The check is skipped if ``identity``, the name of the lock manager, is None or
    stands for a local disk.
    """
    if identity is None or box.file_systems.of_lock(identity).own_disk:
        return ""
    boots = Boots.on(box.mount_of(folder.root), folder, box)
    return boots.clone() if boots is not None else ""


def _server_now_s(folder: Folder) -> float:
    """Return the file server's current time, by writing a temp file in the comm folder. *Errors*: OSError."""
    temp = f"{folder.root}/.registry.lock.tmp.now.{os.getpid()}.{os.urandom(4).hex()}"
    fd = create_file(temp, opener=folder.files.opener)
    try:
        os.write(fd, b"\n")
        system.sync_file(fd)
        return os.fstat(fd).st_mtime
    finally:
        os.close(fd)
        remove_quietly(temp)
