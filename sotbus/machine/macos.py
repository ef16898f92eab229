"""The macOS back end of :class:`sotbus.machine.interface.System`, where its functions are documented.

It has run only in a simulation on Linux. :mod:`sotbus.node.self_test` checks it on the user's Mac.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import re
import resource
import socket
import sys
import time
import uuid
from collections.abc import Hashable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from typing import TYPE_CHECKING

import psutil

if TYPE_CHECKING:
    from sotbus.machine.interface import HasOptions

NAME = "darwin"
SOURCE = __file__
PROC = "/proc"  # never read
SCRIPT_OPTIONS = "-I"  # psutil is in site-packages
PACKAGES: tuple[str, ...] = ("psutil",)
IS_EXPERIMENTAL = IGNORES_CASE = HOST_NAME_VARIES = True
SHARES_FOLDERS = KNOWS_TCP_OWNER = False
MACHINE_ID_SOURCE = "host UUID"
INITIAL_PID_NAMESPACE = "darwin"  # macOS has no pid namespaces; this is sot-comm's word
MAX_SOCKET_PATH_BYTES = 103
FILE_DATED_NOW = ""
NEW_SESSION: tuple[str, ...] = ()

DATA_VOLUME = "/System/Volumes/Data"
"""The mount point of macOS's data volume.

Its folders also appear in ``/`` through firmlinks, a kind of link that realpath(3) does not resolve.
"""

HOST_UUID_WAIT_S = 5

SOL_LOCAL, LOCAL_PEERCRED, LOCAL_PEERPID, XUCRED_BYTES = 0, 1, 2, 76
"""Constants for peer credentials (sys/un.h). ``struct xucred`` has the uid at offset 4 and the first group at 12."""

F_FULLFSYNC = 51
"""The fcntl(2) command that also flushes the drive's cache, which fsync(2) does not do (sys/fcntl.h)."""

NO_FULL_SYNC = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)
"""The errors of a file system that does not support ``F_FULLFSYNC``."""

OPEN_FILE_LIMITS = (10_240, 4096, 1024)
"""The limits to try in place of the default, 256.

The hard limit is "unlimited", but setrlimit(2) may refuse more than ``OPEN_MAX``, the first of these, or than the
sysctl ``kern.maxfilesperproc``.
"""

TERMINAL_SLACK_S = 2.0
"""How long after its start a process may still be opening its terminal."""

PASSED, HOST_NAME = "self-test-passed", "host-name"

_terminals_listed_s = 0.0


def _own_file(name: str, home: str = "~") -> str:
    """Return the path of a file that setup writes about this Mac.

    It is named by the host UUID, since a Mac's host name changes with the network, and a home moves to the next Mac.
    """
    return os.path.expanduser(f"{home}/Library/Application Support/sotbus/{name}.{machine_id()}")


