"""The interface behind which operating systems differ. Only the type checker imports this module.

:mod:`sotbus.machine.linux` and :mod:`sotbus.machine.macos` implement it as modules, and ``sotbus.machine.system`` is
the one in use. Neither imports sotbus when it is loaded, so stand-alone scripts can load it by its path. Such a script
may use the clocks, the process facts and :meth:`System.sync_file`.

``proc`` is the mount point of the proc file system, on a system that has one.
"""

from __future__ import annotations

import ctypes
import socket
from collections.abc import Hashable, Sequence
from typing import Protocol


class HasOptions(Protocol):
    """A socket of any kind: :mod:`socket`'s or trio's."""

    def getsockopt(self, level: int, option: int, size: int, /) -> bytes: ...


class System(Protocol):
    """An operating system."""

    NAME: str
    """``linux`` or ``darwin``."""

    SOURCE: str
    """The path of the back end's source file."""

    PROC: str
    """The usual value of ``proc``."""

    SCRIPT_OPTIONS: str
    """The options for a Python that ignores the user's environment, and can still load ``SOURCE``."""

    PACKAGES: tuple[str, ...]
    """The third-party packages that the back end uses."""

    IS_EXPERIMENTAL: bool
    """Whether a node needs a passed self-test; see :mod:`sotbus.node.self_test`."""

    IGNORES_CASE: bool
    """Whether file names that differ only in case usually name the same file."""

    SHARES_FOLDERS: bool
    """Whether sot-comm trusts this system's mounts.

    If not, the lock manager is always ``none@<machine-id>``, and reads are proved fresh only on its own disk.
    """

    KNOWS_TCP_OWNER: bool
    """Whether :meth:`tcp_peer_uid` can ever tell."""

    HOST_NAME_VARIES: bool
    """Whether the host name changes with the network, so that setup must call :meth:`keep_host_name`."""

    MACHINE_ID_SOURCE: str
    """The source of :meth:`machine_id`, as it is named in messages."""

    INITIAL_PID_NAMESPACE: str
    """The name of the pid namespace outside all containers."""

    MAX_SOCKET_PATH_BYTES: int
    """Maximum length of a Unix socket's path, without the final NUL."""

    FILE_DATED_NOW: str
    """A path whose modification time is when the process that examines it started, or ``""``."""

    NEW_SESSION: tuple[str, ...]
    """The words that run a command in a session of its own, if the system has a program for that."""

    def may_run_node(self) -> bool:
        """Return whether this user may run a node here."""

    def allow_node(self, is_allowed: bool, home: str = "~") -> None:
        """Record the result of the self-test, for :meth:`may_run_node` in processes with this home folder.

        The self-test protects the user's mail, so a scratch home may be allowed without it.

        *Errors*: OSError.
        """

    # The machine

    def kept_host_name(self) -> str:
        """Return the host name that replaces the system's current one, or ``""``."""

    def keep_host_name(self, name: str) -> None:
        """Record the result of :meth:`kept_host_name`, if ``HOST_NAME_VARIES``. *Errors*: OSError."""

    def machine_id(self) -> str | None:
        """Return the ID that this machine keeps across boots, or None if it has none."""

    def boot_id(self) -> str | None:
        """Return the ID of this boot, or None if it cannot be read."""

    def mountinfo(self, path: str) -> str:
        """Return the mount table in the format of proc_pid_mountinfo(5), which is at ``path``. *Errors*: OSError."""

    def open_mount_changes(self, path: str) -> int:
        """Return a descriptor on which poll(2) reports ``POLLPRI`` when the mount table changes. *Errors*: OSError."""

    def has_global_ipv6(self) -> bool:
        """Return whether the machine has an IPv6 address that is neither loopback nor link-local."""

    # Clocks

    def elapsed_s(self) -> float:
        """Return the seconds since boot. Unlike :func:`time.monotonic`, this counts the time that the machine slept."""

    def booted_s(self, proc: str) -> float:
        """Return the time of boot, in whole seconds since the epoch. *Errors*: OSError."""

    def age_s(self, start: int) -> float:
        """Return the seconds since a process started, given the start time from :meth:`stat_fields`."""

    # Processes. Unless stated otherwise these raise OSError, also if the process has exited.

    def all_pids(self, proc: str) -> list[int]:
        """Return the pids of all users' processes, in ascending order."""

    def own_pids(self, proc: str) -> list[int]:
        """Return the pids of this user's processes, in ascending order."""

    def shows_own_pid(self, proc: str) -> bool:
        """Return whether the process facts use the same pids as this process does."""

    def stat_fields(self, pid: int | str, proc: str) -> list[str] | None:
        """Return the fields of proc_pid_stat(5) that follow the command name, or None if there is no such process.

        Every system fills in the state (0), parent (1), session (3), terminal (4) and start time (19). The start time
        is in the unit of sot-comm's lock file: clock ticks since boot on Linux, and seconds since the epoch on macOS.
        """

    def arguments(self, pid: int, proc: str, max_bytes: int) -> list[str]:
        """Return a process's command line. It may be cut at ``max_bytes`` (-1: never)."""

    def hide_arguments(self, words: Sequence[str]) -> None:
        """Erase the last arguments of this process from ``ps``, if they are these words. Never raises."""

    def environ(self, pid: int, proc: str) -> dict[str, str]:
        """Return the environment that a process was started with. It is empty if the system withholds it."""

    def pid_namespace(self, pid: int | str, proc: str) -> str | None:
        """Return the name of a process's pid namespace, or None if it cannot be read. Never raises."""

    def executable(self, pid: int, proc: str) -> tuple[str, str]:
        """Return the file name of a process's program, and a path that runs it, if possible even after its removal."""

    def working_folder(self, pid: int, proc: str) -> str:
        """Return a process's working directory."""

    def open_files(self, pid: int, proc: str) -> list[str]:
        """Return the paths of the files that a process has open.

        Linux lists all descriptors in ascending order, a pipe as ``pipe:[INODE]``. macOS lists only regular files.
        """

    def thread_progress(self, native_id: int) -> Hashable:
        """Return a value that changes when a thread of this process makes progress, or None if it is running now.

        The value is constant if the system cannot tell. Never raises.
        """

    def open_pidfd(self, pid: int) -> int:
        """Return a descriptor that becomes readable when a process exits. *Errors*: OSError if unsupported."""

    def adopt_orphans(self) -> bool:
        """Make this process the parent of its orphaned descendants. Return False if the system cannot. Never raises."""

    # Sockets

    def peer_credentials(self, sock: HasOptions) -> tuple[int, int, int]:
        """Return the pid, uid and gid at the other end of a Unix socket. *Errors*: OSError.

        Call this right after accepting. The pid is 0 if it is not visible, which may be because the peer has closed.
        """

    def peer_pidfd(self, sock: HasOptions) -> int:
        """Return a pidfd for the process at the other end of a Unix socket, or -1."""

    def tcp_peer_uid(self, sock: socket.socket) -> int:
        """Return the uid that owns the client's end of an accepted connection, or -1 if it is remote or unknown."""

    # Files and resources

    def sync_file(self, fd: int, *, data_only: bool = False) -> None:
        """Flush an open file or folder to stable storage. *Errors*: OSError.

        :param data_only: metadata that is not needed to read the data back may be skipped, as in fdatasync(2).
        """

    def refresh_status(self, fd: int) -> None:
        """Make the kernel fetch an open file's status from its file system again, if it can. Never raises."""

    def has_open_writers(self, path: str) -> bool:
        """Return whether any local process has a file open for writing; False if unknown. *Errors*: OSError."""

    def holds_lock(self, fd: int) -> bool:
        """Return whether a lock, as of flock(2), is held through a descriptor; False if unknown. Never raises."""

    def resident_bytes(self) -> int:
        """Return the memory that this process occupies now."""

    def allow_open_files(self) -> None:
        """Raise this process's limit of open files as far as the system allows. Never raises."""

    def libc(self) -> ctypes.CDLL | None:
        """Return the C library if it may have Linux's extensions, such as inotify(7) and mallopt(3), or else None."""
