"""Short blocking jobs that share one hop to a worker thread, which costs more than such a job itself."""

from __future__ import annotations

import threading
from collections import deque
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar
from weakref import WeakValueDictionary

import trio

from sotbus.machine.threads import run_in_thread

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

T = TypeVar("T")

SLOW_S = 0.05
"""Seconds after which the finished jobs of a hop get their results, and the remaining jobs another thread."""


class Job(Generic[T]):
    """One blocking call, and its result. ``callers`` counts the calls of :meth:`SharedThread.run` that wait for it."""

    def __init__(self, work: Callable[[], T]) -> None:
        self.over = trio.Event()
        self.callers = 0
        self.has_begun = False
        self._work = work
        self._error: Exception | None = None

    def run(self) -> None:
        self.has_begun = True
        try:
            self._value = self._work()
        except Exception as error:
            self._error = error

    async def result(self) -> T:
        """Wait for the job, and return its result or raise its exception. *Cancellation*: the job still runs."""
        await self.over.wait()
        if self._error is not None:
            raise self._error
        return self._value


class SharedThread:
    """A queue of jobs that one thread runs in order, while :meth:`serve` runs.

    A job that hangs keeps its thread, and delays the others by at most ``SLOW_S``.

    :param threads: limits the threads. When that many jobs hang, the others wait.
    """

    def __init__(self, threads: trio.CapacityLimiter) -> None:
        self._threads = threads
        self._waiting: deque[Job[Any]] = deque()
        self._finished: deque[Job[Any]] = deque()
        self._by_key: WeakValueDictionary[Hashable, Job[Any]] = WeakValueDictionary()
        self._wanted = trio.Event()

    def add(self, work: Callable[[], T]) -> Job[T]:
        """Queue a job without starting a hop: it runs in the current one, or else the next. A job may call this too."""
        self._waiting.append(job := Job(work))
        return job

    def start(self) -> None:
        """Start a hop for the queued jobs."""
        self._wanted.set()

    async def run(self, work: Callable[[], T], key: Hashable = None) -> T:
        """Run a job after those that are queued, and return its result.

        :param key: calls with equal keys share one job until it begins, so no result is older than its call.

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
                with suppress(ValueError):  # it has begun
                    self._waiting.remove(job)
            raise

    def _find_or_add(self, work: Callable[[], T], key: Hashable) -> Job[T]:
        job = self._by_key.get(key)
        if job is None or job.has_begun or not job.callers:  # without callers, it was withdrawn
            job = self.add(work)
            self._by_key[key] = job
        return job

    async def serve(self) -> None:
        """Run the jobs until cancelled. *Errors*: NoThread."""
        token = trio.lowlevel.current_trio_token()
        while True:
            await self._wanted.wait()
            self._wanted, left = trio.Event(), threading.Event()
            try:
                with trio.move_on_after(SLOW_S):
                    await run_in_thread(partial(self._work, left, token), self._threads)
            finally:
                left.set()
            self._deliver()

    def _work(self, left: threading.Event, token: trio.lowlevel.TrioToken) -> None:
        """Run jobs until there are none, or :meth:`serve` has ``left`` this thread to itself."""
        while not left.is_set():
            try:
                job = self._waiting.popleft()
            except IndexError:
                return
            job.run()
            self._finished.append(job)
        with suppress(trio.RunFinishedError):
            token.run_sync_soon(self._deliver)

    def _deliver(self) -> None:
        while self._finished:
            self._finished.popleft().over.set()
        if self._waiting:
            self.start()
