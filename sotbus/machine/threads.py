"""Worker threads for blocking work, with a limit for each mount so that a hung mount delays no other.

If no thread can be started (RLIMIT_NPROC, a cgroup's ``pids.max``, no memory for a stack), these functions raise
:class:`NoThread`. ``trio.to_thread.run_sync`` raises RuntimeError, which cannot be distinguished from an error in the
work itself.
"""

from __future__ import annotations

import math
import os
import threading
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import copy_context
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar

import trio

from sotbus.errors import MountHung, SotbusError
from sotbus.machine.daemon_thread import no_thread

if TYPE_CHECKING:
    from collections.abc import Callable


T = TypeVar("T")

OLDEST_TRIO = (0, 29)
"""The oldest supported trio, as in pyproject.toml. With an older one, a forked process hangs when it opens a bus."""

THREADS_PER_MOUNT = 16
"""Maximum number of threads that work on one mounted file system at once.

The threads mostly wait, but each costs the memory of a stack.
"""

DISK_S = 5.0
"""The time allowed for the system calls of one blocking job on a busy disk, in seconds, excluding waits for locks."""

_limiters: trio.lowlevel.RunVar[dict[int, trio.CapacityLimiter]] = trio.lowlevel.RunVar("sotbus mount limiters")


class _JobState(StrEnum):
    FREE = "free"
    """The job has not started."""
    BUSY = "busy"
    """It is running in its thread."""
    ENDED = "ended"
    REVOKED = "revoked"
    """It was cancelled before it started."""


def check_trio() -> None:
    """Check that the imported trio is recent enough. *Errors*: SotbusError.

    An old trio on ``PYTHONPATH`` would be imported instead of the one that was installed with sotbus.
    """
    if tuple(int(part) for part in trio.__version__.split(".")[:2]) < OLDEST_TRIO:
        oldest = ".".join(map(str, OLDEST_TRIO))
        raise SotbusError(
            f"trio {trio.__version__} in {trio.__path__[0]} is too old; sotbus needs {oldest} or newer",
            hint=f"remove its folder from PYTHONPATH, or run: pip install 'trio>={oldest}'",
        )


check_trio()  # here, since the node, the API and 'watch' all import this module before they start trio


async def run_in_thread(work: Callable[[], T], limiter: trio.CapacityLimiter, *, abandon_on_cancel: bool = True) -> T:
    """Run ``work`` in a worker thread, and return its result or raise its exception.

    :param limiter: limits the threads for this kind of work. Do not pass trio's default limiter, which is shared.
    :param abandon_on_cancel: whether a cancelled call returns at once and leaves ``work`` running.

    *Errors*: :class:`NoThread` if no thread could be started; ``work`` has not run.
    *Cancellation*: work that is still waiting for a thread never runs. Running work is abandoned, or awaited if
    ``abandon_on_cancel`` is false.
    """
    begun = False

    def run() -> T:
        nonlocal begun
        begun = True
        return work()

    try:
        return await trio.to_thread.run_sync(run, abandon_on_cancel=abandon_on_cancel, limiter=limiter)
    except (RuntimeError, MemoryError) as error:
        if begun:
            raise
        raise no_thread(error) from error


@trio.lowlevel.enable_ki_protection  # Ctrl-C between two statements could leave the limiter's token borrowed
async def run_briefly(work: Callable[[], T], limiter: trio.CapacityLimiter) -> T:
    """Do as :func:`run_in_thread`, for short work that every request needs. ``work`` cannot use ``trio.from_thread``.

    This saves a pass of the scheduler and the renaming of the thread, which cost as much as such work itself.
    """
    await trio.lowlevel.checkpoint_if_cancelled()
    over = trio.Event()
    try:
        limiter.acquire_on_behalf_of_nowait(over)
    except trio.WouldBlock:
        await limiter.acquire_on_behalf_of(over)
    token = trio.lowlevel.current_trio_token()
    results: list[Any] = []

    def finish() -> None:
        limiter.release_on_behalf_of(over)
        over.set()

    def report(result: Any) -> None:
        results.append(result)
        with suppress(trio.RunFinishedError):  # then nobody waits
            token.run_sync_soon(finish)

    try:
        trio.lowlevel.start_thread_soon(partial(copy_context().run, work), report)
    except (RuntimeError, MemoryError) as error:
        limiter.release_on_behalf_of(over)
        raise no_thread(error) from error
    await over.wait()
    value: T = results.pop().unwrap()
    return value


def start_thread(work: Callable[[], object], done: Callable[[], object]) -> None:
    """Run ``work``, which must not raise, in a worker thread, then call ``done`` in that thread.

    No trio task waits for the result. For short work, this is a third cheaper than :func:`run_in_thread`.

    *Errors*: :class:`NoThread`; neither function is then called.
    """
    try:
        trio.lowlevel.start_thread_soon(work, lambda _outcome: done())
    except (RuntimeError, MemoryError) as error:
        raise no_thread(error) from error


def device_number(path: str) -> int:
    """Return the device number (``st_dev``) of a path's file system. The path need not exist yet. *Errors*: OSError."""
    here = os.path.realpath(path)
    while True:
        try:
            return os.stat(here).st_dev
        except FileNotFoundError:
            if here == os.path.dirname(here):
                raise
            here = os.path.dirname(here)


