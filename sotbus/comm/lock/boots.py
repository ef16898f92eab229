"""The boots of machines that go by one host name and machine id, in a comm folder that several machines mount.

sot-comm proves a death by "the same machine and host with a different boot". A clone of a machine has that too, and
would take its live registry lock. So on a shared mount a boot is over only where its last sign of life is older than
this boot. Each machine keeps its boot id in ``state/box.<host>.<machine-id>``, whose time is its last sign of life, and
the second of two that are alive is refused by name.

All times are the file server's. One case is not found: a clone that has held the lock since before this machine booted.
"""

from __future__ import annotations

import errno
import os
import time

from sotbus.comm.folder import create_file, make_folder, open_regular, remove_quietly, replace_file, touch_folder
from sotbus.comm.lock.holder import name_in_record, open_record
from sotbus.files import sync_file
from sotbus.machine import mounts

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.folder import Folder
    from sotbus.machine.box import Box
    from sotbus.machine.mounts import Mount

STAMP_S = 60.0
"""How old, in seconds, this boot's stamp may get before a registry write renews it."""

ALIVE_S = 600.0
"""How long after its last stamp, in seconds, another boot counts as alive: as long as a session does."""

RECENT_S = 5.0
"""How long, in seconds, the answer about a stamp of another boot is kept: to ask again takes a file on the server."""

PREFIX = "box."

REMEDY = (
    "one machine is a clone of the other; on one of them, as root, create a new machine id (rm /etc/machine-id && "
    "systemd-machine-id-setup) and set a new host name (hostnamectl set-hostname NAME), then reboot"
)

_recent: dict[str, tuple[tuple[str, float], str, float]] = {}
"""By path the last stamp of another boot, the answer about it, and when that was, by the monotonic clock."""


class Boots:
    """This machine's boot among others of its host name and machine id, in one comm folder."""

    __slots__ = ("box", "folder", "path")

    def __init__(self, folder: Folder, box: Box) -> None:
        self.folder = folder
        self.box = box
        self.path = f"{folder.state}/{PREFIX}{name_in_record(box.declared_host)}.{box.machine_id or ''}"

    @classmethod
    def on(cls, mount: Mount | None, folder: Folder, box: Box) -> Boots | None:
        """The boots on this mount; None where no other machine can write, or where this one has no name or id."""
        kind = mounts.of_mount(mount)
        shared = kind.fresh_reads and not kind.one_machine  # without fresh reads no holder is ever proved dead
        return cls(folder, box) if shared and box.machine_id and box.boot_id and box.declared_host else None

    def is_over(self, path: str, now_s: float | None = None) -> bool:
        """Whether the boot that wrote a file, another one of this name, is over: the file is older than this boot.

        :param now_s: the time now, in seconds since the epoch; by default the server's, which takes a file there.

        False where the file or a clock cannot be read.
        """
        try:
            touch_folder(self.folder.root)
            fd = open_record(path)
            try:
                written_s = os.fstat(fd).st_mtime
            finally:
                os.close(fd)
            return written_s < self._began_s(_server_now_s(self.folder) if now_s is None else now_s)
        except OSError:
            return False

    def is_own(self, path: str, live: bool) -> bool:
        """Whether a stamp with this machine's id, of any host name, is this machine's and not a clone's.

        :param live: whether a session of the stamp's host is live; after a reboot that is another machine's.
        """
        found = _stamp_at(path)
        return found is not None and (found[0] == self.box.boot_id or (not live and self.is_over(path, time.time())))

    def clone(self) -> str:
        """Another machine that is alive under this one's name, in words, or ``""``. One read where there is none."""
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
        """The answer of :meth:`clone` for another boot's stamp. *Errors*: OSError where this boot's age is not known.

        :param now_s: the time now, in seconds since the epoch, by the clock that gave ``stamped_s``.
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
        """When this boot began, or a little before, by the clock that ``now_s`` was just read from."""
        return now_s - (time.time() - _booted_s(self.box.proc))

    def stamp(self) -> None:
        """Renew this boot's stamp after ``STAMP_S``. Only under the registry lock, when :meth:`clone` found none.

        *Errors*: OSError.
        """
        found = self.found()
        if found is not None and found[0] == self.box.boot_id and abs(time.time() - found[1]) < STAMP_S:
            return
        if not os.path.isdir(self.folder.state):
            make_folder(self.folder.state)
        replace_file(self.path, f"{self.box.boot_id}\n".encode())

    def found(self) -> tuple[str, float] | None:
        """The boot id in this name's stamp, and its time in seconds since the epoch; None where none can be read."""
        try:
            touch_folder(self.folder.state)
        except OSError:
            return None
        return _stamp_at(self.path)


def _stamp_at(path: str) -> tuple[str, float] | None:
    try:
        fd = open_regular(path)
        try:
            return os.read(fd, 64).split(b"\n", 1)[0].decode("utf-8", "replace"), os.fstat(fd).st_mtime
        finally:
            os.close(fd)
    except OSError:
        return None


def clone_in(folder: Folder, box: Box, identity: str | None) -> str:
    """:meth:`Boots.clone` before an append under a lock manager with this identity."""
    if identity is None or mounts.of_lock(identity).own_disk:
        return ""
    boots = Boots.on(box.mount_of(folder.root), folder, box)
    return boots.clone() if boots is not None else ""


def _booted_s(proc: str) -> float:
    """When the kernel booted by this machine's clock, in whole seconds (proc_stat(5)). *Errors*: OSError."""
    with open(f"{proc}/stat", "rb") as file:
        for line in file:
            name, _, value = line.strip().partition(b" ")
            if name == b"btime" and value.isdigit():
                return float(value)
    raise OSError(errno.ENODATA, f"{proc}/stat has no btime field")


def _server_now_s(folder: Folder) -> float:
    """The present time by the clock that stamps the folder's files. *Errors*: OSError."""
    temp = f"{folder.root}/.registry.lock.tmp.now.{os.getpid()}.{os.urandom(4).hex()}"
    fd = create_file(temp, opener=mounts.open_file)
    try:
        os.write(fd, b"\n")
        sync_file(fd)
        return os.fstat(fd).st_mtime
    finally:
        os.close(fd)
        remove_quietly(temp)
