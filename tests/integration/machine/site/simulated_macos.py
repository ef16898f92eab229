"""macOS, as far as sotbus can tell. The Python of ``support.macos`` calls :func:`begin` when it starts.

psutil stays real, and reads Linux's /proc. These variables change the Mac:

- ``TEST_MOUNT=TYPE:PATH`` adds a mount.
- ``TEST_SYNC_ERROR`` is the error of F_FULLFSYNC. If ``~/syncs`` exists, it lists the syncs.
- ``TEST_CLOCK_STEP`` is the number of seconds by which the clock has been set.
- ``TEST_HOST_NAME`` is the host name that the network has given it.
- ``TEST_BROKEN`` names a call that gives a wrong answer.
- ``TEST_HIDE_FROM_TESTS=1`` hides Linux's files from the code of the tests too.
"""

import _socket
import ctypes
import errno
import fcntl
import mmap
import os
import resource
import select
import struct
import sys
import time
import types
from functools import wraps

from simulation import PIDFD_CALLS, called_by_sotbus, conda, refuse, remove, set_platform

HOST_UUID = "0a1b2c3d4e5f60718293a4b5c6d7e8f9"
F_FULLFSYNC = 51
NO_SUCH_PID = 1 << 30
OPEN_MAX = 10_240
INOTIFY_CALLS = {"x86_64": (253, 294), "aarch64": (26,)}
LINUX_FILES = ("/proc", "/sys/", "/run/user", "/etc/machine-id")

CLOCK_BOOTTIME = 7

NAP_EVERY_S, NAP_S = 2.0, 0.1
"""The Mac dozes off all the time: the monotonic clock stops for ``NAP_S``, and the others run on."""


def is_broken(call):
    return os.environ.get("TEST_BROKEN") == call


def begin():
    sockets()  # before anything imports socket
    import psutil

    refuse((*PIDFD_CALLS, *INOTIFY_CALLS[os.uname().machine]))
    set_platform("darwin")
    conda()
    remove(os, "fdatasync posix_fadvise posix_fallocate O_DIRECT O_NOATIME")
    remove(fcntl, "F_SETLEASE F_SETSIG")
    files()
    host_name()
    syncs()
    clocks()
    limits()
    library()
    processes(psutil)


def files():
    def check(path):
        if not isinstance(path, int | None) and os.fsdecode(path).startswith(LINUX_FILES):
            return FileNotFoundError(errno.ENOENT, "No such file or directory", path)
        return None

    def audit(event, arguments):
        if event in ("open", "os.listdir", "os.scandir") and (error := check(arguments[0])) and called_by_sotbus():
            raise error

    def guarded(call):  # these raise no audit event
        @wraps(call)
        def checked(path, *args, **kwargs):
            if (error := check(path)) and called_by_sotbus():
                raise error
            return call(path, *args, **kwargs)

        for supported in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
            supported.update([checked] if call in supported else [])
        return checked

    sys.addaudithook(audit)
    os.readlink, os.stat, os.lstat = map(guarded, (os.readlink, os.stat, os.lstat))


def sockets():
    """The pid of a peer is gone once it has closed, and poll(2) reports nothing for an empty mask."""
    real_poll, so_peercred = select.poll, _socket.SO_PEERCRED

    class Socket(_socket.socket):
        __slots__ = ()

        def getsockopt(self, level, option, *size):
            if level != 0 or self.family != _socket.AF_UNIX:
                return super().getsockopt(level, option, *size)
            pid, uid, gid = struct.unpack("iII", super().getsockopt(_socket.SOL_SOCKET, so_peercred, 12))
            if (option, *size) == (1, 76):
                return struct.pack("IIh16I", 0, uid, 1, gid, *[0] * 15)
            assert (option, *size) == (2, 4)
            hang_up = real_poll()
            hang_up.register(self, 0)
            if hang_up.poll(0):
                raise OSError(errno.ENOTCONN, "Socket is not connected")
            return struct.pack("i", NO_SUCH_PID if is_broken("peer") else pid)

    class Poll:
        def __init__(self):
            self._real = real_poll()
            self.poll, self.modify, self.unregister = self._real.poll, self._real.modify, self._real.unregister

        def register(self, fd, events):
            if events:
                self._real.register(fd, events)

    _socket.socket = Socket
    select.poll = staticmethod(lambda: Poll() if called_by_sotbus() else real_poll())
    remove(_socket, "SO_PEERCRED")


def host_name():
    if name := os.environ.get("TEST_HOST_NAME"):
        real = os.uname()
        os.uname = lambda: os.uname_result((real[0], name, *real[2:]))


