"""The macOS equivalents of /proc and /etc/machine-id. This module is imported only on macOS."""

from __future__ import annotations

import ctypes
import errno
import os
import re
import uuid
from collections.abc import Iterator
from contextlib import contextmanager

import psutil

DATA_VOLUME = "/System/Volumes/Data"
"""The mount point of macOS's data volume.

Its folders also appear in ``/`` through firmlinks, a kind of link that realpath(3) does not resolve.
"""

HOST_UUID_WAIT_S = 5


def host_uuid() -> str | None:
    """Return the hardware UUID in upper case (gethostuuid(2)), or None if it cannot be read."""
    raw, timeout = ctypes.create_string_buffer(16), (ctypes.c_long * 2)(HOST_UUID_WAIT_S, 0)
    if ctypes.CDLL(None).gethostuuid(raw, timeout) != 0:
        return None
    return str(uuid.UUID(bytes=raw.raw)).upper()


def boot_uuid() -> str | None:
    """Return the boot session UUID, or None if it cannot be read."""
    text = ctypes.create_string_buffer(64)
    size = ctypes.c_size_t(len(text))
    if ctypes.CDLL(None).sysctlbyname(b"kern.bootsessionuuid", text, ctypes.byref(size), None, ctypes.c_size_t(0)) != 0:
        return None
    return text.value.decode("ascii", "replace") or None


def mountinfo() -> str:
    """Return the mount table in the format of proc_pid_mountinfo(5). *Errors*: OSError."""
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


def stat_fields(pid: int) -> list[str]:
    """Return a process's state, parent, session, terminal and start time, laid out as in proc_pid_stat(5).

    *Errors*: OSError.

    The start is in whole seconds since the epoch.
    """
    with _process(pid) as process, process.oneshot():
        state = {psutil.STATUS_ZOMBIE: "Z", psutil.STATUS_STOPPED: "T"}.get(process.status(), "S")
        terminal = process.terminal()
        device = os.stat(terminal).st_rdev if terminal and os.path.exists(terminal) else 0
        return list(map(str, (state, process.ppid(), 0, os.getsid(pid), device, *[0] * 14, _start(process))))


def arguments(pid: int) -> list[str]:
    """Return a process's command line, or ``[]`` for another user's process, such as login(1) or launchd.

    *Errors*: OSError.
    """
    try:
        with _process(pid) as process:
            return process.cmdline()
    except PermissionError:
        return []


def environ(pid: int) -> dict[str, str]:
    """Return the environment that a process was started with. *Errors*: OSError."""
    with _process(pid) as process:
        return process.environ()


def _start(process: psutil.Process) -> int:
    """Return a process's start time as the kernel recorded it.

    Recent versions of psutil shift the result of ``create_time()`` when the clock is set. A process is identified by
    its pid and start time, so a live lock holder would then look dead.
    """
    try:
        return int(vars(process)["_proc"].create_time(monotonic=True))
    except (KeyError, AttributeError, TypeError):
        return int(process.create_time())


@contextmanager
def _process(pid: int) -> Iterator[psutil.Process]:
    try:
        yield psutil.Process(pid)
    except (psutil.NoSuchProcess, OverflowError) as error:
        raise ProcessLookupError(errno.ESRCH, f"no such process: {pid}") from error
    except psutil.Error as error:
        raise PermissionError(errno.EPERM, f"process {pid} cannot be read") from error
