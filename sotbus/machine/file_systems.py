"""What each kind of file system can do, as plugins describe it. The core itself knows none by name.

Descriptions are facts about the machine, so a process has one table of them. Those of the bundled plugins apply even
if the config omits the plugin: that removes its lock manager, but an NFS mount needs the same care.
"""

from __future__ import annotations

import errno
import os
import time

from sotbus.package import bundled_plugins

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.machine.mounts import Mount

BUNDLED = {name: f"sotbus_{name}" for name in bundled_plugins("file_systems", "lock_manager")}
"""The plugins for the file systems of the sot-comm specification, and their packages."""

MOUNTINFO = "/proc/self/mountinfo"

RECENT_S, RECENT_FOLDERS = 1.0, 64
"""How long, and for how many network folders, :func:`open_file` skips its stat(2), which may ask the server."""


class FileSystem:
    """One kind of file system. A plugin subclasses it; the defaults are for an unknown file system."""

    name = "this file system"

    types: frozenset[str] = frozenset()
    """Its values of ``Mount.fstype``."""

    lock_name = ""
    """The first word of the identities of its lock manager, if it has one."""

    one_machine = False
    """Only this machine, with its containers, writes to it."""

    own_disk = False
    """It is on a disk of this machine, which is therefore the folder's hub and may prune inboxes."""

    network = False
    """It is served by or shared with other machines, so it cannot hold a node's database."""

    volatile = False
    """Its files are lost at a reboot."""

    fresh_reads = False
    """A file that is opened after its folder is up to date, unless the mount has one of ``stale_options``."""

    stale_options: tuple[str, ...] = ()

    polling = False
    """Its locks must be retried, not waited for in the kernel."""

    leased = False
    """Its server revokes the locks of a client that is cut off, without the client noticing."""

    watch_interval_s = 0.2
    """How often a watcher checks an inbox where it cannot rely on inotify."""

    temp_prefixes: tuple[str, ...] = ()
    """Prefixes of the files that it creates by itself."""

    checks: Sequence[tuple[str, Callable[[Mount], str]]] = ()
    """Named checks for ``sotbus doctor``. Each returns what it found, or raises SotbusError with a remedy as hint."""

    shared_as = mount_options = ""
    """For remedies: how boxes that share a folder must mount it, in words and as options."""

    stale_remedy = "disable caching for this mount on both boxes"
    client_remedy = "rename one of them, then remount"

    @property
    def coherent(self) -> bool:
        """Whether this kernel sees every change at once: inotify reports it, and a rename is one step."""
        return self.one_machine and self.fresh_reads

    def open(self, path: str, flags: int, mode: int) -> int:
        """open(2) of a file that other writers use too. *Errors*: OSError."""
        return os.open(path, flags, mode)

    def client_name(self) -> str:
        """The name by which the server tells this machine from others; ``""`` if two machines cannot clash."""
        return ""


UNKNOWN = FileSystem()

_bundled: list[FileSystem] = []
_added: dict[str, Sequence[FileSystem]] = {}
_device_types: dict[int, str] = {}
_recent: dict[str, tuple[FileSystem, float]] = {}


def register(plugin: str, kinds: Sequence[FileSystem]) -> None:
    """Add the descriptions of a third-party plugin."""
    global _added
    _added = {**_added, plugin: kinds}  # another thread may be iterating


def bundled() -> list[FileSystem]:
    if not _bundled:
        _bundled[:] = [kind for package in BUNDLED.values() for kind in __import__(package).FILE_SYSTEMS]
    return _bundled


def known() -> list[FileSystem]:
    """All descriptions, by precedence. A third party cannot replace one whose lock manager sot-comm specifies."""
    if not _added:
        return bundled()
    fixed, others = ([kind for kind in bundled() if bool(kind.lock_name) is has] for has in (True, False))
    return [*fixed, *(kind for kinds in _added.values() for kind in kinds), *others]


def of_type(fstype: str) -> FileSystem:
    return next((kind for kind in known() if fstype in kind.types), UNKNOWN)


def of_mount(mount: Mount | None) -> FileSystem:
    return UNKNOWN if mount is None else of_type(mount.fstype)


def of_lock(identity: str | None) -> FileSystem:
    """The file system whose lock manager has this identity, which may come from a record or from another box."""
    name, space, _ = (identity or "").partition(" ")
    for kind in known() if name and space else ():
        if kind.lock_name == name:
            return kind
    return UNKNOWN


def for_sharing() -> FileSystem:
    """The file system to recommend for a folder that several boxes share."""
    return next(kind for kind in known() if kind.shared_as)


def stale_option(mount: Mount) -> str | None:
    """The option of a mount that lets reads be stale, if it has one."""
    return next((one for one in of_mount(mount).stale_options if one in (*mount.options, *mount.super_options)), None)


def stale_read_reason(mount: Mount | None) -> str | None:
    """Why reads on this mount may be stale, or None if they cannot be."""
    if mount is None or not of_mount(mount).fresh_reads:
        return f"the comm home's filesystem ({mount.fstype if mount else 'unknown'}) does not prove a fresh read"
    option = stale_option(mount)
    return option and f"the comm home is mounted {option}, so no read of it is proved fresh"


def open_file(path: str, flags: int, mode: int = 0o777) -> int:
    """:meth:`FileSystem.open` of the file system that the path is on. *Errors*: OSError, for a plugin's bug too."""
    kind = _of_folder(path[: path.rfind("/")])
    try:
        return kind.open(path, flags, mode)
    except Exception as error:
        if isinstance(error, OSError) or kind is UNKNOWN or kind in _bundled:
            raise
        raise OSError(errno.EIO, f"{type(kind).__module__}: open raised {error!r}") from error


def _of_folder(folder: str) -> FileSystem:
    recent = _recent.get(folder)
    if recent is not None and time.monotonic() < recent[1]:
        return recent[0]
    try:
        device = os.stat(folder).st_dev
    except OSError:
        return UNKNOWN  # the open reports it
    if os.major(device) and not _added:
        return UNKNOWN  # a block device, for which no bundled plugin overrides open; this saves reading mountinfo
    if device not in _device_types:
        _read_devices()
    kind = of_type(_device_types.setdefault(device, ""))
    if kind.network:
        if len(_recent) >= RECENT_FOLDERS:
            _recent.clear()
        _recent[folder] = kind, time.monotonic() + RECENT_S
    return kind


def _read_devices() -> None:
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
            _device_types[os.makedev(int(major), int(minor))] = os.fsdecode(right.partition(b" ")[0])
