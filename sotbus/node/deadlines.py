"""Deadlines of many tasks that wait for something else, watched by one task: a cancel scope for each would cost more.

Nearly every wait ends long before its deadline. So a deadline costs a set's ``add`` and ``discard``, and they are
checked only when the earliest one has passed.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import trio

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

COARSE_S = 0.01
"""How much later than its deadline a wait may end, so that deadlines close together need one pass."""


class Deadline:
    """``passed`` is called once at ``at``, by trio's clock, unless the deadline was discarded before."""

    __slots__ = ("at", "passed")

    def __init__(self, at: float, passed: Callable[[], object]) -> None:
        self.at = at
        self.passed = passed


class Wait:
    """One task's wait, which ends at :meth:`passed`: when what it is for has come, or at ``at``.

    An Event would do, at twice the cost for each message.
    """

    __slots__ = ("_task", "at")

    def __init__(self, at: float) -> None:
        self.at = at
        self._task: trio.lowlevel.Task | None = trio.lowlevel.current_task()

    def over(self) -> Awaitable[object]:
        """For the task that made this, which must await it before anybody can call :meth:`passed`."""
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
        self._watched: set[Deadline | Wait] = set()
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
                for passed in [one for one in self._watched if one.at <= now]:
                    self._watched.discard(passed)
                    passed.passed()
                self._next = max(min((one.at for one in self._watched), default=math.inf), now + COARSE_S)
        finally:
            self._asleep = None

    def add(self, deadline: Deadline | Wait) -> None:
        """Watch one."""
        self._watched.add(deadline)
        if deadline.at < self._next:
            self._next = deadline.at
            if self._asleep is not None:
                self._asleep.deadline = deadline.at

    def discard(self, deadline: Deadline | Wait) -> bool:
        """Watch it no more; returns whether it was watched, so that it has not passed."""
        if deadline not in self._watched:
            return False
        self._watched.remove(deadline)
        return True
