"""Simulates the system named by TEST_PLATFORM in every Python that has this folder on its PYTHONPATH."""

import ctypes
import errno
import fcntl
import os
import signal
import sys
import time
import types

HOST_UUID = "0a1b2c3d4e5f60718293a4b5c6d7e8f9"
BOOT_UUID = b"B007B007-1111-2222-3333-444444444444"
F_FULLFSYNC = 51


def called_by_sotbus():
    frame = sys._getframe(2)
    while frame.f_globals.get("__name__", "").startswith(("pathlib", "genericpath", "posixpath")):
        frame = frame.f_back
    return frame.f_globals.get("__name__", "").startswith("sotbus")


def set_platform(name):
    """Only sotbus sees the name: trio and psutil must go on using this kernel."""

    class Sys(types.ModuleType):
        def __getattribute__(self, attribute):  # Python 3.14 optimises a module's property away
            if attribute == "platform":
                return name if called_by_sotbus() else "linux"
            return super().__getattribute__(attribute)

    sys.__class__ = Sys


def remove(module, names):
    for name in names.split():
        vars(module).pop(name, None)


def conda():
    remove(os, "pidfd_open memfd_create copy_file_range P_PIDFD")
    remove(signal, "pidfd_send_signal")


def refuse_pidfds(number):
    """A real seccomp filter for pidfd_send_signal (424) and pidfd_open (434)."""
    import struct

    load, equals, answer = 0x20, 0x15, 0x06
    steps = [(load, 0, 0, 0), (equals, 2, 0, 424), (equals, 1, 0, 434), (answer, 0, 0, 0x7FFF0000)]
    steps.append((answer, 0, 0, 0x50000 | number))
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    prctl = ctypes.CDLL(None).prctl
    assert prctl(38, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0  # PR_SET_NO_NEW_PRIVS
    assert prctl(22, ctypes.c_ulong(2), struct.pack("HP", len(steps), ctypes.addressof(code))) == 0  # PR_SET_SECCOMP


def windows():
    set_platform("win32")
    sys.modules.update(dict.fromkeys(["fcntl", "pwd", "grp", "resource", "termios"]))
    remove(os, "geteuid getsid O_NOFOLLOW")


class MacLibc:
    def gethostuuid(self, buffer, _timeout):
        buffer.raw = bytes.fromhex(HOST_UUID)
        return 0

    def sysctlbyname(self, name, buffer, *_):
        buffer.value = {b"kern.bootsessionuuid": BOOT_UUID}[name]
        return 0


def macos():
    """TEST_MOUNT=TYPE:PATH adds a mount. TEST_SYNC_ERROR fails F_FULLFSYNC. ~/syncs lists the syncs."""
    import _socket
    import builtins

    import psutil

    set_platform("darwin")
    conda()
    remove(os, "fdatasync pipe2 posix_fadvise posix_fallocate O_DIRECT O_PATH O_TMPFILE O_NOATIME")
    remove(fcntl, "F_SETLEASE F_SETSIG F_OFD_SETLK")
    remove(time, "CLOCK_BOOTTIME")
    remove(_socket, "SO_PEERCRED")

    def without_linux_files(call):
        def checked(path, *args, **kwargs):
            if str(path).startswith(("/proc", "/sys/", "/run/", "/etc/machine-id")) and called_by_sotbus():
                raise FileNotFoundError(errno.ENOENT, "No such file or directory", path)
            return call(path, *args, **kwargs)

        return checked

    builtins.open, os.open, os.readlink, os.stat = map(without_linux_files, (open, os.open, os.readlink, os.stat))

    def log_sync(how, fd):
        with open(os.path.expanduser("~/syncs"), "a") as log:
            print(how, os.path.basename(os.readlink(f"/proc/self/fd/{fd}")), file=log)

    def control(fd, command, *args, real=fcntl.fcntl):
        if command != F_FULLFSYNC:
            return real(fd, command, *args)
        if name := os.environ.get("TEST_SYNC_ERROR"):
            raise OSError(getattr(errno, name), name)
        return log_sync("full", fd)

    fcntl.F_FULLFSYNC, fcntl.fcntl, os.fsync = F_FULLFSYNC, control, lambda fd: log_sync("plain", fd)

    class Library(ctypes.CDLL):
        def __new__(cls, *args, **kwargs):  # noqa: ARG004
            return MacLibc() if called_by_sotbus() else super().__new__(cls)

    ctypes.CDLL = Library
    mounts = ["apfs:/", "devfs:/dev", "apfs:/System/Volumes/Data", *os.environ.get("TEST_MOUNT", "").splitlines()]
    psutil.disk_partitions = lambda **_: [
        types.SimpleNamespace(device="/dev/disk3", fstype=kind, mountpoint=point, opts="rw")
        for kind, point in (mount.split(":", 1) for mount in mounts)
    ]

    class Process(psutil._psplatform.Process):
        def create_time(self, monotonic=False):
            return super().create_time() + (0 if monotonic else int(os.environ.get("TEST_CLOCK_STEP", "0")))

        def cmdline(self):
            if self.pid == 1:
                raise psutil.AccessDenied(1)
            return super().cmdline()

    psutil._psplatform.Process = Process


{
    "linux": lambda: None,
    "conda": conda,
    "old-kernel": lambda: refuse_pidfds(errno.ENOSYS),
    "seccomp": lambda: refuse_pidfds(errno.EPERM),
    "macos": macos,
    "windows": windows,
}[os.environ["TEST_PLATFORM"]]()
