"""The classes and functions of the lower packages, supplied with this process's default plugins.

Code below :mod:`sotbus.plugin` gets those plugins as an argument, usually inside a ``Box`` or a ``Folder``. Code above
it makes these here, and so do programs and plugins, through :mod:`sotbus.comm` and :mod:`sotbus.api`.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence

from sotbus.errors import FolderError
from sotbus.folder.folder import Folder, SharedFiles
from sotbus.folder.settings import Topology
from sotbus.machine import PROC, processes, system
from sotbus.machine.box import Box, read_host_names
from sotbus.machine.file_systems import MOUNTINFO
from sotbus.machine.mounts import Mount
from sotbus.machine.text import quoted
from sotbus.plugin.catalog import DEFAULTS

file_systems = DEFAULTS.file_systems
harnesses = DEFAULTS.harnesses
shared_files = SharedFiles(file_systems)


class DefaultBox(Box):
    """The identity and the mounts of one machine, as its own processes see them.

    :param declared_host: ``$SOT_SELF_HOST`` verbatim, else the host name up to its first dot, in lower case.
    :param raw_host: the host name up to its first dot, with its case kept; handles are derived from it.
    :param machine_id: first line of /etc/machine-id (the host UUID on macOS), else the ID in the config, else None.
    :param boot_id: the kernel's boot id, or None.
    :param mountinfo_path: the file that lists the mounts (proc_pid_mountinfo(5)).
    :param proc: the proc file system's mount point.

    The attribute ``lock_managers`` lists the plugin functions that choose how files on a mount are locked. They are
    tried in order. If the attribute is None, the functions of the default plugins are used. ``shared_locks`` is the
    config key of that name; see :meth:`declare_shared`.
    """

    __slots__ = ()

    def __init__(
        self,
        declared_host: str,
        raw_host: str,
        machine_id: str | None,
        boot_id: str | None,
        mountinfo_path: str = MOUNTINFO,
        proc: str = PROC,
    ) -> None:
        super().__init__(declared_host, raw_host, machine_id, boot_id, mountinfo_path, proc, plugins=DEFAULTS)

    @classmethod
    def here(cls, environ: Mapping[str, str], configured_machine_id: str | None = None) -> Box:
        """Read this machine's identity. A value that cannot be read is None; nothing is raised.

        ``configured_machine_id`` is used only if the system has no machine ID (``/etc/machine-id``). ``$SOT_SELF_HOST``
        overrides ``declared_host``. ``$SOT_COMM_TEST_HOST``, which other programs' tests set, replaces the system's
        host name. On macOS that is the one that setup has kept, if any.
        """
        declared, raw = read_host_names(environ)
        return cls(declared, raw, system.machine_id() or configured_machine_id, system.boot_id())


class DefaultFolder(Folder):
    """The paths of one comm folder, whose absolute path is ``root``.

    :param trusted: the name or uid of another user who may own the folder, and whose symbolic links are followed.
    :param is_named: whether the caller chose the folder, instead of leaving the default.
    """

    def __init__(self, root: str, trusted: str | int | None = None, *, is_named: bool = False) -> None:
        super().__init__(root, trusted, is_named=is_named, plugins=DEFAULTS)

    @classmethod
    def of(cls, environ: Mapping[str, str], configured: str | None = None, trusted: str | int | None = None) -> Folder:
        """Locate the comm folder: ``$SOT_COMM_HOME``, or else the configured folder, or else ``~/.sot-comm``.

        *Errors*: :class:`FolderError` if none of these is available, or the variable holds a relative path.
        """
        named = environ.get("SOT_COMM_HOME")
        if named and not os.path.isabs(named):
            raise FolderError(
                f"FAILED: SOT_COMM_HOME is {quoted(named)}, which is not an absolute path, so nothing was written",
                hint=f"use an absolute path, such as SOT_COMM_HOME={os.path.abspath(os.path.expanduser(named))}",
            )
        named = named or configured
        if named:
            return cls(named, trusted, is_named=True)
        usual = os.path.expanduser("~/.sot-comm")
        if not os.path.isabs(usual) or environ.get("HOME") == "":
            raise FolderError(
                "FAILED: cannot locate the comm folder without a home folder, so nothing was written",
                hint="set HOME, or set SOT_COMM_HOME to the comm folder",
            )
        return cls(usual, trusted)


class DefaultTopology(Topology):
    """The configuration that says which machine (the hub) owns the comm folder; see :class:`Topology`.

    These methods take a machine's ``declared_host``, and the ``identity`` that says how it locks the inboxes.
    """

    def role(self, identity: str | None, declared_host: str) -> str:
        """Return ``hub`` if the machine owns the folder with its mailboxes, or ``guest`` if it mounts another's."""
        return str(self.role_on(identity, _box_named(declared_host)))

    def is_linked(self, identity: str | None, declared_host: str) -> bool:
        """Check whether the machine keeps its own mailboxes although another machine is configured as the hub."""
        return self.is_linked_on(identity, _box_named(declared_host))

    def described(self, identity: str | None, declared_host: str) -> str:
        """Describe the machine's role in words. Return ``""`` if no hub is configured."""
        return self.described_on(identity, _box_named(declared_host))


def _box_named(host: str) -> Box:
    return DefaultBox(host, host, machine_id=None, boot_id=None)


def stale_read_reason(mount: Mount | None) -> str | None:
    """Return the reason that reads on a mount may be stale, or None if they are always fresh."""
    return file_systems.stale_read_reason(mount)


def harness_name(argv: Sequence[str]) -> str:
    """Return the name of the agent program (harness) that a command line runs, or ``""``.

    This compares only program and package names, and never calls a plugin's ``runs_in`` method.
    """
    return harnesses.harness_name(argv)


def ancestry(pid: int, proc: str = PROC) -> processes.Ancestry:
    """Collect a process's ancestors, from its parent to the root of the process tree or of its job. Never raises."""
    return processes.ancestry(pid, proc, harnesses=harnesses)


def read_process(pid: int, proc: str = PROC) -> processes.Process | None:
    """Read a process's current state. Return None if it has exited. *Errors*: OSError if it cannot be read."""
    return processes.read_process(pid, proc, harnesses=harnesses)
