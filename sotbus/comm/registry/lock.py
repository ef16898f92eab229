"""The registry lock: a file that names its holder, taken by a hard link, reclaimed only from a holder proved dead.

See "The registry lock" in the sot-comm specification. The record and the proofs are in :mod:`.holder`.
"""

from __future__ import annotations

import _thread
import errno
import os
import time

from sotbus.comm.folder import close_quietly, remove_quietly
from sotbus.comm.lock.boots import Boots
from sotbus.comm.lock.flock import FileLock, LockTimeoutError, open_folder
from sotbus.comm.lock.holder import Holder, first_line_of, link_record, open_record, own_record
from sotbus.comm.lock.managers import acquire
from sotbus.errors import RegistryLockFailed
from sotbus.files import reason_of
from sotbus.machine import mounts

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import TracebackType

    from sotbus.comm.folder import Folder
    from sotbus.comm.registry.reclaim import Reclaim
    from sotbus.machine.box import Box

RETRY_S = 0.05
"""Pause between two tries of a held lock."""

SETTLE_S = 1.0
"""How long a reclaimer waits between its marker and its second read of the lock (sot-comm v1, Reclaim)."""

STALLED_S = 3.0
"""How long, in seconds, the comm folder stays unchanged before a waiter leaves the queue and tries the lock.

Each process that takes the lock changes the folder. One that was stopped (SIGSTOP) at the head of the queue does not.
"""

CROWD_S = 600.0
"""How long, in seconds, a call with ``queue_s`` goes on trying after the queue, while the lock keeps changing hands."""

CROWD_RETRY_S = 1.0
"""Longest pause of such a call. Hundreds that tried every ``RETRY_S`` would leave the holder no processor time."""

NO_DESCRIPTOR = (errno.EMFILE, errno.ENFILE)

_mutex = _thread.allocate_lock()
"""For the threads of this process: they share one pid, so one record, and must not take each other for the holder."""

_pin: int | None = None
"""A descriptor of the lock that this process holds, where its record is not this process's alone. It keeps the file's
inode from being given to another file. Only the thread with the mutex changes it."""

os.register_at_fork(after_in_child=lambda: _begin_child())


def _begin_child() -> None:
    global _mutex
    _mutex = _thread.allocate_lock()
    _unpin()


def _unpin() -> None:
    global _pin
    fd, _pin = _pin, None
    if fd is not None:
        close_quietly(fd)


