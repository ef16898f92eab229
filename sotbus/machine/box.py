"""The identity of this machine: host names, machine ID and boot ID. They are read once and never guessed."""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any, Protocol

from sotbus.machine import PROC, system
from sotbus.machine.file_systems import MOUNTINFO, FileSystemTable
from sotbus.machine.harnesses import HarnessTable
from sotbus.machine.mounts import FileSystem, Mount, find_mount

UNKNOWN = "-"
"""The placeholder that a lock file has in place of a value, such as a machine ID, that could not be read.

Two such placeholders never count as equal (sot-comm v1, The registry lock).
"""

MAX_LEAF_BYTES = 255
"""Maximum length of a file name, in bytes (Linux ``NAME_MAX``)."""

MAX_HOST_BYTES = 110
"""Maximum length of the host name that a machine declares, in bytes.

The names of a lock's temporary and marker files contain the host name and some 140 bytes more, and must fit
``MAX_LEAF_BYTES``.
"""


class DefaultPlugins(Protocol):
    """The default plugins, as the packages below :mod:`sotbus.plugin` use them. They apply whatever the config."""

    file_systems: FileSystemTable
    harnesses: HarnessTable

    def specified_lock_manager(self, mount: Mount | None, machine_id: str | None) -> Any:
        """Return the lock manager that sot-comm prescribes for a mount, or None if it prescribes the fallback."""

    def find_appender(self, inbox: Any) -> Any:
        """Return the delivery that appends to an ``Inbox``."""

    def open_delivery(self, context: Any) -> Any:
        """Return the means by which a process without a config files mail in the comm folder of a ``Context``."""


@dataclass(eq=False, repr=False)
class Box:
    """The identity and the mounts of one machine, as its own processes see them.

    :param declared_host: ``$SOT_SELF_HOST`` verbatim, else the host name up to its first dot, in lower case.
    :param raw_host: the host name up to its first dot, with its case kept; handles are derived from it.
    :param machine_id: first line of /etc/machine-id (the host UUID on macOS), else the ID in the config, else None.
    :param boot_id: the kernel's boot id, or None.
    :param mountinfo_path: the file that lists the mounts (proc_pid_mountinfo(5)).
    :param proc: the proc file system's mount point.
    :param plugins: the default plugins. Their tables are the attributes ``file_systems`` and ``harnesses``.

    The attribute ``lock_managers`` lists the plugin functions that choose how files on a mount are locked. They are
    tried in order. If the attribute is None, the functions of the default plugins are used. ``shared_locks`` is the
    config key of that name; see :meth:`declare_shared`.
    """

    declared_host: str
    raw_host: str
    machine_id: str | None
    boot_id: str | None
    mountinfo_path: str = MOUNTINFO
    proc: str = PROC
    _: KW_ONLY
    plugins: DefaultPlugins
    lock_managers: Sequence[Callable[[Mount | None, str | None], Any]] | None = None
    shared_locks: str | None = None

    @property
    def file_systems(self) -> FileSystemTable:
        return self.plugins.file_systems

    @property
    def harnesses(self) -> HarnessTable:
        return self.plugins.harnesses

    def __repr__(self) -> str:
        return f"<Box {self.declared_host} machine={self.machine_id or UNKNOWN}>"

    def mountinfo(self) -> str | None:
        """Return the current content of mountinfo, or None if it is unreadable. A remount changes it."""
        try:
            return system.mountinfo(self.mountinfo_path)
        except OSError:
            return None

    def declare_shared(self, mount_name: str | None) -> None:
        """Apply ``[comm] shared_locks``: other machines share the named mount, and its locks work between them."""
        self.shared_locks = mount_name
        if mount_name:
            self.file_systems.declare(mount_name)

    def mount_of(self, path: str) -> Mount | None:
        """Return the mount that currently contains a path, or None if it is unknown."""
        return find_mount(os.path.realpath(path), self.mountinfo() or "")

    def file_system_of(self, path: str) -> FileSystem:
        """Return the description of the file system that currently contains a path."""
        return self.file_systems.of_mount(self.mount_of(path))


def read_host_names(environ: Mapping[str, str]) -> tuple[str, str]:
    """Return the ``declared_host`` and the ``raw_host`` of this machine's :class:`Box`."""
    node = environ.get("SOT_COMM_TEST_HOST") or system.kept_host_name() or os.uname().nodename
    raw = node.split(".", 1)[0]
    return environ.get("SOT_SELF_HOST") or raw.strip().lower(), raw


def host_problem(host: str) -> str | None:
    """Return why a host name cannot be part of a file name, or None if it can.

    The host name is used in the name of the file in which a session remembers its handle (the self file).
    """
    if not host:
        return "the host name is empty"
    if "/" in host or "\\" in host:
        return f"the host name {host!r} contains a slash"
    if any(ord(c) < 0x20 or ord(c) == 0x7F for c in host):
        return f"the host name {host!r} contains a control character"
    if len(os.fsencode(host)) > MAX_HOST_BYTES:
        return f"the host name is {len(os.fsencode(host))} bytes long"
    return None
