"""The Linux back end of :class:`sotbus.machine.interface.System`, where its functions are documented.

Every command imports this module, so anything slow or rarely needed is imported where it is used.
"""

from __future__ import annotations

import errno
import os
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    import ctypes
    import socket
    from collections.abc import Hashable, Sequence

    from sotbus.machine.interface import HasOptions

NAME = "linux"
SOURCE = __file__
PROC = "/proc"
SCRIPT_OPTIONS = "-IS"
PACKAGES: tuple[str, ...] = ()
IS_EXPERIMENTAL = IGNORES_CASE = False
SHARES_FOLDERS = KNOWS_TCP_OWNER = True
HOST_NAME_VARIES = False
MACHINE_ID_SOURCE = "/etc/machine-id"
INITIAL_PID_NAMESPACE = "4026531836"  # PROC_PID_INIT_INO
MAX_SOCKET_PATH_BYTES = 107
FILE_DATED_NOW = "/proc/self"
NEW_SESSION: tuple[str, ...] = ("setsid",)

CLOCK_BOOTTIME = 7
"""The clock that also runs during a suspend (linux/time.h). A Python that was built for an old Linux lacks its name."""

AT_EMPTY_PATH = 0x1000
AT_STATX_FORCE_SYNC = 0x2000
STATX_BASIC_STATS = 0x7FF
STATX_BYTES = 256

UNINITIALIZED = "uninitialized"
"""The content of /etc/machine-id before systemd assigns an ID (machine-id(5)). It identifies no machine."""

ARGUMENTS_END_FIELD = 46
"""The index of ``arg_end`` in the result of ``stat_fields`` (proc_pid_stat(5), field 49)."""

STAT_BYTES = 4096
"""A read size that fits any stat line, which has 52 numbers and a name of up to 64 bytes (proc_pid_stat(5))."""

ENVIRON_BYTES = 1 << 21
"""Maximum number of bytes to parse of a process's environment; see the default limit in execve(2)."""

WAITING_STATES = (b"D", b"S")
"""The states of a thread that sleeps in a system call: uninterruptible or killable, and interruptible."""

IPV6_ADDRESSES, GLOBAL_SCOPE = "/proc/net/if_inet6", b"00"
"""The kernel's list of IPv6 addresses, and the scope of those that are neither loopback nor link-local."""

UCRED_BYTES = 12
"""The size of ``struct ucred``: pid, uid and gid, 32 bits each (unix(7), SO_PEERCRED)."""

PR_SET_CHILD_SUBREAPER = 36
"""The prctl(2) operation that makes a process adopt its orphaned descendants."""

SOL_SOCKET, SO_PEERPIDFD = 1, 77
"""The socket option that returns a pidfd for the process at the other end.

It exists since Linux 6.5, but is not in Python's :mod:`socket` yet (include/uapi/asm-generic/socket.h).
"""


def may_run_node() -> bool:
    return True


def allow_node(is_allowed: bool, home: str = "~") -> None:
    pass


def kept_host_name() -> str:
    return ""


def keep_host_name(name: str) -> None:
    pass


def machine_id() -> str | None:
    from sotbus.machine.files import first_line

    found = first_line(MACHINE_ID_SOURCE)
    return None if found == UNINITIALIZED else found


def boot_id() -> str | None:
    from sotbus.machine.files import first_line

    return first_line("/proc/sys/kernel/random/boot_id")


def mountinfo(path: str) -> str:
    return _read(path).decode("utf-8", "surrogateescape")


def open_mount_changes(path: str) -> int:
    return os.open(path, os.O_RDONLY)


def has_global_ipv6() -> bool:
    return any(line.split()[3] == GLOBAL_SCOPE for line in _read_if_there(IPV6_ADDRESSES).splitlines())


def elapsed_s() -> float:
    return time.clock_gettime(CLOCK_BOOTTIME)


def booted_s(proc: str) -> float:
    for line in _read(f"{proc}/stat").splitlines():
        name, _, value = line.strip().partition(b" ")
        if name == b"btime" and value.isdigit():
            return float(value)
    raise OSError(errno.ENODATA, f"{proc}/stat has no btime field")


def age_s(start: int) -> float:
    return elapsed_s() - start / os.sysconf("SC_CLK_TCK")


def all_pids(proc: str) -> list[int]:
    return sorted(map(int, filter(str.isdigit, os.listdir(proc))))


def own_pids(proc: str) -> list[int]:
    pids = []
    for pid in all_pids(proc):
        try:
            if os.stat(f"{proc}/{pid}").st_uid == os.geteuid():
                pids.append(pid)
        except OSError:  # it has exited
            continue
    return pids


def shows_own_pid(proc: str) -> bool:
    return _read(f"{proc}/self/stat", STAT_BYTES).split(b" ", 1)[0] == b"%d" % os.getpid()


def stat_fields(pid: int | str, proc: str) -> list[str] | None:
    try:
        fd = os.open(f"{proc}/{pid}/stat", os.O_RDONLY | os.O_CLOEXEC)
        try:
            data = os.read(fd, STAT_BYTES)
        finally:
            os.close(fd)
    except ProcessLookupError:
        return None
    except FileNotFoundError:
        if proc == PROC and _is_hidden(int(pid)):
            raise PermissionError(errno.EPERM, f"/proc hides process {pid}") from None
        return None
    return data[data.rfind(b")") + 1 :].decode("ascii", "replace").split()


def _is_hidden(pid: int) -> bool:
    """Return whether a process exists although /proc has no entry for it (proc(5), ``hidepid=2``)."""
    if pid <= 0 or pid == os.getpid():
        return False
    try:
        os.kill(pid, 0)
    except (ProcessLookupError, OverflowError):
        return False
    except PermissionError:
        pass
    return True