class RegistryLock:
    """A folder's registry lock. :meth:`hold` takes it; nothing is kept between holds."""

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
        """Take the lock; the answer releases it, as a context manager too.

        There is always one try, and one reclaim step after a first failed one, even with a bound of 0. A reclaim's
        settle may outlast the bound.

        :param bound_s: how long to wait, in seconds, for other threads and processes of this machine too.
        :param queue_s: how long to wait for those first, where that is longer; ``bound_s`` begins after it. Where
            only this machine writes, it then begins again with each new holder, for up to ``CROWD_S``.

        *Errors*: :class:`RegistryLockFailed`, whose text names the holder and the recovery.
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
                queue = wait_for_head(self.folder.root, in_queue)
            deadline = time.monotonic() + bound_s if queue_s else in_queue
            self._take(deadline, bound_s if queue_s and has_queue else 0, backs_off=queue.fd < 0)
            self._pin_lock()
            return Lease(self.path, self._me, mutex, queue)
        except BaseException:
            queue.release()
            mutex.release()
            raise

    def extra_wait_s(self, queue_s: float) -> float:
        """How much longer than its bound :meth:`hold` can wait for other processes with this ``queue_s``."""
        return queue_s + CROWD_S if mounts.of_mount(self.box.mount_of(self.folder.root)).one_machine else 0.0

    def _identify(self) -> bool:
        """Find out who this process is on the folder's mount; answers whether only this machine writes there."""
        mount = self.box.mount_of(self.folder.root)
        self._mount_doubt = mounts.stale_read_reason(mount)
        self.boots = Boots.on(mount, self.folder, self.box)
        self._me = own_record(self.box, fresh=self._mount_doubt is None)
        return mounts.of_mount(mount).one_machine

    def free_dead(self) -> None:
        """Remove the lock where its holder is provably dead. Every command does so: another machine cannot prove it.

        Best effort, without a wait but the settle of a reclaim.
        """
        mutex = _mutex
        if not os.path.lexists(self.path) or not mutex.acquire(blocking=False):
            return
        from sotbus.comm.registry.reclaim import GoneError

        try:
            self._identify()
            self._reclaim().remove_dead(time.monotonic())
        except GoneError:
            pass
        finally:
            mutex.release()

    def _reclaim(self) -> Reclaim:
        from sotbus.comm.registry.reclaim import Reclaim

        return Reclaim(self.folder, self.box, self._me, self.boots, self._mount_doubt, self.settle_s)

    def _pin_lock(self) -> None:
        """Set ``_pin`` where another process may have the same record.

        *Errors*: :class:`RegistryLockFailed`; the lock is released then.
        """
        global _pin
        if self._me.is_one_process:
            return
        try:
            _pin = open_record(self.path)
        except OSError as error:
            remove_quietly(self.path)
            raise RegistryLockFailed(
                f"FAILED: registry lock {self.path} cannot be taken: {reason_of(error)}"
            ) from error

    def _take(self, deadline: float, turn_s: float, *, backs_off: bool) -> None:
        """Take the lock; while it is held, read its record and retry until the deadline.

        :param turn_s: how long to wait for each new holder, even past the deadline.
        :param backs_off: with ``turn_s``, pause longer after each try.
        """
        if self._link():
            return
        from sotbus.comm.registry.reclaim import UNFINISHED, GoneError, Obstacle

        reclaim = self._reclaim()
        obstacle: Obstacle | None = None
        pause_s, latest = RETRY_S, time.monotonic() + CROWD_S

        def renewed() -> float:
            return max(deadline, min(time.monotonic() + turn_s, latest)) if turn_s else deadline

        while True:
            try:
                found = reclaim.remove_dead(deadline)
            except GoneError:
                obstacle = Obstacle("unread", "another process took it each time it was released")
                if self._link():
                    return
                deadline = renewed()
                if time.monotonic() >= deadline:
                    raise obstacle.failure(self.path) from None
                continue
            if obstacle is not None and found.holder != obstacle.holder:
                deadline = renewed()
            if obstacle is None or found.why != UNFINISHED:
                obstacle = found  # a reclaim that was finished earlier says more
            left = deadline - time.monotonic()
            if left <= 0:
                raise obstacle.failure(self.path)
            time.sleep(min(pause_s, left))
            if turn_s and backs_off:
                pause_s = min(2 * pause_s, CROWD_RETRY_S)
            if found.remedy == "unread" and self._link():
                return

    def _link(self) -> bool:
        """Whether the lock was free and is this process's now. *Errors*: :class:`RegistryLockFailed`."""
        try:
            return link_record(self.path, self.folder.root, self._me)
        except OSError as error:
            raise RegistryLockFailed(
                f"FAILED: registry lock {self.path} cannot be taken: {reason_of(error)}"
            ) from error


class Lease:
    """The held lock; :meth:`release`, or leaving the ``with`` block, removes it."""

    __slots__ = ("_mutex", "_queue", "path", "record")

    def __init__(self, path: str, record: Holder, mutex: _thread.LockType, queue: FileLock) -> None:
        self.path = path
        self.record = record
        self._mutex: _thread.LockType | None = mutex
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
        """Whether the lock file is the one that was taken: a person may have removed that one. *Errors*: OSError."""
        try:
            fd = open_record(self.path)
        except OSError as error:
            if error.errno in NO_DESCRIPTOR:
                return True  # it cannot be read; a lock that nobody removed by hand is ours
            raise
        try:
            if _pin is not None and not os.path.samestat(os.fstat(_pin), os.fstat(fd)):
                return False
            return first_line_of(fd) == str(self.record)
        finally:
            close_quietly(fd)


def wait_for_head(folder: str, deadline: float) -> FileLock:
    """Queue for the registry lock among this machine's processes; release the result to leave the queue.

    The queue is a flock on the comm folder, so the kernel wakes one waiter at a time and a killed one leaves nothing
    behind. It excludes nobody: other programs and other machines take the registry lock without it.

    :param folder: the comm folder.
    :param deadline: by ``time.monotonic``.

    Past the deadline, and where the queue stalls or cannot be used, the answer holds nothing.
    """
    folder = os.path.realpath(folder)
    while True:
        left = deadline - time.monotonic()
        try:
            return acquire(folder, exclusive=True, bound_s=min(left, STALLED_S), polling=False, opener=open_folder)
        except LockTimeoutError:
            if left <= STALLED_S or abs(time.time() - os.stat(folder).st_mtime) > STALLED_S:
                break
        except OSError:
            break
    return FileLock(-1)
