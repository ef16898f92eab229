"""The registry lock: a file that names its holder, is created by a hard link, and is reclaimed only from dead holders.

See "The registry lock" in the sot-comm specification. :mod:`sotbus.folder.lock.holder` has the record's format and the
proofs of death.
"""

from __future__ import annotations

import errno
import os
import threading
import time
from typing import TYPE_CHECKING

from sotbus.errors import RegistryLockFailed
from sotbus.folder.folder import SharedFiles, close_quietly, remove_quietly
from sotbus.folder.lock.boots import Boots
from sotbus.folder.lock.flock import FileLock, LockTimeoutError, open_folder
from sotbus.folder.lock.holder import Holder, link_record, open_record, own_record, read_record_line
from sotbus.folder.lock.managers import acquire
from sotbus.machine.files import error_reason

if TYPE_CHECKING:
    from types import TracebackType

    from sotbus.folder.folder import Folder
    from sotbus.folder.registry.reclaim import Reclaim
    from sotbus.machine.box import Box

RETRY_S = 0.05
"""The pause between attempts to take a held lock, in seconds."""

SETTLE_S = 1.0
"""Seconds to wait between marking a dead process's lock for removal and reading the lock again.

See "Reclaim" in sot-comm v1.
"""

STALLED_S = 3.0
"""Seconds without a change in the comm folder after which a queued process tries the registry lock out of turn.

Each process that takes the lock changes the folder. An unchanged folder suggests that the process at the head of the
queue is suspended (SIGSTOP).
"""

CROWD_S = 600.0
"""Maximum time, in seconds, to keep retrying the registry lock while it passes from one process to the next.

It applies only to calls of :meth:`RegistryLock.hold` with ``queue_s``, and starts once they have left the queue.
"""

CROWD_RETRY_S = 1.0
"""Maximum pause between retries under contention. Hundreds of waiters at ``RETRY_S`` would starve the holder."""

NO_DESCRIPTOR = (errno.EMFILE, errno.ENFILE)

_mutex = threading.Lock()
"""The mutex that lets only one thread of this process take the registry lock at a time.

The lock file identifies only the process, so its threads could not tell from the file which of them holds it.
"""

_pin: int | None = None
"""An open descriptor of the registry's lock file while this process holds it, or None.

It is kept only if another process could write the same identity into the file. An open file's inode cannot be reused,
so the inode then identifies this process's lock. Only the thread that holds ``_mutex`` changes this variable.
"""

os.register_at_fork(after_in_child=lambda: _begin_child())


def _begin_child() -> None:
    global _mutex
    _mutex = threading.Lock()
    _unpin()


def _unpin() -> None:
    global _pin
    fd, _pin = _pin, None
    if fd is not None:
        close_quietly(fd)


