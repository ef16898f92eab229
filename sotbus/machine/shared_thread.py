"""Short blocking jobs that share one hop to a worker thread.

A hop costs more than such a job itself, and threads that work at once waste their time in handing over the GIL.
So under load a hop begins only when the trio thread is about to be idle, and the hops of different queues take turns.
"""

from __future__ import annotations

import math
import time
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar
from weakref import WeakValueDictionary

import trio

from sotbus.errors import NoThread
from sotbus.machine.threads import start_thread

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

T = TypeVar("T")

HOP_S = 0.02
"""Seconds after which a hop begins no further job, so that a steady supply of jobs does not hold back the results."""

SLOW_S = 0.05
"""Seconds after which the finished jobs of a hop get their results, and the remaining jobs another thread."""

CROWD = 4
"""Number of calls for one hop from which the next hop waits for the calls that are already on their way."""

GATHER_PASSES = 12
"""Maximum number of scheduler passes for which it waits."""


class SharedJob(Generic[T]):
    """One blocking call, and its result. ``callers`` counts the calls of :meth:`SharedThread.run` that wait for it.

    ``error`` is the call's exception, or NoThread if it could not be made.
    """

    def __init__(self, work: Callable[[], T], done: Callable[[SharedJob[T]], object] | None) -> None:
        self.over = trio.Event()
        self.callers = 0
        self.has_begun = False
        self.error: Exception | None = None
        self._work = work
        self._done = done

    def run(self) -> None:
        self.has_begun = True
        try:
            self._value = self._work()
        except Exception as error:
            self.error = error

    def publish(self) -> None:
        self.over.set()
        if self._done is not None:
            self._done(self)

    async def result(self) -> T:
        """Wait for the job, and return its result or raise its exception. *Cancellation*: the job still runs."""
        await self.over.wait()
        if self.error is not None:
            raise self.error
        return self._value


@dataclass(eq=False)
class _Hop:
    """One use of a thread. Its turn lasts until ``until`` on trio's clock, or until it is ``over``."""

    until: float = -math.inf
    over: trio.Event = field(default_factory=trio.Event)


_latest: trio.lowlevel.RunVar[_Hop | None] = trio.lowlevel.RunVar("sotbus latest shared hop", None)


async def _wait_for_turn() -> None:
    """Wait until the shared hop of another queue has ended, unless that has had its time. It may hang."""
    give_up_at = trio.current_time() + HOP_S
    while (other := _latest.get()) is not None and not other.over.is_set():
        until = min(other.until, give_up_at)
        if trio.current_time() >= until:
            return
        with trio.move_on_at(until):
            await other.over.wait()