def arguments(pid: int, proc: str, max_bytes: int) -> list[str]:
    with open(f"{proc}/{pid}/cmdline", "rb") as file:
        return [os.fsdecode(word) for word in file.read(max_bytes).removesuffix(b"\0").split(b"\0")]


def hide_arguments(words: Sequence[str]) -> None:
    """The package setproctitle would silently leave a long text in place, and its import is too slow for a send."""
    expected = b"".join(os.fsencode(word) + b"\0" for word in words)
    try:
        fields = stat_fields(os.getpid(), PROC) or []
        start = int(fields[ARGUMENTS_END_FIELD]) - len(expected)
        with open(f"{PROC}/self/mem", "r+b", buffering=0) as memory:
            if os.pread(memory.fileno(), len(expected), start) == expected:
                os.pwrite(memory.fileno(), bytes(len(expected)), start)
    except (OSError, IndexError):  # a sandbox may withhold either file
        pass


def environ(pid: int, proc: str) -> dict[str, str]:
    data = _read(f"{proc}/{pid}/environ")[:ENVIRON_BYTES].rstrip(b"\0")  # a changed process title leaves padding
    pairs = [entry.partition("=") for entry in data.decode("utf-8", "surrogateescape").split("\0")]
    return {name: value for name, _, value in pairs if name}


def pid_namespace(pid: int | str, proc: str) -> str | None:
    try:
        link = os.readlink(f"{proc}/{pid}/ns/pid")
    except OSError:
        return None
    digits = link[5:-1] if link.startswith("pid:[") and link.endswith("]") else ""
    return digits if digits.isascii() and digits.isdigit() else None


def executable(pid: int, proc: str) -> tuple[str, str]:
    link = f"{proc}/{pid}/exe"
    return os.path.basename(os.readlink(link)).removesuffix(" (deleted)"), link


def working_folder(pid: int, proc: str) -> str:
    return os.readlink(f"{proc}/{pid}/cwd")


def open_files(pid: int, proc: str) -> list[str]:
    paths = []
    for fd in os.listdir(f"{proc}/{pid}/fd"):
        try:
            paths.append(os.readlink(f"{proc}/{pid}/fd/{fd}"))
        except OSError:  # it was closed meanwhile
            continue
    return paths


def thread_progress(native_id: int) -> Hashable:
    """Return the thread's user time and its counts of reads and writes (proc(5), /proc/[pid]/task/[tid])."""
    task = f"/proc/self/task/{native_id}"
    fields = _read_if_there(f"{task}/stat", STAT_BYTES).rpartition(b")")[2].split()
    if len(fields) < 12:
        return ()  # no proc file system
    return (fields[11], _read_if_there(f"{task}/io", STAT_BYTES)) if fields[0] in WAITING_STATES else None


def open_pidfd(pid: int) -> int:
    """This fails with conda's Python, on Linux before 5.3, and under a seccomp filter."""
    if not hasattr(os, "pidfd_open"):
        raise OSError(errno.ENOSYS, "this Python has no pidfd_open")
    return os.pidfd_open(pid)


def adopt_orphans() -> bool:
    try:
        import ctypes
    except ImportError:  # a Python that was built without libffi
        return False
    library = libc()
    return library is not None and library.prctl(PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0


def peer_credentials(sock: HasOptions) -> tuple[int, int, int]:
    import socket

    if not hasattr(socket, "SO_PEERCRED"):
        raise OSError(errno.ENOTSUP, f"{sys.platform} does not support socket peer credentials")
    data = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, UCRED_BYTES)
    pid, uid, gid = (int.from_bytes(data[at : at + 4], sys.byteorder) for at in (0, 4, 8))
    return pid, uid, gid


def peer_pidfd(sock: HasOptions) -> int:
    try:
        return int.from_bytes(sock.getsockopt(SOL_SOCKET, SO_PEERPIDFD, 4), sys.byteorder, signed=True)
    except OSError:  # an older kernel, or the process has exited
        return -1


def tcp_peer_uid(sock: socket.socket) -> int:
    from sotbus.machine.tcp_owner import find_peer_uid

    return find_peer_uid(sock)


def sync_file(fd: int, *, data_only: bool = False) -> None:
    if data_only:
        os.fdatasync(fd)
    else:
        os.fsync(fd)


def refresh_status(fd: int) -> None:
    try:
        import ctypes
    except ImportError:  # a Python that was built without libffi
        return
    statx = getattr(libc(), "statx", None)  # since glibc 2.28
    if statx is not None:
        status = ctypes.create_string_buffer(STATX_BYTES)
        statx(fd, b"", AT_EMPTY_PATH | AT_STATX_FORCE_SYNC, STATX_BASIC_STATS, status)


def has_open_writers(path: str) -> bool:
    from sotbus.machine import open_writers

    return open_writers.has_open_writers(path)


def holds_lock(fd: int) -> bool:
    return b"\nlock:" in _read_if_there(f"/proc/self/fdinfo/{fd}")


def resident_bytes() -> int:
    with open(f"{PROC}/self/statm", "rb") as file:
        return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def allow_open_files() -> None:
    import resource

    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    except (OSError, ValueError):  # above fs.nr_open
        return


def libc() -> ctypes.CDLL | None:
    import ctypes

    try:
        return ctypes.CDLL(None, use_errno=True)
    except OSError:  # a static build
        return None


def _read(path: str, size: int = -1) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.read(size)


def _read_if_there(path: str, size: int = -1) -> bytes:
    try:
        return _read(path, size)
    except OSError:
        return b""