class RegistryLock:
    """A comm folder's registry lock, taken with :meth:`hold`."""

    __slots__ = ("_me", "_mount_doubt", "boots", "box", "folder", "path", "settle_s")

    def __init__(self, folder: Folder, box: Box, settle_s: float = SETTLE_S) -> None:
        self.folder = folder
        self.box = box
        self.path = folder.registry_lock
        self.settle_s = settle_s
        self.boots: Boots | None = None
        self._mount_doubt: str | None = None
        self._me: Holder

    def hold(self, bound_s: float, queue_s: float = 0) -> Lease:
        """Take the lock. Return a lease, which releases the lock when it is used as a context manager.

        Even with a timeout of 0, this tries once to take the lock, and once to remove it if its holder is dead. A
        removal pauses for ``settle_s`` seconds, so it can overrun the timeout.

        :param bound_s: the timeout in seconds. By default it includes the time spent queuing behind this machine's
            other threads and processes.
        :param queue_s: a separate, longer timeout for that queue. If it is given, ``bound_s`` starts after the queue.
            If only this machine writes to the folder, ``bound_s`` then also restarts whenever the lock changes hands,
            for up to ``CROWD_S`` seconds in total.

        *Errors*: :class:`RegistryLockFailed`, whose message names the holder and how to recover.
        *Cancellation*: an exception that arrives while waiting leaves no lock and no temp file behind.
        """
        in_queue = time.monotonic() + max(bound_s, queue_s)
        mutex = _mutex
        if not mutex.acquire(timeout=max(0.0, bound_s, queue_s)):
            raise RegistryLockFailed(
                f"FAILED: registry lock {self.path} was not tried: another thread of this process held its turn past "
                "the bound"
            )
        queue = FileLock(-1)
        try:
            if has_queue := self._identify():
                queue = wait_for_head(self.folder.files, self.folder.root, in_queue)
            deadline = time.monotonic() + bound_s if queue_s else in_queue
            self._take(deadline, bound_s if queue_s and has_queue else 0, backs_off=queue.fd < 0)
            self._pin_lock()
            return Lease(self.folder.files, self.path, self._me, mutex, queue)
        except BaseException:
            queue.release()
            mutex.release()
            raise

    def extra_wait_s(self, queue_s: float) -> float:
        """Return how many seconds :meth:`hold` may wait beyond ``bound_s`` when it is given this ``queue_s``."""
        return queue_s + CROWD_S if self.box.file_system_of(self.folder.root).one_machine else 0.0

    def _identify(self) -> bool:
        """Prepare to take the lock: work out and remember the identity that this process will write into the lock file.

        Return True if no other machine can write to the file system that holds the registry.
        """
        mount = self.box.mount_of(self.folder.root)
        self._mount_doubt = self.box.file_systems.stale_read_reason(mount)
        self.boots = Boots.on(mount, self.folder, self.box)
        self._me = own_record(self.box, fresh=self._mount_doubt is None)
        return self.box.file_systems.of_mount(mount).one_machine

    def free_dead(self) -> None:
        """Remove the lock if its holder is provably dead. Best effort.

        Only the holder's own machine can prove that it is dead. Every command therefore calls this, so that running any
        command there frees the lock for the other machines.

        This does not wait for a live holder. A removal takes ``settle_s`` seconds.
        """
        mutex = _mutex
        if not os.path.lexists(self.path) or not mutex.acquire(blocking=False):
            return
        from sotbus.folder.registry.reclaim import GoneError

        try:
            self._identify()
            self._reclaim().remove_dead(time.monotonic())
        except GoneError:
            pass
        finally:
            mutex.release()

    def _reclaim(self) -> Reclaim:
        from sotbus.folder.registry.reclaim import Reclaim

        return Reclaim(self.folder, self.box, self._me, self.boots, self._mount_doubt, self.settle_s)

    def _pin_lock(self) -> None:
        """Keep the new lock file open, if another process could write the same holder identity into a lock file.

        The content then cannot show whether the lock is still this process's at release. The inode number can, because
        it is not reused while the file is open.

        *Errors*: :class:`RegistryLockFailed` if the file cannot be opened; the lock is released then.
        """
        global _pin
        if self._me.is_one_process:
            return
        try:
            _pin = open_record(self.folder.files, self.path)
        except OSError as error:
            remove_quietly(self.path)
            raise RegistryLockFailed(
                f"FAILED: registry lock {self.path} cannot be taken: {error_reason(error)}"
            ) from error

    def _take(self, deadline: float, turn_s: float, *, backs_off: bool) -> None:
        """Take the lock, retrying until the deadline. Remove it first if its holder is provably dead.

        :param turn_s: if not 0, allow this many seconds each time the lock changes hands, even past the deadline.
        :param backs_off: double the pause after each attempt; applies only if ``turn_s`` is not 0.
        """
        if self._link():
            return
        from sotbus.folder.registry.reclaim import GoneError, LockObstacle, LockRemedy

        reclaim = self._reclaim()
        obstacle: LockObstacle | None = None
        pause_s, latest = RETRY_S, time.monotonic() + CROWD_S

        def renewed() -> float:
            return max(deadline, min(time.monotonic() + turn_s, latest)) if turn_s else deadline

        while True:
            try:
                found = reclaim.remove_dead(deadline)
            except GoneError:
                obstacle = LockObstacle(LockRemedy.UNREAD, "another process took it each time it was released")
                if self._link():
                    return
                deadline = renewed()
                if time.monotonic() >= deadline:
                    raise obstacle.failure(self.path) from None
                continue
            if obstacle is not None and found.holder != obstacle.holder:
                deadline = renewed()
            if obstacle is None or not found.is_unfinished:
                obstacle = found  # otherwise keep the earlier, more informative reason
            left = deadline - time.monotonic()
            if left <= 0:
                raise obstacle.failure(self.path)
            time.sleep(min(pause_s, left))
            if turn_s and backs_off:
                pause_s = min(2 * pause_s, CROWD_RETRY_S)
            if found.remedy == LockRemedy.UNREAD and self._link():
                return

    def _link(self) -> bool:
        """Try once to create the lock file, and return whether that succeeded.

        *Errors*: :class:`RegistryLockFailed`.
        """
        try:
            return link_record(self.folder.files, self.path, self.folder.root, self._me)
        except OSError as error:
            raise RegistryLockFailed(
                f"FAILED: registry lock {self.path} cannot be taken: {error_reason(error)}"
            ) from error