def _write_own_file(path: str, text: str | None) -> None:
    """Replace such a file atomically, or remove it if ``text`` is None."""
    if text is None:
        with suppress(FileNotFoundError):
            os.unlink(path)
        with suppress(OSError):
            os.rmdir(os.path.dirname(path))
        return
    os.makedirs(os.path.dirname(path), 0o700, exist_ok=True)
    with open(os.open(temp := f"{path}.{os.getpid()}", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb", 0) as file:
        file.write(os.fsencode(text))
        os.fsync(file.fileno())
    os.rename(temp, path)


def may_run_node() -> bool:
    return os.path.exists(_own_file(PASSED))


def allow_node(is_allowed: bool, home: str = "~") -> None:
    _write_own_file(_own_file(PASSED, home), "" if is_allowed else None)


def kept_host_name() -> str:
    try:
        with open(_own_file(HOST_NAME), "rb") as file:
            return os.fsdecode(file.readline().strip())
    except OSError:
        return ""


def keep_host_name(name: str) -> None:
    _write_own_file(_own_file(HOST_NAME), f"{name}\n" if name else None)


@cache
def machine_id() -> str | None:
    """Return the hardware UUID in upper case (gethostuuid(2))."""
    raw, timeout = ctypes.create_string_buffer(16), (ctypes.c_long * 2)(HOST_UUID_WAIT_S, 0)
    if ctypes.CDLL(None).gethostuuid(raw, timeout) != 0:
        return None
    return str(uuid.UUID(bytes=raw.raw)).upper()


def boot_id() -> str | None:
    text = ctypes.create_string_buffer(64)
    size = ctypes.c_size_t(len(text))
    if ctypes.CDLL(None).sysctlbyname(b"kern.bootsessionuuid", text, ctypes.byref(size), None, ctypes.c_size_t(0)) != 0:
        return None
    return text.value.decode("ascii", "replace") or None


def mountinfo(path: str) -> str:
    lines = []
    for mount in psutil.disk_partitions(all=True):
        points = [mount.mountpoint]
        if f"{mount.mountpoint}/".startswith(f"{DATA_VOLUME}/"):
            points.append(mount.mountpoint.removeprefix(DATA_VOLUME) or "/")
        for point in points:
            fields = ("0", "0", "0:0", "/", point, mount.opts, "-", mount.fstype, mount.device, mount.opts)
            lines.append(
                " ".join(re.sub(r"[ \n\\]", lambda match: f"\\{ord(match[0]):03o}", field) for field in fields)
            )
    return "\n".join(lines)


def open_mount_changes(path: str) -> int:
    raise OSError(errno.ENOSYS, "macOS has no file that reports mounts")


def has_global_ipv6() -> bool:
    from ipaddress import IPv6Address

    addresses = (address for interface in psutil.net_if_addrs().values() for address in interface)
    found = (IPv6Address(address.address) for address in addresses if address.family == socket.AF_INET6)
    return any(not address.is_loopback and not address.is_link_local for address in found)


def elapsed_s() -> float:
    """On macOS it is :func:`time.monotonic` that stops during sleep, and ``CLOCK_MONOTONIC`` that runs on."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def booted_s(proc: str) -> float:
    return float(int(psutil.boot_time()))


def age_s(start: int) -> float:
    return time.time() - start


def all_pids(proc: str) -> list[int]:
    return sorted(psutil.pids())


def own_pids(proc: str) -> list[int]:
    pids = []
    for pid in all_pids(proc):
        with suppress(OSError), _process(pid) as process:
            if process.uids().effective == os.geteuid():
                pids.append(pid)
    return pids


def shows_own_pid(proc: str) -> bool:
    return True


def stat_fields(pid: int | str, proc: str) -> list[str] | None:
    try:
        with _process(int(pid)) as process, process.oneshot():
            state = {psutil.STATUS_ZOMBIE: "Z", psutil.STATUS_STOPPED: "T"}.get(process.status(), "S")
            fields = (state, process.ppid(), 0, os.getsid(process.pid), _terminal(process), *[0] * 14, _start(process))
    except ProcessLookupError:
        return None
    return list(map(str, fields))


def arguments(pid: int, proc: str, max_bytes: int) -> list[str]:
    """The result is empty for another user's process, such as login(1) or launchd."""
    try:
        with _process(pid) as process:
            return list(process.cmdline())
    except PermissionError:
        return []


def hide_arguments(words: Sequence[str]) -> None:
    """The arguments stay visible: macOS has no file through which a process can safely change them."""


def environ(pid: int, proc: str) -> dict[str, str]:
    with _process(pid) as process:
        return process.environ()


def pid_namespace(pid: int | str, proc: str) -> str | None:
    return INITIAL_PID_NAMESPACE


def executable(pid: int, proc: str) -> tuple[str, str]:
    with _process(pid) as process:
        path = process.exe()
    return os.path.basename(path), path


def working_folder(pid: int, proc: str) -> str:
    with _process(pid) as process:
        if folder := process.cwd():
            return folder
    raise FileNotFoundError(errno.ENOENT, f"process {pid} has no working directory")


def open_files(pid: int, proc: str) -> list[str]:
    with _process(pid) as process:
        return [file.path for file in process.open_files()]


def thread_progress(native_id: int) -> Hashable:
    return ()


def open_pidfd(pid: int) -> int:
    raise OSError(errno.ENOSYS, "macOS has no pidfds")


def adopt_orphans() -> bool:
    return False


def peer_credentials(sock: HasOptions) -> tuple[int, int, int]:
    """The kernel keeps the user's credentials, but looks the pid up in the peer's socket, which must still be open."""
    user = sock.getsockopt(SOL_LOCAL, LOCAL_PEERCRED, XUCRED_BYTES)
    try:
        process = sock.getsockopt(SOL_LOCAL, LOCAL_PEERPID, 4)
    except OSError:
        process = b""
    pid, uid, gid = (int.from_bytes(field, sys.byteorder) for field in (process, user[4:8], user[12:16]))
    return pid, uid, gid


def peer_pidfd(sock: HasOptions) -> int:
    return -1


def tcp_peer_uid(sock: socket.socket) -> int:
    return -1


def sync_file(fd: int, *, data_only: bool = False) -> None:
    try:
        fcntl.fcntl(fd, F_FULLFSYNC)
    except OSError as error:
        if error.errno not in NO_FULL_SYNC:
            raise
        os.fsync(fd)


def refresh_status(fd: int) -> None:
    """macOS has no call for this."""


def has_open_writers(path: str) -> bool:
    return False


def holds_lock(fd: int) -> bool:
    return False


def resident_bytes() -> int:
    return int(psutil.Process().memory_info().rss)


def allow_open_files() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return
    for limit in OPEN_FILE_LIMITS:
        wanted = limit if hard == resource.RLIM_INFINITY else min(limit, hard)
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, wanted), hard))
            return


def libc() -> ctypes.CDLL | None:
    return None


def _start(process: psutil.Process) -> int:
    """Return a process's start time as the kernel recorded it, in whole seconds since the epoch.

    Recent versions of psutil shift the result of ``create_time()`` when the clock is set. A process is identified by
    its pid and start time, so a live lock holder would then look dead.
    """
    try:
        return int(vars(process)["_proc"].create_time(monotonic=True))
    except (KeyError, AttributeError, TypeError):
        return int(process.create_time())


def _terminal(process: psutil.Process) -> int:
    """Return the device number of a process's controlling terminal, or 0.

    psutil lists the terminals once, so its list is renewed for a process that may have a newer one.
    """
    global _terminals_listed_s
    path, now_s = process.terminal(), time.time()
    if not path and not process.create_time() + TERMINAL_SLACK_S < _terminals_listed_s <= now_s:
        with suppress(KeyError, AttributeError):  # it is private
            sys.modules["psutil._psposix"].get_terminal_map.cache_clear()
        path, _terminals_listed_s = process.terminal(), now_s
    return os.stat(path).st_rdev if path and os.path.exists(path) else 0


@contextmanager
def _process(pid: int) -> Iterator[psutil.Process]:
    try:
        yield psutil.Process(pid)
    except (psutil.NoSuchProcess, OverflowError, ValueError) as error:
        raise ProcessLookupError(errno.ESRCH, f"no such process: {pid}") from error
    except (psutil.Error, SystemError, OSError) as error:
        # If macOS withholds arguments without an errno, psutil 7.2.2 raises SystemError, and older ones errno 0.
        if isinstance(error, OSError) and error.errno:
            raise
        raise PermissionError(errno.EPERM, f"process {pid} cannot be read") from error