def syncs():
    def log_sync(how, fd):
        if os.path.exists(path := os.path.expanduser("~/syncs")):
            with open(path, "a") as log:
                print(how, os.path.basename(os.readlink(f"/proc/self/fd/{fd}")), file=log)

    def control(fd, command, *args, real=fcntl.fcntl):
        if command != F_FULLFSYNC:
            return real(fd, command, *args)
        if name := os.environ.get("TEST_SYNC_ERROR"):
            raise OSError(getattr(errno, name), name)
        return log_sync("full", fd)

    fcntl.fcntl, os.fsync = control, lambda fd: log_sync("plain", fd)


def clocks():
    """During sleep ``time.monotonic()`` stops, and ``CLOCK_MONOTONIC`` and the wall clock run on.

    The file ``slept`` of this Python holds the seconds of long sleeps, for all its processes.
    """
    with open(f"{sys.prefix}/slept", "rb") as file:
        slept = memoryview(mmap.mmap(file.fileno(), 8, prot=mmap.PROT_READ)).cast("d")
    wall, awake, read = time.time, time.monotonic, time.clock_gettime

    def monotonic():
        naps, since_s = divmod(awake(), NAP_EVERY_S)
        return naps * (NAP_EVERY_S - NAP_S) + max(0.0, since_s - NAP_S)

    def clock_gettime(clock):
        if clock != time.CLOCK_MONOTONIC:
            return read(clock)
        return read(CLOCK_BOOTTIME) + slept[0] - 3600 * is_broken("clock")

    # Callable objects, because a plain function would become a method of a class that keeps it.
    time.monotonic = time.perf_counter = staticmethod(monotonic)
    time.monotonic_ns = staticmethod(lambda: int(monotonic() * 1e9))
    time.time = staticmethod(lambda: wall() + slept[0])
    time.time_ns = staticmethod(lambda real=time.time_ns: real() + int(slept[0] * 1e9))
    time.clock_gettime = clock_gettime


def limits():
    """The hard limit of open files is "unlimited", but a soft limit above ``OPEN_MAX`` is refused."""
    get, put = resource.getrlimit, resource.setrlimit

    def getrlimit(kind):
        if is_broken("child") and "SOTBUS_SELF_TEST" in os.environ:
            raise RuntimeError(f"more than a terminal holds: {os.environ['HOME'] * 10_000}")
        is_shown = kind == resource.RLIMIT_NOFILE and called_by_sotbus()
        return (get(kind)[0], resource.RLIM_INFINITY) if is_shown else get(kind)

    def setrlimit(kind, wanted):
        if kind != resource.RLIMIT_NOFILE or not called_by_sotbus():
            return put(kind, wanted)
        if not 0 <= wanted[0] <= OPEN_MAX:
            raise ValueError("current limit exceeds maximum limit")
        return put(kind, (wanted[0], get(kind)[1]))

    resource.getrlimit, resource.setrlimit = getrlimit, setrlimit


def library():
    class MacLibc:
        def gethostuuid(self, buffer, _timeout):
            buffer.raw = bytes.fromhex(HOST_UUID)
            return -is_broken("gethostuuid")

        def sysctlbyname(self, name, buffer, *_):
            assert name == b"kern.bootsessionuuid"
            with open("/proc/sys/kernel/random/boot_id", "rb") as file:
                buffer.value = file.read().strip()
            return 0

    class Library(ctypes.CDLL):
        def __new__(cls, *args, **kwargs):  # noqa: ARG004
            return MacLibc() if called_by_sotbus() else super().__new__(cls)

    ctypes.CDLL = Library


def processes(psutil):
    def disk_partitions(**_):
        mounts = ["apfs:/", "devfs:/dev", "apfs:/System/Volumes/Data", *os.environ.get("TEST_MOUNT", "").splitlines()]
        return [
            types.SimpleNamespace(device="/dev/disk3", fstype=kind, mountpoint=point, opts="rw")
            for kind, point in (mount.split(":", 1) for mount in mounts)
        ]

    class Process(psutil._psplatform.Process):
        def create_time(self, monotonic=False):
            return super().create_time() + (0 if monotonic else int(os.environ.get("TEST_CLOCK_STEP", "0")))

        def cmdline(self):
            """macOS withholds the arguments of root's processes."""
            if self.pid == 1 or self.name() == "su":
                raise psutil.AccessDenied(self.pid)
            return super().cmdline()

        def environ(self):
            """macOS withholds the environment of its own programs, such as the shells."""
            return {} if self.exe().endswith("sh") else super().environ()

        def cwd(self):
            if is_broken("cwd"):
                raise RuntimeError(f"a message with {os.environ['HOME']}")
            return super().cwd()

    psutil.disk_partitions, psutil._psplatform.Process = disk_partitions, Process
