"""Lookup of the mount that holds a path (proc_pid_mountinfo(5)), and of the capabilities of its file system.

The core knows no file system by name: plugins describe each kind with a :class:`FileSystem`, and
:mod:`sotbus.machine.file_systems` keeps those descriptions.
"""

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from sotbus.machine import system


@dataclass(eq=False)
class Mount:
    """A mounted file system, as described by one line of /proc/self/mountinfo.

    ``options`` are the options of this mount, and ``super_options`` those of the underlying file system. ``root`` is
    the folder of the file system that appears at ``point``; it is not ``/`` for a bind mount of a subfolder.
    """

    point: str
    fstype: str
    source: str
    options: tuple[str, ...]
    super_options: tuple[str, ...]
    root: str = "/"

    @property
    def name(self) -> str:
        """The type and the source, which identify a shared file system on all machines that mount it alike."""
        return f"{self.fstype} {self.source}"

    def first_option(self, wanted: Sequence[str]) -> str | None:
        """Return the first of the ``wanted`` options that this mount or its file system has, or None."""
        return next((option for option in wanted if option in self.options or option in self.super_options), None)


def unescape(field: str) -> str:
    """Decode the ``\\ooo`` escapes of a mountinfo field. An escape has exactly three octal digits."""
    if "\\" not in field:
        return field
    head, *parts = field.split("\\")
    out = [head]
    for part in parts:
        digits = part[:3]
        if len(digits) == 3 and all(c in "01234567" for c in digits) and int(digits, 8) < 256:
            out.append(chr(int(digits, 8)) + part[3:])
        else:
            out.append("\\" + part)
    return "".join(out)


def parse_line(line: str) -> Mount | None:
    """Parse one line of mountinfo. Return None if it is malformed."""
    left, dash, right = line.partition(" - ")
    fields, tail = left.split(" "), right.split(" ")
    if not dash or len(fields) < 6 or len(tail) < 3:
        return None
    return Mount(
        unescape(fields[4]),
        unescape(tail[0]),
        unescape(tail[1]),
        tuple(fields[5].split(",")),
        tuple(tail[2].strip().split(",")),
        unescape(fields[3]),
    )


def find_mount(path: str, mountinfo: str) -> Mount | None:
    """Return the mount that contains the canonical ``path``: the deepest one, and among equals the last listed."""
    global _last_found
    arguments, mount = _last_found
    if arguments != (path, mountinfo):  # each read of an inbox asks, and a host may have hundreds of mounts
        mount = _search_mounts(path, mountinfo)
        _last_found = (path, mountinfo), mount
    return mount


def _search_mounts(path: str, mountinfo: str) -> Mount | None:
    best: Mount | None = None
    depth = -1
    fold = str.casefold if system.IGNORES_CASE else str  # macOS finds /Volumes/lab as /volumes/Lab too
    inside = fold(f"{path}/")
    for line in mountinfo.split("\n"):
        fields = line.split(" ", 5)
        prefix = unescape(fields[4]).rstrip("/") if len(fields) > 5 else ""
        components = prefix.count("/")
        if components >= depth and inside.startswith(fold(f"{prefix}/")) and (mount := parse_line(line)):
            best, depth = mount, components
    return best


class FileSystem:
    """The description of one kind of file system. Plugins subclass it; the defaults suit an unknown file system."""

    name = "this file system"

    types: frozenset[str] = frozenset()
    """The values of ``Mount.fstype`` that identify this file system."""

    lock_name = ""
    """The name of the locking mechanism for this file system, such as ``nfs4``, or ``""`` if it has none.

    It is the first word of the identity string of the file system's lock manager.
    """

    one_machine = False
    """Whether only this machine and its containers write to the file system."""

    own_disk = False
    """Whether the file system is on a local disk.

    This machine then owns the comm folder (it is the hub), and may prune inboxes.
    """

    network = False
    """Whether it is served by or shared with other machines. If so, it cannot hold a node's database."""

    volatile = False
    """Whether its files are lost on reboot."""

    fresh_reads = False
    """Whether a reader gets current data, not a cached copy, by opening a folder and then a file in it.

    A mount that has one of ``stale_options`` loses this guarantee.
    """

    stale_options: tuple[str, ...] = ()

    polling = False
    """Whether its locks must be taken by retrying, instead of by blocking in the kernel."""

    leased = False
    """Whether its server revokes the locks of a disconnected client without the client noticing."""

    local_lock_options: tuple[str, ...] = ()
    """The mount options that disable locks or keep them on one machine. They refuse ``[comm] shared_locks``."""

    needs_fcntl = False
    """Whether fcntl(2) locks reach the other machines although flock(2) locks do not."""

    watch_interval_s = 0.2
    """How often a watcher checks an inbox if it cannot rely on inotify, in seconds."""

    temp_prefixes: tuple[str, ...] = ()
    """The name prefixes of temporary files that the file system itself creates."""

    checks: Sequence[tuple[str, Callable[[Mount], str]]] = ()
    """Named checks for ``sotbus doctor``. Each returns its finding, or raises SotbusError with a remedy as the hint."""

    shared_as = mount_options = ""
    """How machines that share a folder must mount this file system, for use in hints.

    ``shared_as`` says it in words, and ``mount_options`` as options of mount(8).
    """

    stale_remedy = "disable caching for this mount on both boxes"
    client_remedy = "rename one of them, then remount"

    @property
    def coherent(self) -> bool:
        """Whether every change to a file is visible here at once, so that inotify reports it and renames are atomic."""
        return self.one_machine and self.fresh_reads

    def open(self, path: str, flags: int, mode: int) -> int:
        """Open a file like open(2), and return its descriptor. *Errors*: OSError.

        A plugin can override this if its file system needs extra steps to open a file that other processes also write.
        """
        return os.open(path, flags, mode)

    def local_locks(self, mount: Mount) -> str:
        """Return the evidence that a mount's locks stay on this machine, as in "is mounted with nolock", or ``""``."""
        option = mount.first_option(self.local_lock_options)
        return f"is mounted with {option}" if option else ""

    def client_name(self) -> str:
        """Return the name by which the file server knows this machine.

        ``sotbus doctor`` uses it to detect two machines that the server would mistake for one. Return ``""`` if that
        cannot happen with this kind of file system.
        """
        return ""


class DeclaredFileSystem(FileSystem):
    """A file system that the config declares as shared, with locks that work between its machines."""

    lock_name = "shared"
    network = True
    leased = True  # the server of a cluster file system evicts a client that does not answer
    polling = True  # a wait in the kernel might not be interruptible


UNKNOWN = FileSystem()
DECLARED = DeclaredFileSystem()

_last_found: tuple[tuple[str, str], Mount | None] = ("", ""), None
