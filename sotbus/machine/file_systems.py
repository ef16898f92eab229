"""The table of the file systems that plugins have described.

The core knows no file system by name. The descriptions of the default plugins apply even if the config omits those
plugins: that disables their way of locking inboxes, but does not change how a file system such as NFS behaves.
"""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Protocol

from sotbus.machine import system
from sotbus.machine.mounts import DECLARED, UNKNOWN, FileSystem, Mount

MOUNTINFO = "/proc/self/mountinfo"

RECENT_S = 1.0
"""Seconds for which a folder is remembered to be on a network file system. That saves a stat(2) on the server."""

RECENT_FOLDERS = 64
"""Maximum number of such folders."""


class DefaultDescriptions(Protocol):
    """The default plugins' descriptions of file systems."""

    file_systems: FileSystemTable

    def describe_file_systems(self) -> Iterator[FileSystem]:
        """Yield the descriptions. A plugin is loaded only when the search gets to it."""

    def opens_plainly(self, fstype: str) -> bool:
        """Check, without loading a plugin, that this type is described as local, and as needing only open(2)."""


class FileSystemTable:
    """The descriptions of the default plugins, and those that are registered later. Any thread may use it."""

    def __init__(self, defaults: DefaultDescriptions) -> None:
        self._defaults = defaults
        self._declared: set[str] = set()
        self._added: dict[str, Sequence[FileSystem]] = {}
        self._by_lock_name: dict[str, FileSystem] = {}
        self._device_types: dict[int, str] = {}
        self._recent: dict[str, tuple[FileSystem, float]] = {}

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle the table as a reference, so that a worker process uses its own."""
        return getattr, (self._defaults, "file_systems")

    def register(self, plugin: str, kinds: Sequence[FileSystem]) -> None:
        """Register the file system descriptions of a plugin that is no default one."""
        self._added = {**self._added, plugin: kinds}  # another thread may be iterating

    def declare(self, name: str) -> None:
        """Note that other machines share the mounts with this ``Mount.name``, whatever their type suggests."""
        self._declared.add(name)

    def defaults(self) -> Iterator[FileSystem]:
        """Yield the descriptions of the default plugins. A plugin is loaded only when the search gets to it."""
        return self._defaults.describe_file_systems()

    def known(self) -> Iterable[FileSystem]:
        """Return the descriptions of all known file systems, highest precedence first.

        First come the default descriptions of file systems whose locking the sot-comm specification prescribes, so that
        no plugin can override them. Then come those of the other plugins, and last the remaining default ones.
        """
        if not self._added:
            return self.defaults()
        fixed, others = ([kind for kind in self.defaults() if bool(kind.lock_name) is has] for has in (True, False))
        return [*fixed, *(kind for kinds in self._added.values() for kind in kinds), *others]

    def of_type(self, fstype: str) -> FileSystem:
        return next((kind for kind in self.known() if fstype in kind.types), UNKNOWN)

    def of_mount(self, mount: Mount | None) -> FileSystem:
        if mount is None:
            return UNKNOWN
        kind = self.of_type(mount.fstype)
        return DECLARED if mount.name in self._declared and not (kind.network or kind.own_disk) else kind

    def of_lock(self, identity: str | None) -> FileSystem:
        """Return the file system that a locking service belongs to, or ``UNKNOWN``.

        :param identity: the string that identifies the service that locks the inboxes. Its first word is compared with
            each file system's ``lock_name``. The string may have been read from a file, or sent by another machine.
        """
        name, space, _ = (identity or "").partition(" ")
        if not (name and space):
            return UNKNOWN
        if not self._added and name in self._by_lock_name:  # each append asks
            return self._by_lock_name[name]
        for kind in self.known():
            if kind.lock_name == name:
                return kind if self._added else self._by_lock_name.setdefault(name, kind)
        return DECLARED if name == DECLARED.lock_name else UNKNOWN

    def for_sharing(self) -> FileSystem:
        """Return the file system to recommend for a folder that several boxes share."""
        return next(kind for kind in self.known() if kind.shared_as)

    def stale_option(self, mount: Mount) -> str | None:
        """Return the option of this mount that lets a read return outdated, cached data, or None."""
        return mount.first_option(self.of_mount(mount).stale_options)

    def stale_read_reason(self, mount: Mount | None) -> str | None:
        """Return the reason that reads on a mount may be stale, or None if they are always fresh."""
        kind = self.of_mount(mount)
        if mount is None or not kind.fresh_reads or not (system.SHARES_FOLDERS or kind.own_disk):
            return f"the comm home's filesystem ({mount.fstype if mount else 'unknown'}) does not prove a fresh read"
        option = self.stale_option(mount)
        return option and f"the comm home is mounted {option}, so no read of it is proved fresh"

    def open_file(self, path: str, flags: int, mode: int = 0o777) -> int:
        """Open a file with its file system's :meth:`FileSystem.open`. *Errors*: OSError, also for a bug in a plugin."""
        kind = self._of_folder(path[: path.rfind("/")])
        try:
            return kind.open(path, flags, mode)
        except Exception as error:
            if isinstance(error, OSError) or kind is UNKNOWN:
                raise
            raise OSError(errno.EIO, f"{type(kind).__module__}: open raised {error!r}") from error

    def _of_folder(self, folder: str) -> FileSystem:
        recent = self._recent.get(folder)
        if recent is not None and time.monotonic() < recent[1]:
            return recent[0]
        try:
            device = os.stat(folder).st_dev
        except OSError:
            return UNKNOWN  # the open that follows reports the error
        if os.major(device) and not self._added:
            return UNKNOWN  # a block device, for which no default plugin overrides open; this saves reading mountinfo
        if device not in self._device_types:
            self._read_devices()
        fstype = self._device_types.setdefault(device, "")
        if not self._added and self._defaults.opens_plainly(fstype):
            return UNKNOWN  # a send through the node then loads no plugin
        kind = self.of_type(fstype)
        if kind.network:
            if len(self._recent) >= RECENT_FOLDERS:
                self._recent.clear()
            self._recent[folder] = kind, time.monotonic() + RECENT_S
        return kind

    def _read_devices(self) -> None:
        """Read the type of each mounted device (proc_pid_mountinfo(5))."""
        try:
            with open(MOUNTINFO, "rb") as file:
                lines = file.read().split(b"\n")
        except OSError:
            return
        for line in lines:
            left, _, right = line.partition(b" - ")
            fields = left.split(b" ")
            major, _, minor = fields[2].partition(b":") if len(fields) > 2 else (b"", b"", b"")
            if major.isdigit() and minor.isdigit():
                self._device_types[os.makedev(int(major), int(minor))] = os.fsdecode(right.partition(b" ")[0])
