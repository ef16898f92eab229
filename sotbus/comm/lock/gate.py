"""The decision whether this process may append, made before each filing and kept while nothing changes it."""

from __future__ import annotations

import _thread
import os
import select
import time

from sotbus.comm.lock.boots import Boots
from sotbus.comm.lock.manager_record import allows, read, writer_manager
from sotbus.machine import file_systems

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.folder import Folder
    from sotbus.comm.lock.protocol import LockManager
    from sotbus.comm.topology import Topology
    from sotbus.machine.box import Box

RECENT_S = 0.2
"""How long a decision is kept without a check, in seconds: a tenth of the longest wait for the inbox lock after it."""


class WriterGate:
    """:func:`.manager_record.writer_manager` before each filing, with its answer kept.

    After ``RECENT_S`` the answer is checked. It is kept while there is no remount, which marks an open mountinfo at
    once (proc_pid_mountinfo(5)), and no other record or inbox folder. Thread-safe.
    """

    def __init__(self, folder: Folder, box: Box, topology: Topology) -> None:
        self.folder = folder
        self.box = box
        self.topology = topology
        self._record = folder.manager_record
        self._answer: LockManager | None = None
        self._asked_at = 0.0
        self._mutex = _thread.allocate_lock()
        self._facts: tuple[int, ...] | None = None
        self._local = False
        self._boots: Boots | None = None
        self._watched: int | None = None
        self._poll: select.poll | None = None

    def __del__(self) -> None:
        if self._watched is not None:
            os.close(self._watched)

    def manager(self) -> LockManager:
        """The lock manager to append under. *Errors*: :class:`FilingFailed`, as :func:`writer_manager`."""
        if self.folder.own_manager is not None:
            return self.folder.own_manager
        with self._mutex:
            return self._ask()

    def _ask(self) -> LockManager:
        now = time.monotonic()
        if self._answer is not None:
            if now < self._asked_at + RECENT_S:
                return self._answer
            if not self._mounts_changed() and self._still_holds(self._answer):
                self._asked_at = now
                return self._answer
        self._answer = None
        self._asked_at = now
        self._watch()
        before = self._facts_now()
        answer = writer_manager(self.folder, self.box, self.topology)
        self._answer, self._facts = answer, before if before == self._facts_now() else None
        self._local = file_systems.of_lock(answer.identity).own_disk
        if not self._local:
            self._boots = Boots.on(self.box.mount_of(self.folder.root), self.folder, self.box)
        return answer

    def _still_holds(self, answer: LockManager) -> bool:
        """Whether an answer is still right on the same mounts.

        Off a local disk the record is read: its inode and times do not show another box's change at once.
        """
        if self._local:
            return self._facts is not None and self._facts == self._facts_now()
        try:
            inboxes = os.stat(self.folder.inboxes)
            if self._facts is None or self._facts[:2] != (inboxes.st_dev, inboxes.st_ino):
                return False
            clone = self._boots is not None and self._boots.clone()
            return not clone and allows(read(self.folder), answer.identity)
        except OSError:
            return False

    def _facts_now(self) -> tuple[int, ...] | None:
        """What identifies the inbox folder and the record, or None where one cannot be read."""
        try:
            inboxes = os.stat(self.folder.inboxes)
            record = os.stat(self._record)
        except OSError:
            return None
        return inboxes.st_dev, inboxes.st_ino, record.st_dev, record.st_ino, record.st_ctime_ns, record.st_size

    def _mounts_changed(self) -> bool:
        return self._poll is None or bool(self._poll.poll(0))

    def _watch(self) -> None:
        """Watch the mounts from now on, through a new descriptor: an old one may hold a mark."""
        if self._watched is not None:
            os.close(self._watched)
        self._watched = self._poll = None
        try:
            self._watched = os.open(self.box.mountinfo_path, os.O_RDONLY)
        except OSError:
            return
        self._poll = select.poll()
        self._poll.register(self._watched, select.POLLERR | select.POLLPRI)
