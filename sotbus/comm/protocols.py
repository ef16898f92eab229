"""The interface of a lock manager.

It needs ``typing``, which is slow to import, so modules on the cold path import it only for type checking.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Protocol, runtime_checkable


@runtime_checkable
class LockManager(Protocol):
    """A way to lock a folder's files on one kind of mount.

    It must be synchronous and thread-safe, and not import trio.
    """

    @property
    def identity(self) -> str:
        """A one-line name of the locking mechanism.

        Writers have the same identity exactly if they exclude each other.
        """

    @property
    def proves_fresh_read(self) -> bool:
        """Whether opening a folder and then a file in it is guaranteed to show the file's latest contents."""

    @property
    def fences_data(self) -> bool:
        """Whether a writer that lost its lock without noticing is prevented from writing.

        This applies to the descriptors passed to :meth:`fence`.

        Also true if a lock cannot be lost silently: on a local disk it lasts as long as its process.
        """

    def hold(self, path: str, exclusive: bool, bound_s: float) -> AbstractContextManager[object]:
        """Hold the lock on a lock file, which is created if missing, opened read-write, and never removed.

        :param exclusive: true for a writer's exclusive lock, false for a reader's shared lock.
        :param bound_s: seconds to wait; at least one attempt is made.

        *Errors*: :class:`LockTimeoutError` on a timeout, when the context manager is created or entered; OSError.
        *Cancellation*: an exception that arrives while waiting leaves nothing locked; the lock dies with its process.
        """

    def fence(self, fd: int, bound_s: float) -> bool:
        """Tie an open data file to the lock, so that a write to it fails if the lock has been lost silently.

        Called under an exclusive hold, after the file was opened and before its length is read; the file is closed
        before the hold ends, which unties it. Returns whether the lock can be lost at all (a lease that expires while
        its holder is disconnected). If it cannot, this method does nothing.

        :param bound_s: seconds to wait; at least one attempt is made.

        *Errors*: :class:`LockTimeoutError` on a timeout; OSError. Nothing was written in either case.
        """
