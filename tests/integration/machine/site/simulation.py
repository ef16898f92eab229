"""Makes this Python look like that of another system. Only sotbus's own code sees the other system's files and name."""

import ctypes
import errno
import fcntl
import os
import resource
import signal
import sys
import time
import types

PRODUCT_SCRIPTS = ("/jobs/supervisor.py", "/antigravity/relay.py")
TESTS = os.path.abspath(f"{__file__}/../../../..")
LIBRARY = (os.path.dirname(os.__file__), "<frozen ")


def called_by_sotbus():
    """Whether sotbus has called the function that asks, perhaps through the standard library, but not by an import."""
    frame = sys._getframe(1).f_back
    while frame and (path := frame.f_code.co_filename).startswith(LIBRARY) and "-packages/" not in path:
        if "importlib" in path:
            return False
        frame = frame.f_back
    if frame is None:
        return False
    if os.environ.get("TEST_HIDE_FROM_TESTS") and path.startswith(TESTS):
        return not path.startswith(os.path.dirname(__file__)) and not path.endswith("/fork_server.py")
    name = frame.f_globals.get("__name__", "")
    return name.startswith("sotbus") or name in ("system", "<run_path>") or path.endswith(PRODUCT_SCRIPTS)


def set_platform(name):
    """Only sotbus sees the name: trio and psutil must go on using this kernel."""

    class Sys(types.ModuleType):
        def __new__(cls, *args):  # importlib makes each module with type(sys)
            return types.ModuleType(*args)

        def __getattribute__(self, attribute):  # Python 3.14 optimises a module's property away
            if attribute == "platform":
                return name if sys._getframe(1).f_globals.get("__name__", "").startswith("sotbus") else "linux"
            return super().__getattribute__(attribute)

    sys.__class__ = Sys


def remove(module, names):
    for name in names.split():
        vars(module).pop(name, None)


def conda():
    """conda-forge's 3.11.9 and 3.12.3, which were built with the headers of Linux 2.6."""
    remove(os, "pidfd_open memfd_create copy_file_range getrandom P_PIDFD O_PATH O_TMPFILE SEEK_DATA SEEK_HOLE")
    remove(fcntl, "F_OFD_GETLK F_OFD_SETLK F_OFD_SETLKW F_GETPIPE_SZ F_SETPIPE_SZ")
    remove(time, "CLOCK_BOOTTIME CLOCK_TAI")
    remove(resource, "prlimit")
    remove(signal, "pidfd_send_signal")


PIDFD_CALLS = (424, 434)
"""pidfd_send_signal and pidfd_open, on every architecture."""


def refuse(calls, number=errno.ENOSYS):
    """Install a real seccomp filter that fails these system calls."""
    import struct

    load, equals, answer = 0x20, 0x15, 0x06
    steps = [(load, 0, 0, 0), *((equals, len(calls) - at, 0, call) for at, call in enumerate(calls))]
    steps += [(answer, 0, 0, 0x7FFF0000), (answer, 0, 0, 0x50000 | number)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    prctl = ctypes.CDLL(None).prctl
    assert prctl(38, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0  # PR_SET_NO_NEW_PRIVS
    assert prctl(22, ctypes.c_ulong(2), struct.pack("HP", len(steps), ctypes.addressof(code))) == 0  # PR_SET_SECCOMP


def windows():
    set_platform("win32")
    sys.modules.update(dict.fromkeys(["fcntl", "pwd", "grp", "resource", "termios"]))
    remove(os, "geteuid getsid O_NOFOLLOW")