async def mount_limiter(path: str) -> trio.CapacityLimiter:
    """Return the limiter that caps the worker threads for the file system that contains ``path``.

    All tasks of a trio run share one limiter for each file system. *Errors*: OSError.
    """
    key = await run_in_thread(lambda: device_number(path), trio.CapacityLimiter(1))  # stat(2) may hang too
    try:
        limiters = _limiters.get()
    except LookupError:
        limiters = {}
        _limiters.set(limiters)
    return limiters.setdefault(key, trio.CapacityLimiter(THREADS_PER_MOUNT))


class Worker:
    """A runner of blocking jobs in a thread. It runs one job at a time, so the objects that jobs use need no locks.

    :param limiter: caps the number of threads for the file system that the jobs access (see :func:`mount_limiter`).
    :param grace_s: how long a cancelled call waits for a job that has started, in seconds.
    :param bound_s: how long any call waits for a job that has started, in seconds; None for no limit.
    :param reads: whether the jobs only read, so that a KeyboardInterrupt need not wait for them.

    ``begun`` is the number of jobs whose turn has come so far, including the current one.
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
        """Whether a job is in progress."""
        return self._mutex.value == 0

    @trio.lowlevel.enable_ki_protection  # Ctrl-C between two statements could leave the mutex held for ever
    async def run(self, work: Callable[[], T]) -> T:
        """Run ``work`` in a thread after any earlier work, and return its result or raise its exception.

        *Errors*: :class:`NoThread` if the work could not start. :class:`MountHung` if it is still running after the
        worker's ``bound_s`` seconds. The work then continues in its thread, and queued calls raise MountHung too,
        without starting their work.

        *Cancellation*: work that has not started never starts. For work that has started, the call waits up to
        ``grace_s`` seconds. If the work ends in that time, its result is returned, and the caller's next checkpoint
        raises Cancelled. If not (a hung mount), this call raises Cancelled, and the next call waits until the work
        ends.

        A KeyboardInterrupt is always raised, even if the work ends in time. It is raised after the same wait, or at
        once if the worker was created with ``reads=True``.
        """
        await self._acquire()
        self.begun += 1
        job = _Job(work, self._release_mutex)
        with self._deadline() as scope:
            try:
                return await run_briefly(job.run, self._limiter)
            except (trio.Cancelled, KeyboardInterrupt) as stop:
                if job.revoked() or (self._reads and isinstance(stop, KeyboardInterrupt)):
                    raise
                if scope is None or trio.current_time() < scope.deadline:
                    with trio.move_on_after(self._grace_s, shield=True):
                        await job.over.wait()
                if job.state != _JobState.ENDED or isinstance(stop, KeyboardInterrupt):
                    raise
                return job.result()
            finally:
                self._stuck = job.leave()
        raise self._hung(begun=job.state != _JobState.REVOKED)

    def _deadline(self) -> AbstractContextManager[trio.CancelScope | None]:
        """Return a cancel scope that enforces the worker's time limit, ``bound_s``.

        Without a limit, return a null context instead: a cancel scope would make each job's overhead about 10% larger.
        """
        return nullcontext() if self._bound_s == math.inf else trio.move_on_after(self._bound_s)

    async def _acquire(self) -> None:
        """Wait until the previous job has ended. *Errors*: MountHung if it hangs."""
        try:
            self._mutex.acquire_nowait()
            return  # no checkpoint is needed: running the thread is one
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
    """The state of one blocking job, shared by the trio task that waits for it and the thread that runs it.

    ``release`` lets the worker start its next job. It is called once both the task and the thread are done.
    """

    def __init__(self, work: Callable[[], T], release: Callable[[], object]) -> None:
        self._work = work
        self._release = release
        self._lock = threading.Lock()
        self._left = False
        self._watched = False
        self._token = trio.lowlevel.current_trio_token()
        self.state = _JobState.FREE
        self.over = trio.Event()
        self._value: list[T] = []
        self._error: BaseException | None = None

    def run(self) -> T:
        """Do the work, unless it was cancelled. This runs in the worker thread."""
        with self._lock:
            if self.state == _JobState.REVOKED:
                raise RuntimeError("cancelled")  # nobody waits for this result any more
            self.state = _JobState.BUSY
        try:
            value = self._work()
            self._value.append(value)
            return value
        except BaseException as error:
            self._error = error
            raise
        finally:
            with self._lock:
                self.state = _JobState.ENDED
                watched = self._watched
            if watched:
                with suppress(trio.RunFinishedError):  # then nobody waits
                    self._token.run_sync_soon(self._ended)

    def _ended(self) -> None:
        self.over.set()
        if self._left:
            self._release()

    def revoked(self) -> bool:
        """Try to cancel the job, and return whether that succeeded. It succeeds only if the job has not started.

        Otherwise, the event ``over`` will be set when the job ends.
        """
        with self._lock:
            if self.state == _JobState.FREE:
                self.state = _JobState.REVOKED
                return True
            self._watched = True
            if self.state == _JobState.ENDED:
                self.over.set()
            return False

    def result(self) -> T:
        """Return the finished job's result, or raise its exception."""
        if self._error is not None:
            raise self._error
        return self._value[0]

    def leave(self) -> bool:
        """Record that the calling task no longer waits for the job, and return whether the job is still running.

        The job's ``release`` callback lets the worker start its next job. It is called now if this job is not running,
        and otherwise when this job ends.
        """
        if self.state == _JobState.BUSY and not self.over.is_set():
            self._left = True
        else:
            self._error = None  # break the reference cycle through its traceback
            self._release()
        return self._left