class Lease:
    """A held registry lock. :meth:`release`, or leaving the ``with`` block, removes the lock file."""

    __slots__ = ("_files", "_mutex", "_queue", "path", "record")

    def __init__(self, files: SharedFiles, path: str, record: Holder, mutex: threading.Lock, queue: FileLock) -> None:
        self._files = files
        self.path = path
        self.record = record
        self._mutex: threading.Lock | None = mutex
        self._queue = queue

    def __enter__(self) -> Lease:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.release()

    def release(self) -> None:
        """Remove the lock file, unless another process has taken the lock since; in a forked child, remove nothing.

        A lock that cannot be removed is left to the next process that wants it.
        """
        mutex, self._mutex = self._mutex, None
        if mutex is None or self.record.pid != str(os.getpid()):
            return
        try:
            ours = self._is_still_ours()
            _unpin()  # before the removal: NFS renames a file that is open here, and keeps it
            if ours:
                os.unlink(self.path)
        except OSError:
            pass
        finally:
            _unpin()
            self._queue.release()
            mutex.release()

    def _is_still_ours(self) -> bool:
        """Check that the lock file is still the one this lease created; a user might have removed it by hand.

        *Errors*: OSError.
        """
        try:
            fd = open_record(self._files, self.path)
        except OSError as error:
            if error.errno in NO_DESCRIPTOR:
                return True  # it cannot be read; a lock that nobody removed by hand is ours
            raise
        try:
            if _pin is not None and not os.path.samestat(os.fstat(_pin), os.fstat(fd)):
                return False
            return read_record_line(fd) == str(self.record)
        finally:
            close_quietly(fd)


def wait_for_head(files: SharedFiles, folder: str, deadline: float) -> FileLock:
    """Wait until this process is first in this machine's queue for the registry lock.

    Return a file lock that holds the first place; release it to let the next process try. If the deadline passes, or
    the queue stalls or cannot be used, return a placeholder that holds nothing. The caller then tries the registry lock
    out of turn.

    The queue is a flock on the registry's folder, so the kernel wakes one waiter at a time and a killed one leaves
    nothing behind. It only orders the waiters: other programs and other machines take the registry lock without it.

    :param folder: the folder that contains the registry.
    :param deadline: a ``time.monotonic`` value.
    """
    folder = os.path.realpath(folder)
    while True:
        left = deadline - time.monotonic()
        try:
            return acquire(
                files, folder, exclusive=True, bound_s=min(left, STALLED_S), polling=False, opener=open_folder
            )
        except LockTimeoutError:
            if left <= STALLED_S or abs(time.time() - os.stat(folder).st_mtime) > STALLED_S:
                break
        except OSError:
            break
    return FileLock(-1)
