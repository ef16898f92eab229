"""The failures of the node's background tasks, and the guard that keeps one bad item from ending a task.

A task is restarted when it raises. Inside it, each pass of a loop or each job, message or session is a
:class:`TaskStep`. Both kinds of failure are recorded here, and :mod:`sotbus.supervision.stalls.tasks` reports those
that last.
"""

from __future__ import annotations

import threading
import time
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Self

import trio

from sotbus.errors import SotbusError
from sotbus.state.log.log import causes, raised_at

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.state.log.log import EventLog

MIN_FAILURES = 3
"""The number of failures in a row from which work may count as failing."""

BUG_S, ERROR_S = 30.0, 120.0
"""Seconds for which work must keep failing: with a bug, and with an error that may pass or come from the disk."""

OVER_S = 150.0
"""Seconds without a repeat after which a failure is over. Failed work is tried again within a minute and a half."""

CRASH_RETRY_S = 5.0
"""Seconds before a step that has crashed is tried again, in a loop that has no period of its own."""

_current: ContextVar[tuple[TaskFailures, str] | None] = ContextVar("task", default=None)
"""The record and the name of the supervised task. Its child tasks and worker threads inherit them."""


@dataclass
class FailingWork:
    """A series of failures of a task, or of one item in it. ``since`` is a date; the other times are on trio's clock.

    :param is_bug: whether the last error is neither a SotbusError nor an OSError.
    """

    name: str
    since: float
    first_at: float
    last_at: float = 0.0
    over_at: float = 0.0
    count: int = 0
    error: str = ""
    is_bug: bool = False

    @property
    def is_lasting(self) -> bool:
        patience_s = BUG_S if self.is_bug else ERROR_S
        return self.count >= MIN_FAILURES and self.last_at - self.first_at >= patience_s


class TaskFailures:
    """The current failures of a node's tasks. Create it in the trio thread; any thread may then use it."""

    def __init__(self, log: EventLog) -> None:
        self.log = log
        self._now = trio.lowlevel.current_clock().current_time
        self._mutex = threading.Lock()
        self._series: dict[tuple[str, str], FailingWork] = {}

    async def supervise(self, name: str, task: Callable[[], Awaitable[object]]) -> None:
        """Run a task once. Record the failures of its steps, and the error that it raises."""
        token = _current.set((self, name))
        try:
            await task()
        except Exception as error:
            self.failed(name, "", error)
            raise
        finally:
            _current.reset(token)

    def failed(self, task: str, item: str, error: Exception, every_s: float = 0.0) -> None:
        """Record a failure of an item, or of the whole task if ``item`` is empty. See :class:`TaskStep` for
        ``every_s``."""
        now = self._now()
        cause = next(causes(error))
        with self._mutex:
            work = self._series.get((task, item))
            if work is None or now >= work.over_at:
                name = f"{task} ({item})" if item else task
                work = self._series[task, item] = FailingWork(name, since=time.time(), first_at=now)
            work.count += 1
            work.last_at = now
            work.over_at = now + every_s + OVER_S
            work.is_bug = not isinstance(cause, (SotbusError, OSError))
            # The text of any other exception could quote mail.
            work.error = f"{type(cause).__name__} at {raised_at(cause)}" if work.is_bug else str(cause)

    def succeeded(self, task: str, item: str) -> None:
        """End an item's series of failures, if it has one."""
        if self._series:
            with self._mutex:
                self._series.pop((task, item), None)

    def current(self) -> list[FailingWork]:
        """Return the series that are not over, oldest first."""
        now = self._now()
        with self._mutex:
            self._series = {key: work for key, work in self._series.items() if now < work.over_at}
            return sorted(self._series.values(), key=lambda work: work.first_at)

    def keep_only_bugs(self) -> None:
        """Forget the failures that a faulty disk can explain."""
        with self._mutex:
            self._series = {key: work for key, work in self._series.items() if work.is_bug}


class TaskStep:
    """A context manager for a piece of a task's work, which the caller tries again if it fails.

    An ``expected`` error is recorded and suppressed. Any other SotbusError is left to the caller. All other exceptions
    are crashes, which are also logged, and set ``has_crashed``. Outside of a supervised task nobody would report a
    crash, so it is raised.

    :param item: a name for the work, such as ``job 7``. It must not quote mail.
    :param every_s: the seconds until the next attempt, if that may be over a minute.
    """

    def __init__(self, item: str, *expected: type[Exception], every_s: float = 0.0) -> None:
        self.has_crashed = False
        self._item = item
        self._expected = expected
        self._every_s = every_s

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, error: BaseException | None, _trace: object) -> bool:
        is_expected = isinstance(error, self._expected)
        if (supervised := _current.get()) is None:
            return is_expected
        failures, task = supervised
        if error is None:
            failures.succeeded(task, self._item)
        if not isinstance(error, Exception):
            return False
        if not is_expected:
            if isinstance(error, SotbusError):
                return False
            self.has_crashed = True
            failures.log.exception("step failed", error, task=f"{task} ({self._item})")
        failures.failed(task, self._item, error, self._every_s)
        return True
