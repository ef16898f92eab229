"""Blocking flock(2) with a timeout, implemented by waiting in a helper thread.

A thread blocked in flock(2) cannot be cancelled. Each lock file therefore has at most one such thread, which serves
this process's callers in order and is reused after a caller times out. Otherwise every attempt on a lock that is never
released would leak a thread and a descriptor.
"""

from __future__ import annotations

import fcntl
import os
import threading
import time
from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from sotbus.folder.lock.flock import FileLock, LockTimeoutError, poll

if TYPE_CHECKING:
    from collections.abc import Callable

MAX_WAITERS = 8
"""Maximum number of lock files with a waiting thread. Callers for further files poll instead."""


@dataclass(eq=False)
class _LockRequest:
    """One caller's request for a lock. Once the event ``over`` is set, either ``lock`` or ``error`` has the outcome."""

    kind: int
    over: threading.Event = field(default_factory=threading.Event)
    lock: FileLock | None = None
    error: OSError | None = None


class _Waiter:
    """The thread that blocks in flock(2) on one lock file, and the queue of lock requests that it serves."""

    def __init__(self, key: tuple[int, int], path: str, reopen: Callable[[str], FileLock]) -> None:
        self.key = key
        self.path = path
        self.reopen = reopen
        self.calls: deque[_LockRequest] = deque()

    def run(self, lock: FileLock) -> None:
        """Acquire the lock for each queued call in turn, until the queue is empty."""
        while (kind := self._next_kind()) is not None:
            failure: OSError | None = None
            try:
                if lock.fd < 0:
                    lock = self.reopen(self.path)
                fcntl.flock(lock.fd, kind)
                if not lock.is_at(self.path):
                    lock.release()
                    continue
            except OSError as error:
                lock.release()
                failure = error
            if self._give(lock, kind, failure):
                lock = FileLock(-1)
            else:
                lock.release()
        lock.release()

    def _next_kind(self) -> int | None:
        """Return the lock mode that the first queued request wants.

        If the queue is empty, unregister this waiter and return None.
        """
        with _mutex:
            if self.calls:
                return self.calls[0].kind
            if _waiters.get(self.key) is self:
                del _waiters[self.key]
            return None

    def _give(self, lock: FileLock, kind: int, failure: OSError | None) -> bool:
        """Hand the acquired lock, or the error, to the first queued request. Return whether it was handed over.

        Return False if the queue is empty, or if the lock is shared and the first request needs an exclusive one.
        """
        with _mutex:
            if not self.calls or (failure is None and kind != fcntl.LOCK_EX and self.calls[0].kind != kind):
                return False
            call = self.calls.popleft()
            call.lock, call.error = (lock, None) if failure is None else (None, failure)
            call.over.set()
            return True


_mutex = threading.Lock()
_waiters: dict[tuple[int, int], _Waiter] = {}


def wait_for(lock: FileLock, path: str, kind: int, deadline: float, reopen: Callable[[str], FileLock]) -> FileLock:
    """Lock the file at ``path`` and return the lock, queuing behind this process's other threads that wait for it.

    :param lock: the open lock file. This function takes ownership, and either releases or returns it.
    :param kind: ``fcntl.LOCK_EX`` or ``fcntl.LOCK_SH``; a call for a shared lock may get an exclusive one.
    :param deadline: a ``time.monotonic`` value.
    :param reopen: opens the lock file again, for the next caller in the queue.

    *Errors*: :class:`LockTimeoutError` past the deadline; OSError.
    *Cancellation*: an exception that arrives while waiting gives the lock up.
    """
    call = _LockRequest(kind)
    try:
        waiter = _enter(call, lock, path, reopen)
        if waiter is None:
            poll(lock.fd, kind, deadline)
            return lock
    except BaseException:
        lock.release()
        raise
    try:
        call.over.wait(max(0.0, deadline - time.monotonic()))
        _leave(waiter, call)
    except BaseException:
        _leave(waiter, call)
        if call.lock is not None:
            call.lock.release()
        raise
    if call.error is not None:
        raise call.error
    if call.lock is None:
        raise LockTimeoutError
    return call.lock


def _enter(call: _LockRequest, lock: FileLock, path: str, reopen: Callable[[str], FileLock]) -> _Waiter | None:
    """Queue a lock request with the thread that waits for this lock file, starting the thread if necessary.

    Return that waiter, which takes ownership of ``lock``. Return None if no thread is available; the caller must then
    poll.
    """
    found = os.fstat(lock.fd)
    key = found.st_dev, found.st_ino
    with _mutex:
        waiter = _waiters.get(key)
        if waiter is not None:
            waiter.calls.append(call)
        elif len(_waiters) < MAX_WAITERS:
            waiter = _waiters[key] = _Waiter(key, path, reopen)
            waiter.calls.append(call)
            thread = threading.Thread(target=waiter.run, args=(lock,), name="sotbus-flock", daemon=True)
            try:
                thread.start()
            except BaseException as error:
                waiter.calls.clear()  # if the thread did start, it finds no request and exits
                if thread.ident is None:
                    del _waiters[key]
                if isinstance(error, (RuntimeError, MemoryError)):  # no more threads can be started
                    return None
                raise
            return waiter
        else:
            return None
    lock.release()
    return waiter


def _leave(waiter: _Waiter, call: _LockRequest) -> None:
    """Remove a lock request from the waiting thread's queue, if it is still there."""
    with _mutex:
        if call in waiter.calls:
            waiter.calls.remove(call)


def _forget_in_child() -> None:
    """Reset the waiters in a forked child, which has no threads. :mod:`.flock` closes their descriptors."""
    global _mutex
    _mutex = threading.Lock()
    _waiters.clear()


os.register_at_fork(after_in_child=_forget_in_child)
