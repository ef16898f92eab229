"""Notices that a mailbox grew: by inotify(7) where every writer runs on this kernel, else by a check at intervals.

inotify reports what processes of this machine do, so it is trusted on a local disk and on tmpfs only: on NFS another
machine's append makes no event, and an overlay or a FUSE file system may hide writers. Where it is trusted the file is
still checked now and then, in case an event is lost.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import os
import struct
from typing import TYPE_CHECKING, NamedTuple

import trio

from sotbus.comm.folder import fresh_stat
from sotbus.machine import file_systems

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from sotbus.comm.folder import Folder
    from sotbus.machine.box import Box
    from sotbus.runtime.mount_limits import Worker

SLOW_POLL_S = 10.0
"""Interval of checks beside inotify."""

IN_MODIFY, IN_MOVED_TO, IN_CREATE, IN_MOVE_SELF, IN_Q_OVERFLOW, IN_IGNORED = 0x2, 0x80, 0x100, 0x800, 0x4000, 0x8000
IN_ONLYDIR = 0x1000000
_EVENT = struct.Struct("iIII")
"""wd, mask, cookie, and the length of the name that follows (inotify(7))."""

READ_BYTES = 1 << 16


class Signature(NamedTuple):
    """What changes when a mailbox grows or is replaced."""

    device: int
    inode: int
    size: int
    changed_ns: int


def signature_of(path: str) -> Signature | None:
    """None if the file cannot be opened. It may block."""
    there = fresh_stat(path)
    return there and Signature(there.st_dev, there.st_ino, there.st_size, there.st_mtime_ns)


class MailWatch:
    """One handle's inbox, watched. :meth:`wait` returns when it may have grown since the wait before.

    The inbox may be absent, may be made later, and may be replaced by a rename; so may its folder.

    :param worker: does the checks, which may block.
    """

    def __init__(self, folder: Folder, handle: str, box: Box, worker: Worker) -> None:
        self.path = folder.inbox(handle)
        self._folder = folder.inboxes
        self._name = os.fsencode(os.path.basename(self.path))
        self._box = box
        self._worker = worker
        self._every_s = file_systems.UNKNOWN.watch_interval_s
        self._fd = -1
        self._wd = -1
        self._seen: Signature | None = None
        self._next_check: float | None = None
        self.closed = False

    def __repr__(self) -> str:
        how = "closed" if self.closed else "inotify" if self._wd >= 0 else f"a check every {self._every_s:g} s"
        return f"<MailWatch {self.path} by {how}>"

    def __del__(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)

    async def wait(self) -> None:
        """Return at once the first time, later when the inbox may have grown since this last returned.

        It may return without a new line; it never misses one that was filed after it last returned.

        *Errors*: :class:`trio.ClosedResourceError` once the watch is closed.
        *Cancellation*: changes nothing.
        """
        if self._next_check is None:
            self._note(await self._worker.run(self._arm))
            return
        while not self.closed:
            if await self._event():
                return
            before = self._seen
            self._note(await self._worker.run(self._arm))
            if self._seen != before:
                return
        raise trio.ClosedResourceError("this watch is closed")

    async def _event(self) -> bool:
        """Wait for an event about the inbox (True), or until the next check is due (False)."""
        assert self._next_check is not None
        with trio.move_on_at(self._next_check):
            while self._wd >= 0:
                await trio.lowlevel.wait_readable(self._fd)
                if self._drain():
                    return True
            await trio.sleep_until(self._next_check)
        return False

    def _note(self, seen: Signature | None) -> None:
        self._seen = seen
        self._next_check = trio.current_time() + (SLOW_POLL_S if self._wd >= 0 else self._every_s)

    def close(self) -> None:
        """Close the descriptor; a wait that is under way ends with ClosedResourceError."""
        fd, self._fd, self._wd, self.closed = self._fd, -1, -1, True
        if fd >= 0:
            trio.lowlevel.notify_closing(fd)
            os.close(fd)

    def _arm(self) -> Signature | None:
        """In a thread: watch the folder that has the inbox's name now, then check the inbox: so no change is missed."""
        kind = file_systems.of_mount(self._box.mount_of(self._folder))
        self._every_s = kind.watch_interval_s
        if not kind.coherent or os.path.islink(self.path) or not self._add_watch():
            self._wd = -1
        return signature_of(self.path)

    def _add_watch(self) -> bool:
        """Watch the folder; returns whether that is possible."""
        if self.closed:
            return False
        self._fd, self._wd = _watch_folder(self._fd, self._wd, self._folder)
        return self._wd >= 0

    def _drain(self) -> bool:
        """Read all events; returns whether any can be about the inbox."""
        about = False
        for wd, mask, name in _events(self._fd):
            if mask & IN_Q_OVERFLOW or (wd == self._wd and name == self._name):
                about = True
            elif wd == self._wd and mask & (IN_IGNORED | IN_MOVE_SELF):  # another folder may have the name
                about, self._wd, self._next_check = True, -1, trio.current_time()
        return about


