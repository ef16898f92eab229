"""The interface of a lock manager, which locks inboxes on one kind of file system."""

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

        Two writers must have the same name if their locks exclude each other, and different names otherwise.
        """

    @property
    def proves_fresh_read(self) -> bool:
        """Whether opening a folder and then a file in it is guaranteed to show the file's latest contents."""

    @property
    def fences_data(self) -> bool:
        """Whether a writer that lost its lock without noticing is prevented from writing.

        Only writes through a descriptor that was passed to :meth:`fence` are prevented.

        The value is also true if a lock can never be lost unnoticed, as on a local disk.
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

        A writer calls this while it has the exclusive lock from :meth:`hold`, after opening the data file and before
        reading its length. The writer closes the file before it releases the lock; closing undoes this call.

        Return True if the lock can be lost, because it expires while its holder is disconnected. Otherwise do nothing
        and return False.

        :param bound_s: seconds to wait; at least one attempt is made.

        *Errors*: :class:`LockTimeoutError` on a timeout; OSError. Nothing was written in either case.
        """
