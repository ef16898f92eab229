"""Worker threads for blocking work, limited for each mount, so that a mount that hangs delays no other."""

from __future__ import annotations

import math
import os
import threading
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import TYPE_CHECKING, Generic, TypeVar

import trio

from sotbus.errors import MountHung
from sotbus.runtime.threads import run_in_thread

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")

THREADS_PER_MOUNT = 16
"""Most threads at a time for one mount. They mostly wait, but each costs a stack."""

DISK_S = 5.0
"""How long the system calls of one piece of work may take on a busy disk, its waits for locks apart."""

_limiters: trio.lowlevel.RunVar[dict[int, trio.CapacityLimiter]] = trio.lowlevel.RunVar("sotbus mount limiters")

FREE, BUSY, ENDED, REVOKED = "free", "busy", "ended", "revoked"
"""The state of a piece of work: not begun, in its thread, done, or cancelled before it began."""


def key_of(path: str) -> int:
    """The file system (``st_dev``) of a path, which need not exist yet. *Errors*: OSError."""
    here = os.path.realpath(path)
    while True:
        try:
            return os.stat(here).st_dev
        except FileNotFoundError:
            if here == os.path.dirname(here):
                raise
            here = os.path.dirname(here)


async def limiter_of(path: str) -> trio.CapacityLimiter:
    """The limiter of a path's mount, one for the whole trio run. *Errors*: OSError."""
    key = await run_in_thread(lambda: key_of(path), trio.CapacityLimiter(1))  # stat(2) may hang too
    try:
        limiters = _limiters.get()
    except LookupError:
        limiters = {}
        _limiters.set(limiters)
    return limiters.setdefault(key, trio.CapacityLimiter(THREADS_PER_MOUNT))


class Worker:
    """Does blocking work in a thread, one piece at a time, so that threads never share the objects that it uses.

    :param limiter: of the mount that the work is on.
    :param grace_s: how long a cancelled call waits for work that has begun, in seconds.
    :param bound_s: how long any call waits for work that has begun, in seconds; None: to its end.
    :param reads: whether the work only reads, so that a KeyboardInterrupt need not wait for it.

    ``begun`` counts the pieces of work.
    """

    def __init__(
        self, limiter: trio.CapacityLimiter, grace_s: float, bound_s: float | None = None, *, reads: bool = False
    ) -> None:
        self._limiter = limiter
        self._grace_s = grace_s
        self._bound_s = math.inf if bound_s is None else bound_s
        self._mutex = trio.Semaphore(1, max_value=1)
        self._stuck = False
        self._reads = reads
        self.begun = 0

    @property
    def busy(self) -> bool:
        """Whether a piece of work has begun and not ended."""
        return self._mutex.value == 0

    async def run(self, work: Callable[[], T]) -> T:
        """The work's result, or its exception.

        *Errors*: :class:`NoThread`: the work has not begun. :class:`MountHung`: it has not ended ``bound_s`` after it
        began, and goes on in its thread; calls that wait for it get the same error, and their work does not begin.
        *Cancellation*: work that has not begun never begins. Work that has begun runs to its end and its result is
        returned; the caller's next checkpoint raises Cancelled. Where the end does not come within ``grace_s`` (a mount
        that hangs), Cancelled is raised at once, and the next call waits until the work ends. A KeyboardInterrupt waits
        in the same way, unless the work only reads, and is always raised.
        """
        await self._acquire()
        self.begun += 1
        job = _Job(work, self._release_mutex)
        with self._deadline() as scope:
            try:
                return await run_in_thread(job.run, self._limiter)
            except (trio.Cancelled, KeyboardInterrupt) as stop:
                if job.revoked() or (self._reads and isinstance(stop, KeyboardInterrupt)):
                    raise
                if scope is None or trio.current_time() < scope.deadline:
                    with trio.move_on_after(self._grace_s, shield=True):
                        await job.over.wait()
                if job.state != ENDED or isinstance(stop, KeyboardInterrupt):
                    raise
                return job.result()
            finally:
                self._stuck = job.leave()
        raise self._hung(begun=job.state != REVOKED)

    def _deadline(self) -> AbstractContextManager[trio.CancelScope | None]:
        """The bound as a scope; none where there is no bound, since a scope costs a tenth of a thread."""
        return nullcontext() if self._bound_s == math.inf else trio.move_on_after(self._bound_s)

    async def _acquire(self) -> None:
        """Wait until the work before has ended. *Errors*: MountHung where that hangs."""
        try:
            self._mutex.acquire_nowait()
            return  # the thread that follows is a checkpoint
        except trio.WouldBlock:
            pass
        while True:
            with trio.move_on_after(self._bound_s):
                await self._mutex.acquire()
                return
            if self._stuck:
                raise self._hung(begun=False)

    def _release_mutex(self) -> None:
        self._stuck = False
        self._mutex.release()

    def _hung(self, *, begun: bool) -> MountHung:
        what = "the outcome is unknown" if begun else "nothing was done"
        return MountHung(f"the file system did not respond within {self._bound_s:g}s; {what}", outcome_unknown=begun)


class _Job(Generic[T]):
    """One piece of work between its caller's task and its thread; whichever ends last calls ``release``."""

    def __init__(self, work: Callable[[], T], release: Callable[[], object]) -> None:
        self._work = work
        self._release = release
        self._lock = threading.Lock()
        self._left = False
        self._watched = False
        self._token = trio.lowlevel.current_trio_token()
        self.state = FREE
        self.over = trio.Event()
        self._value: list[T] = []
        self._error: BaseException | None = None

    def run(self) -> T:
        """In the thread: do the work, unless it was cancelled."""
        with self._lock:
            if self.state == REVOKED:
                raise RuntimeError("cancelled")  # nobody waits for this result any more
            self.state = BUSY
        try:
            value = self._work()
            self._value.append(value)
            return value
        except BaseException as error:
            self._error = error
            raise
        finally:
            with self._lock:
                self.state = ENDED
                watched = self._watched
            if watched:
                with suppress(trio.RunFinishedError):  # then nobody waits
                    self._token.run_sync_soon(self._ended)

    def _ended(self) -> None:
        self.over.set()
        if self._left:
            self._release()

    def revoked(self) -> bool:
        """Cancel the work where it has not begun; else have the thread set ``over`` when it ends."""
        with self._lock:
            if self.state == FREE:
                self.state = REVOKED
                return True
            self._watched = True
            if self.state == ENDED:
                self.over.set()
            return False

    def result(self) -> T:
        """The work's result, or its exception, once it has ended."""
        if self._error is not None:
            raise self._error
        return self._value[0]

    def leave(self) -> bool:
        """In the task, last of all: call ``release``, unless the thread still works; returns whether it does."""
        if self.state == BUSY and not self.over.is_set():
            self._left = True
        else:
            self._error = None  # its traceback holds this job
            self._release()
        return self._left
