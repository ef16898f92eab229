"""Reports of changes to files and folders, by inotify(7). Without it no watch can be made, so callers poll."""

from __future__ import annotations

import contextlib
import ctypes
import functools
import os
import struct
from collections.abc import Iterator

from sotbus.machine import system

IN_MODIFY, IN_MOVED_TO, IN_CREATE, IN_MOVE_SELF, IN_Q_OVERFLOW, IN_IGNORED = 0x2, 0x80, 0x100, 0x800, 0x4000, 0x8000
IN_ONLYDIR = 0x1000000
NEW_NAMES = IN_MOVED_TO | IN_CREATE | IN_MOVE_SELF | IN_ONLYDIR
"""The mask for a folder's new entries, and for its own move."""

_EVENT = struct.Struct("iIII")
"""The header of an inotify event: wd, mask, cookie, and the length of the name that follows (inotify(7))."""

READ_BYTES = 1 << 16


def watch(fd: int, wd: int, path: str, mask: int) -> tuple[int, int]:
    """Make inotify watch the file or folder that is now at ``path``, in place of the earlier watch ``wd``.

    Return the inotify file descriptor, which is created if ``fd`` is -1, and the new watch descriptor. Either is -1 if
    it could not be created.
    """
    calls = _inotify()
    if calls is not None and fd < 0:
        fd = calls.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
    if calls is None or fd < 0:
        return -1, -1
    new = int(calls.inotify_add_watch(fd, os.fsencode(path), mask))
    if wd not in (-1, new):
        calls.inotify_rm_watch(fd, wd)
    return fd, new


def read_events(fd: int) -> Iterator[tuple[int, int, bytes]]:
    """Read the pending inotify events, and yield the watch descriptor, the mask and the file name of each."""
    with contextlib.suppress(BlockingIOError):
        while True:
            data, at = os.read(fd, READ_BYTES), 0
            while at < len(data):
                wd, mask, _, length = _EVENT.unpack_from(data, at)
                at += _EVENT.size + length
                yield wd, mask, data[at - length : at].rstrip(b"\0")


@functools.cache
def _inotify() -> ctypes.CDLL | None:
    """Return the C library if it has inotify, or else None."""
    calls = system.libc()
    if calls is None:
        return None
    try:
        calls.inotify_init1.argtypes = [ctypes.c_int]
        calls.inotify_add_watch.argtypes = [ctypes.c_int, ctypes.c_char_p, ctypes.c_uint32]
        calls.inotify_rm_watch.argtypes = [ctypes.c_int, ctypes.c_int]
    except AttributeError:
        return None
    return calls
