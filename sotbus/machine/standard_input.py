"""The test of whether standard input is meant for this command, or was only inherited, as in a ``while read`` loop.

Nothing here reads from it. Every ``sotbus send`` imports this module, so it avoids slow imports.
"""

from __future__ import annotations

import os
import stat
import sys
from typing import TYPE_CHECKING

from sotbus.machine import PROC, system

if TYPE_CHECKING:
    from collections.abc import Iterator

WAITING_WRAPPERS = ("timeout", "time", "flock", "uv", "pixi")
"""The programs that run a command as their child, and keep its standard input open without reading it."""

EMPTY_WRITER_S = 1.0
"""Seconds in which a writer that has nothing to write, as in ``true | sotbus ...``, is expected to exit."""


def is_supplied() -> bool:
    """Return whether input was supplied to this command alone: a file, or a pipe that has or awaits data."""
    try:
        status = os.fstat(0)
    except OSError:
        return False
    if stat.S_ISREG(status.st_mode):
        return has_data() and is_file_at_start() and is_unshared()
    if not stat.S_ISFIFO(status.st_mode):
        return False
    if _is_readable(0):
        return has_data() and is_unshared()
    if not (is_unshared() and is_stream_of_neighbour(0, 1)):
        return False
    return not _is_readable(EMPTY_WRITER_S) or has_data()


def _is_readable(wait_s: float) -> bool:
    """Wait until standard input has data or has ended, and return whether it has."""
    from select import select

    return bool(select([0], [], [], wait_s)[0])


def has_data() -> bool:
    """Return whether standard input is a file, pipe or socket with unread bytes."""
    import fcntl
    import termios

    try:
        status = os.fstat(0)
        if stat.S_ISREG(status.st_mode):
            return status.st_size > os.lseek(0, 0, os.SEEK_CUR)
        return int.from_bytes(fcntl.ioctl(0, termios.FIONREAD, bytes(4)), sys.byteorder) > 0
    except OSError:
        return False


def is_file_at_start() -> bool:
    return stat.S_ISREG(os.fstat(0).st_mode) and os.lseek(0, 0, os.SEEK_CUR) == 0


def is_unshared() -> bool:
    """Return whether standard input is a file or an unnamed pipe that certainly is no other command's input too."""
    name = open_files(os.getpid())[:1]
    if not (name == [pipe_name(0)] or stat.S_ISREG(os.fstat(0).st_mode)):
        return False
    own, caller = _find_command()
    of_caller = open_files(caller)
    if _find_program(caller) != "fish":  # which keeps the input of a loop at another descriptor
        of_caller = of_caller[:1]
    is_visible = bool(name and of_caller)  # a pipe is not on macOS, and nothing is below sudo
    if not is_visible or name[0] in of_caller:
        return False
    return all(open_files(pid)[:1] != name for pid in system.own_pids(PROC) if pid not in own)


def is_stream_of_neighbour(fd: int, stream: int) -> bool:
    """Return whether a pipe is the standard input (0) or output (1) of another program of the same shell command."""
    if not stat.S_ISFIFO(os.fstat(fd).st_mode):
        return False
    return any(open_files(pid)[stream : stream + 1] == [pipe_name(fd)] for pid in _neighbours())


def _neighbours() -> Iterator[int]:
    """Yield the siblings and children of this command. A shell may have started a child before it executed sotbus."""
    own, caller = _find_command()
    try:
        pids = system.own_pids(PROC)
    except OSError:
        return
    yield from (pid for pid in pids if pid not in own and _find_parent(pid) in (caller, *own))


def _find_command() -> tuple[list[int], int]:
    """Return the processes of this command, which are this one and its wrappers, and the process that ran it."""
    own = [os.getpid()]
    caller = os.getppid()
    while _find_program(caller) in WAITING_WRAPPERS:
        own.append(caller)
        caller = _find_parent(caller)
    return own, caller


def _find_program(pid: int) -> str:
    """Return the file name of a process's program, or ``""`` if it cannot be seen."""
    try:
        return system.executable(pid, PROC)[0]
    except OSError:
        return ""


def _find_parent(pid: int) -> int:
    """Return the parent of a process, or -1 if it cannot be seen."""
    try:
        fields = system.stat_fields(pid, PROC)
    except OSError:
        return -1
    return int(fields[1]) if fields else -1


def pipe_name(fd: int) -> str:
    return f"pipe:[{os.fstat(fd).st_ino}]"


def open_files(pid: int) -> list[str]:
    """Return what a process has open, in the order of its descriptors; nothing if it cannot be seen."""
    try:
        return system.open_files(pid, PROC)
    except OSError:
        return []
