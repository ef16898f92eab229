"""A lock manager for tests that takes real locks, records each call, and fails on demand."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from sotbus.api import FlockManager


@dataclass(frozen=True)
class Hold:
    """The arguments of one call of :meth:`FakeLockManager.hold`."""

    path: str
    exclusive: bool
    bound_s: float


class FakeLockManager:
    """A lock manager for tests that uses flock(2) on any file system. The test chooses its ``identity`` string.

    ``holds`` records every call of ``hold``, ``held`` the calls that currently hold the lock, and ``fenced`` the inode
    of each file that was passed to :meth:`fence`.
    """

    def __init__(
        self, identity: str = "fake lock manager", *, proves_fresh_read: bool = True, fences_data: bool = True
    ) -> None:
        self.identity = identity
        self.proves_fresh_read = proves_fresh_read
        self.fences_data = fences_data
        self.holds: list[Hold] = []
        self.held: list[Hold] = []
        self.fenced: list[int] = []
        self._flock = FlockManager(identity)
        self._turn = threading.Lock()
        self._failures: list[Exception] = []

    def __repr__(self) -> str:
        return f"<FakeLockManager {self.identity}: {len(self.holds)} holds, {len(self.held)} held>"

    def fail(self, *errors: Exception) -> None:
        """Make the next calls of ``hold`` raise these exceptions, one per call."""
        with self._turn:
            self._failures += errors

    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        """Hold the lock. *Errors*: LockTimeoutError on timeout; OSError; the next exception passed to :meth:`fail`."""
        call = Hold(path, exclusive, bound_s)
        with self._turn:
            self.holds.append(call)
            failure = self._failures.pop(0) if self._failures else None
        if failure is not None:
            raise failure
        with self._flock.hold(path, exclusive, bound_s):
            with self._turn:
                self.held.append(call)
            try:
                yield
            finally:
                with self._turn:
                    self.held.remove(call)

    def fence(self, fd: int, bound_s: float) -> bool:
        """Record the inode of the open file ``fd`` in ``fenced``, and return False. *Errors*: OSError.

        A real ``fence`` protects a write to that file in case the writer has lost its lock, as can happen on a network
        file system. This fake needs no such protection, because it uses a local lock, which cannot be lost.
        """
        del bound_s
        self.fenced.append(os.fstat(fd).st_ino)
        return False

    @contextmanager
    def held_by_another(self, path: str, exclusive: bool = True) -> Iterator[None]:
        """Simulate another process holding the lock: inside the ``with`` block, ``hold`` waits until its timeout."""
        with self._flock.hold(path, exclusive, 0.0):
            yield
