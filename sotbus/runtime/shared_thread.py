"""Short blocking jobs that share one hop to a worker thread, which costs more than such a job itself."""

from __future__ import annotations

import threading
from collections import deque
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar

import trio

from sotbus.runtime.threads import run_in_thread

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")

SLOW_S = 0.05
"""Seconds after which the finished jobs of a hop get their results, and the remaining jobs another thread."""


class Job(Generic[T]):
    """One blocking call, and its result."""

    def __init__(self, work: Callable[[], T]) -> None:
        self.over = trio.Event()
        self._work = work
        self._error: Exception | None = None

    def run(self) -> None:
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
        self._wanted = trio.Event()

    def add(self, work: Callable[[], T]) -> Job[T]:
        """Queue a job without starting a hop: it runs in the current one, or else the next. A job may call this too."""
        self._waiting.append(job := Job(work))
        return job

    def start(self) -> None:
        """Start a hop for the queued jobs."""
        self._wanted.set()

    async def run(self, work: Callable[[], T]) -> T:
        """Run a job after those that are queued, and return its result.

        *Cancellation*: a job that has not begun never runs.
        """
        job = self.add(work)
        self.start()
        try:
            return await job.result()
        except trio.Cancelled:
            with suppress(ValueError):  # it has begun
                self._waiting.remove(job)
            raise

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
