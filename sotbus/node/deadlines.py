"""Timeouts of the messages that wait for a mailbox, all watched by one task.

The plain alternative, ``trio.move_on_after`` around an ``Event`` for each message, lowers the rate of 64 clients by
20 % (``benchmarks.node.many``: from 4,000 to 3,200 messages a second).

Nearly every wait ends long before its deadline. So a deadline costs a set's ``add`` and ``discard``, and they are
checked only when the earliest one has passed.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import trio

if TYPE_CHECKING:
    from collections.abc import Awaitable

COARSE_S = 0.01
"""How much later than its deadline a wait may end, so that deadlines close together need one pass."""


class Wait:
    """One task's wait, which :meth:`passed` ends: when the result has come, or at ``at`` by trio's clock."""

    __slots__ = ("_task", "at")

    def __init__(self, at: float) -> None:
        self.at = at
        self._task: trio.lowlevel.Task | None = trio.lowlevel.current_task()

    def over(self) -> Awaitable[object]:
        """Wait. The task that created this object must await it before anything can call :meth:`passed`."""
        return trio.lowlevel.wait_task_rescheduled(self._abort)

    def passed(self) -> None:
        """Wake the task, unless it was woken or cancelled before."""
        task, self._task = self._task, None
        if task is not None:
            trio.lowlevel.reschedule(task)

    def _abort(self, _: object) -> trio.lowlevel.Abort:
        self._task = None
        return trio.lowlevel.Abort.SUCCEEDED


class Deadlines:
    """The deadlines that are watched now. ``await nursery.start(deadlines.run)`` first."""

    def __init__(self) -> None:
        self._watched: set[Wait] = set()
        self._next = math.inf
        self._asleep: trio.CancelScope | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Watch until cancelled."""
        try:
            task_status.started()
            while True:
                with trio.CancelScope(deadline=self._next) as self._asleep:
                    await trio.sleep_forever()
                now = trio.current_time()
                for overdue in [wait for wait in self._watched if wait.at <= now]:
                    self._watched.discard(overdue)
                    overdue.passed()
                self._next = max(min((wait.at for wait in self._watched), default=math.inf), now + COARSE_S)
        finally:
            self._asleep = None

    def add(self, deadline: Wait) -> None:
        """Start watching a deadline."""
        self._watched.add(deadline)
        if deadline.at < self._next:
            self._next = deadline.at
            if self._asleep is not None:
                self._asleep.deadline = deadline.at

    def discard(self, deadline: Wait) -> None:
        """Stop watching a deadline, whether or not it has passed."""
        self._watched.discard(deadline)