class SharedThread:
    """A queue of jobs that one thread runs in order, while :meth:`serve` runs.

    A job that hangs keeps its thread, and delays the others by at most ``SLOW_S``.

    :param threads: limits the threads. When that many jobs hang, the others wait.
    :param do_jobs_wait: checks whether the jobs spend most of their time waiting. Each then gets a thread of its own.
    """

    def __init__(self, threads: trio.CapacityLimiter, do_jobs_wait: Callable[[], bool] = lambda: False) -> None:
        self._threads = threads
        self._do_jobs_wait = do_jobs_wait
        self._waiting: deque[SharedJob[Any]] = deque()
        self._finished: deque[SharedJob[Any]] = deque()
        self._by_key: WeakValueDictionary[Hashable, SharedJob[Any]] = WeakValueDictionary()
        self._shared_hop: _Hop | None = None  # the hop that takes the waiting jobs
        self._slow_at = math.inf
        self._calls = 0  # since the last hop ended
        self._is_crowded = False
        self._asleep: trio.CancelScope | None = None

    def add(self, work: Callable[[], T], done: Callable[[SharedJob[T]], object] | None = None) -> SharedJob[T]:
        """Queue a job without starting a hop: it runs in the current one, or else the next. A job may call this too.

        :param done: called in the trio thread when the job is over. It must not raise.
        """
        self._waiting.append(job := SharedJob(work, done))
        return job

    def start(self) -> None:
        """Have the queued jobs run. Call this for each request, also if it has only joined a queued job."""
        self._calls += 1
        self._continue()

    def withdraw(self, job: SharedJob[Any]) -> bool:
        """Remove a job from the queue, so that it never runs. Return False if it has begun."""
        try:
            self._waiting.remove(job)
        except ValueError:
            return False
        return True

    async def run(self, work: Callable[[], T], key: Hashable = None) -> T:
        """Run a job after those that are queued, and return its result.

        :param key: calls with equal keys share one job until it begins, so no result is older than its call.

        *Errors*: those of ``work``; NoThread.
        *Cancellation*: a job that has not begun never runs, unless another call shares it.
        """
        job = self.add(work) if key is None else self._find_or_add(work, key)
        job.callers += 1
        self.start()
        try:
            return await job.result()
        except trio.Cancelled:
            job.callers -= 1
            if not job.callers:
                self.withdraw(job)
            raise

    def _find_or_add(self, work: Callable[[], T], key: Hashable) -> SharedJob[T]:
        job = self._by_key.get(key)
        if job is None or job.has_begun or not job.callers or job.over.is_set():  # without callers, it was withdrawn
            job = self.add(work)
            self._by_key[key] = job
        return job

    async def serve(self) -> None:
        """Begin the hops that cannot begin at once, and leave a slow hop to itself, until cancelled."""
        while True:
            await self._sleep()
            if trio.current_time() >= self._slow_at:
                self._leave_shared_hop()
                self._publish()
            if self._needs_hop() and not self._do_jobs_wait():
                await _wait_for_turn()
            await self._gather()
            while self._needs_hop():
                hop = _Hop()
                await self._threads.acquire_on_behalf_of(hop)
                self._begin(hop)

    async def _sleep(self) -> None:
        """Wait until jobs need this task, or the shared hop is slow."""
        if self._needs_hop():
            return
        try:
            with trio.CancelScope(deadline=self._slow_at) as self._asleep:
                await trio.sleep_forever()
        finally:
            self._asleep = None

    async def _gather(self) -> None:
        """Let the running tasks finish or queue their jobs. A thread that began now would only wait for the GIL."""
        for _ in range(GATHER_PASSES):
            calls = self._calls
            await trio.lowlevel.checkpoint()
            is_idle = not trio.lowlevel.current_statistics().tasks_runnable
            if is_idle and self._calls == calls:
                return

    def _needs_hop(self) -> bool:
        return bool(self._waiting) and self._shared_hop is None

    def _continue(self) -> None:
        """Begin a hop if one is needed. Under light load that takes no task, which would cost as much as a job."""
        while self._needs_hop() and (asleep := self._asleep) is not None:
            hop = _Hop()
            if self._is_crowded or not self._threads.available_tokens:
                self._asleep = None
                asleep.cancel()
            else:
                self._threads.acquire_on_behalf_of_nowait(hop)
                self._begin(hop)

    def _begin(self, hop: _Hop) -> None:
        """Start the thread of a hop, which has its token from the limiter."""
        try:
            first = self._waiting.popleft()
        except IndexError:  # withdrawn meanwhile
            self._threads.release_on_behalf_of(hop)
            return
        token = trio.lowlevel.current_trio_token()

        def report() -> None:
            with suppress(trio.RunFinishedError):  # the event loop has ended, so no task waits for a result
                token.run_sync_soon(self._end, hop)

        if not self._do_jobs_wait():
            hop.until = trio.current_time() + HOP_S
            self._shared_hop = hop
            _latest.set(hop)
            self._set_alarm(trio.current_time() + SLOW_S)
        try:
            start_thread(partial(self._work, hop, first), report)
        except NoThread as error:
            first.error = error
            self._finished.append(first)
            report()

    def _work(self, hop: _Hop, job: SharedJob[Any]) -> None:
        """Run a job, and then the waiting ones for as long as this is the shared hop. This runs in the thread."""
        until = time.monotonic() + HOP_S
        while True:
            job.run()
            self._finished.append(job)
            if self._shared_hop is not hop or time.monotonic() > until:
                return
            try:
                job = self._waiting.popleft()
            except IndexError:
                return

    def _end(self, hop: _Hop) -> None:
        self._threads.release_on_behalf_of(hop)
        hop.over.set()
        self._is_crowded = self._calls >= CROWD
        self._calls = 0
        if self._shared_hop is hop:
            self._leave_shared_hop()
        self._publish()
        self._continue()

    def _leave_shared_hop(self) -> None:
        self._shared_hop = None
        self._set_alarm(math.inf)

    def _set_alarm(self, at: float) -> None:
        self._slow_at = at
        if self._asleep is not None:
            self._asleep.deadline = at

    def _publish(self) -> None:
        while self._finished:
            self._finished.popleft().publish()
