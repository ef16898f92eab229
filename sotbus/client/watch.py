"""Detection of new mail: by inotify(7) if every writer runs on this kernel, and otherwise by polling.

inotify reports only what local processes do, so it is trusted only on a local disk and on tmpfs. On NFS, another
machine's append causes no event, and an overlay or FUSE file system may hide writers. Even with inotify, the file is
polled occasionally in case an event is lost.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import trio

from sotbus.folder.mailbox.blocks import Signature, read_signature
from sotbus.machine import mounts
from sotbus.machine.inotify import (
    IN_IGNORED,
    IN_MODIFY,
    IN_MOVE_SELF,
    IN_MOVED_TO,
    IN_ONLYDIR,
    IN_Q_OVERFLOW,
    NEW_NAMES,
    read_events,
    watch,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.client.session.mail import SessionMailbox
    from sotbus.machine.box import Box
    from sotbus.machine.threads import Worker

SLOW_POLL_S = 10.0
"""The polling interval while inotify is in use, in seconds."""

PAUSED_POLL_S = 0.5
"""Seconds between two looks of a paused service at its pause."""


class MailWatch:
    """A watch on a reader's mailboxes. :meth:`wait` returns when any of them may have grown.

    A mailbox or its folder may be missing, created later, or replaced by a rename. The folder is watched only for
    that, so that other sessions' mail does not wake this process.

    :param worker: runs the checks, which may block.
    """

    def __init__(self, boxes: Sequence[SessionMailbox], worker: Worker) -> None:
        self._boxes = boxes
        self._worker = worker
        self._fd = -1
        self._wds = [-1] * len(boxes)
        self._file_wds = [-1] * len(boxes)
        self._names = [os.fsencode(os.path.basename(box.path)) for box in boxes]
        self._every_s = mounts.UNKNOWN.watch_interval_s
        self._seen: list[Signature | None] = []
        self._next_check: float | None = None
        self.closed = False

    def __repr__(self) -> str:
        how = "closed" if self.closed else "inotify" if -1 not in self._wds else f"a check every {self._every_s:g} s"
        return f"<MailWatch {', '.join(box.path for box in self._boxes)} by {how}>"

    def __del__(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)

    async def wait(self) -> None:
        """Wait until a mailbox may have grown since the previous call returned. The first call returns immediately.

        It may return although there is no new mail. It always returns if a message was appended after the previous call
        returned, and at intervals while the reader is paused.

        *Errors*: :class:`trio.ClosedResourceError` once the watch is closed.
        *Cancellation*: a cancelled call has no effect, and can be repeated.
        """
        if self._next_check is None:
            await self._check()
            return
        if any(box.was_paused for box in self._boxes):
            await trio.sleep(PAUSED_POLL_S)
            if not self.closed:
                return
        while not self.closed:
            has_changed = await self._event()
            if trio.current_time() >= self._next_check:
                has_changed |= await self._check()
            if has_changed:
                return
        raise trio.ClosedResourceError("this watch is closed")

    async def _event(self) -> bool:
        """Wait for an inotify event about a mailbox and return True, or return False when it is time to poll."""
        assert self._next_check is not None
        with trio.move_on_at(self._next_check):
            while self._fd >= 0:
                await trio.lowlevel.wait_readable(self._fd)
                if self._drain():
                    return True
            await trio.sleep_until(self._next_check)
        return False

    async def _check(self) -> bool:
        """Return whether a mailbox has changed since the last check."""
        before, self._seen = self._seen, await self._worker.run(self._arm)
        self._next_check = trio.current_time() + self._every_s
        return self._seen != before

    def close(self) -> None:
        """Close the watch. A :meth:`wait` in progress raises ClosedResourceError."""
        fd, self._fd, self.closed = self._fd, -1, True
        if fd >= 0:
            trio.lowlevel.notify_closing(fd)
            os.close(fd)

    def _arm(self) -> list[Signature | None]:
        """Renew the inotify watches on the mailboxes and their folders, then return a fingerprint of each mailbox.

        Watching first ensures that no change is missed between the two steps. This blocks, so it runs in a thread.
        """
        every_s = SLOW_POLL_S
        for at, box in enumerate(self._boxes):
            folder, wd = box.client.folder.inboxes, -1
            kind = box.client.box.file_system_of(folder)
            if kind.coherent and not os.path.islink(box.path) and not self.closed:
                self._fd, wd = watch(self._fd, self._wds[at], folder, NEW_NAMES)
                self._fd, self._file_wds[at] = watch(self._fd, self._file_wds[at], box.path, IN_MODIFY)
            self._wds[at] = wd
            if wd < 0 or (self._file_wds[at] < 0 and os.path.exists(box.path)):
                every_s = min(every_s, kind.watch_interval_s)
        self._every_s = every_s
        return [read_signature(box.client.folder.files, box.path) for box in self._boxes]

    def _drain(self) -> bool:
        """Read all queued events, and return whether any of them may concern a mailbox."""
        about = False
        for wd, mask, name in read_events(self._fd):
            if mask & IN_MODIFY:
                about = True
            elif mask & IN_Q_OVERFLOW or (wd, name) in zip(self._wds, self._names, strict=True):
                about = True
                self._next_check = trio.current_time()  # a new file needs a new watch
            elif wd in self._wds and mask & (IN_IGNORED | IN_MOVE_SELF):  # the folder may have been replaced
                about, self._next_check = True, trio.current_time()
                self._wds = [-1 if other == wd else other for other in self._wds]
        return about


class FolderWatch:
    """A watch that reports which files in a folder were written. Use it from one thread at a time."""

    def __init__(self, folder: str, box: Box) -> None:
        self._folder = folder
        self._box = box
        self._fd = self._wd = -1
        self._is_trusted = False
        self._events: set[tuple[int, int, bytes]] = set()  # read by wait(), and not yet reported by written()

    def __del__(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)

    async def wait(self) -> set[str]:
        """Wait until :meth:`written` has more to report, and return those paths. If inotify cannot tell, wait for ever.

        An event about no particular file gives the folder's own path.
        """
        await (trio.lowlevel.wait_readable(self._fd) if self._is_trusted and self._wd >= 0 else trio.sleep_forever())
        events = set(read_events(self._fd))
        self._events |= events
        return self._paths(events)

    def written(self) -> set[str] | None:
        """Return the paths in the folder that were written or replaced since the last call.

        Return None if inotify cannot tell. The caller must then assume that any file has changed.
        """
        before = self._wd
        self._fd, self._wd = watch(self._fd, before, self._folder, NEW_NAMES | IN_MODIFY)  # it may have been replaced
        if self._wd < 0:
            return None
        events = self._events.union(read_events(self._fd))
        self._events.clear()
        if self._wd != before:
            self._is_trusted = self._box.file_system_of(self._folder).coherent
        if self._wd != before or not self._is_trusted or any(mask & IN_Q_OVERFLOW for _, mask, _ in events):
            return None
        return self._paths(events)

    def _paths(self, events: set[tuple[int, int, bytes]]) -> set[str]:
        return {f"{self._folder}/{os.fsdecode(name)}" for _, _, name in events}


class ReplacementWatch:
    """A watch for renames over one file, by processes of this machine.

    The kernel queues an event before the rename returns. So whatever its writer does next finds it reported.
    """

    def __init__(self, path: str) -> None:
        self._folder = os.path.dirname(path)
        self._name = os.fsencode(os.path.basename(path))
        self._fd = self._wd = -1

    def __del__(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)

    def renew(self) -> None:
        """Watch the file's folder, which may be new. This blocks; call it before reading the file."""
        self._fd, self._wd = watch(self._fd, self._wd, self._folder, IN_MOVED_TO | IN_ONLYDIR)

    def was_replaced(self) -> bool:
        """Check whether inotify has reported a replacement since the last call. This touches no file system."""
        events = list(read_events(self._fd)) if self._fd >= 0 else []
        return any(name == self._name or mask & IN_Q_OVERFLOW for _, mask, name in events)
