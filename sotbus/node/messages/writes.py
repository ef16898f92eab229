"""Tracking of the mailboxes that the node wrote to, so that the index need not scan a folder with years of them."""

from __future__ import annotations

import os
import threading
from contextlib import contextmanager
from itertools import count
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.comm.protocols import LockManager


class Writes:
    """A lock manager wrapper that records each exclusive lock as a write to that mailbox. Thread-safe.

    It is for folders that only this node appends to. Mailboxes are identified by their file stems.
    """

    def __init__(self, manager: LockManager) -> None:
        self.identity = manager.identity
        self.fences_data = manager.fences_data
        self.proves_fresh_read = manager.proves_fresh_read
        self.leased = getattr(manager, "leased", True)
        self._manager = manager
        self._mutex = threading.Lock()
        self._serial = count()
        self._pending: dict[str, int] = {}

    def fence(self, fd: int, bound_s: float) -> bool:
        return self._manager.fence(fd, bound_s)

    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        with self._manager.hold(path, exclusive, bound_s):
            try:
                yield
            finally:
                if exclusive:
                    self.add(os.path.basename(path).removesuffix(".lock"))

    def add(self, stem: str) -> None:
        with self._mutex:
            self._pending[stem] = next(self._serial)

    def pending(self) -> list[tuple[str, int]]:
        """Return the mailboxes with unindexed writes, each with the serial number of its last write."""
        with self._mutex:
            return list(self._pending.items())

    def done(self, stem: str, serial: int) -> None:
        """Mark a mailbox as indexed, unless it was written again after the write numbered ``serial``."""
        with self._mutex:
            if self._pending.get(stem) == serial:
                del self._pending[stem]