class Watches:
    """Several mailboxes, watched as one; as :class:`MailWatch`."""

    def __init__(self, several: Sequence[MailWatch]) -> None:
        self._several = several

    @property
    def closed(self) -> bool:
        return any(watch.closed for watch in self._several)

    @trio.lowlevel.enable_ki_protection  # Ctrl-C inside start_soon would leave a coroutine that never runs
    async def wait(self) -> None:
        """Return when any of them may have grown. *Errors* and *Cancellation*: as of :meth:`MailWatch.wait`."""
        if len(self._several) == 1:
            await self._several[0].wait()
            return

        async def wait_for(watch: MailWatch) -> None:
            with contextlib.suppress(trio.ClosedResourceError):
                await watch.wait()
            any_of_them.cancel_scope.cancel()

        try:
            async with trio.open_nursery() as any_of_them:
                for watch in self._several:
                    any_of_them.start_soon(wait_for, watch)
        except BaseExceptionGroup as group:  # callers expect one error, and Ctrl-C is KeyboardInterrupt itself
            errors = [one for one in group.exceptions if not isinstance(one, trio.Cancelled)]
            raise (errors or group.exceptions)[0] from None
        if self.closed:
            raise trio.ClosedResourceError("this watch is closed")

    def close(self) -> None:
        """Close all of them."""
        for watch in self._several:
            watch.close()


class FolderWatch:
    """Reports which files of a folder were written, without waiting. For one worker thread at a time."""

    def __init__(self, folder: str, box: Box) -> None:
        self._folder = folder
        self._box = box
        self._fd = self._wd = -1
        self._is_trusted = False

    def __del__(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)

    def written(self) -> set[str] | None:
        """Return the paths that were written or replaced since the last call; None if any file may have been."""
        before = self._wd
        self._fd, self._wd = _watch_folder(self._fd, before, self._folder)  # another folder may have the name by now
        if self._wd < 0:
            return None
        events = set(_events(self._fd))
        if self._wd != before:
            self._is_trusted = file_systems.of_mount(self._box.mount_of(self._folder)).coherent
        if self._wd != before or not self._is_trusted or any(mask & IN_Q_OVERFLOW for _, mask, _ in events):
            return None
        return {f"{self._folder}/{os.fsdecode(name)}" for _, _, name in events}


def _watch_folder(fd: int, wd: int, folder: str) -> tuple[int, int]:
    """Watch the folder that has this path now, instead of ``wd``. Returns the inotify descriptor and the watch.

    Both are -1 until they exist, and the watch also after a failure.
    """
    calls = _inotify()
    if calls is not None and fd < 0:
        fd = calls.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
    if calls is None or fd < 0:
        return -1, -1
    mask = IN_MODIFY | IN_MOVED_TO | IN_CREATE | IN_MOVE_SELF | IN_ONLYDIR
    new = int(calls.inotify_add_watch(fd, os.fsencode(folder), mask))
    if wd not in (-1, new):
        calls.inotify_rm_watch(fd, wd)
    return fd, new


def _events(fd: int) -> Iterator[tuple[int, int, bytes]]:
    """Read the queued events: the watch, the mask and the file name of each."""
    with contextlib.suppress(BlockingIOError):
        while True:
            data, at = os.read(fd, READ_BYTES), 0
            while at < len(data):
                wd, mask, _, length = _EVENT.unpack_from(data, at)
                at += _EVENT.size + length
                yield wd, mask, data[at - length : at].rstrip(b"\0")


@functools.cache
def _inotify() -> ctypes.CDLL | None:
    """The C library, where it has inotify."""
    try:
        calls = ctypes.CDLL(None, use_errno=True)
        calls.inotify_init1.argtypes = [ctypes.c_int]
        calls.inotify_add_watch.argtypes = [ctypes.c_int, ctypes.c_char_p, ctypes.c_uint32]
        calls.inotify_rm_watch.argtypes = [ctypes.c_int, ctypes.c_int]
    except (OSError, AttributeError):
        return None
    return calls
