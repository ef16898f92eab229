"""The stall of a node whose background tasks keep failing.

Its report depends on no other task, since the stall watch and the senders of notices and notifications may be failing.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.errors import SotbusError
from sotbus.machine.text import counted
from sotbus.machine.threads import DISK_S, run_in_thread
from sotbus.machine.ticks import tick
from sotbus.state.tasks import TaskStep
from sotbus.supervision.stalls import wording
from sotbus.supervision.stalls.disk import CALM_S
from sotbus.supervision.stalls.stall import Stall
from sotbus.supervision.stalls.table import TASKS, Reported
from sotbus.wire.needs import StallCause

if TYPE_CHECKING:
    from sotbus.core.send.pipeline import Pipeline
    from sotbus.state.tasks import TaskFailures
    from sotbus.supervision.notices import Notices
    from sotbus.supervision.notify.notifications import Notifications
    from sotbus.supervision.stalls.disk import DiskStalls
    from sotbus.supervision.stalls.table import Report, StallTable

TICK_S = 4.0

SEND_EVERY_S = 60.0
"""Seconds between attempts to send a report that the tasks in charge have left unsent."""

LISTED = 3

AFTER_ERROR = "remove the cause of that error; the node keeps trying"
AFTER_BUG = "run 'sotbus node restart'; if the error returns and its cause is unclear, report it with the node's log"


class TaskStalls:
    """The task that reports failing tasks, all as one episode. It ends ``CALM_S`` after the last has recovered.

    *Durability*: as for :class:`~sotbus.supervision.stalls.watch.StallWatch`.
    """

    def __init__(
        self,
        failures: TaskFailures,
        table: StallTable,
        disk: DiskStalls,
        notices: Notices,
        notifications: Notifications,
        node: str,
    ) -> None:
        self.failures = failures
        self._table = table
        self._disk = disk
        self._notices = notices
        self._notifications = notifications
        self._node = node
        self._reported = dict(table.saved)
        self._unsaved: list[Report] = []
        self._looked_at = trio.current_time()
        self._failing_at = self._looked_at
        self._send_at = -math.inf
        self._thread = trio.CapacityLimiter(1)

    def current(self) -> list[Stall]:
        """Return one stall for all work that keeps failing, or none. No I/O."""
        if self._disk.is_troubled():  # that has its own alarm
            self.failures.keep_only_bugs()
        lasting = [work for work in self.failures.current() if work.is_lasting]
        if not lasting:
            return []
        has_bug = any(work.is_bug for work in lasting)  # a restart cures no damaged file or wrong permission
        stall = Stall(
            subject=TASKS,
            cause=StallCause.TASK_FAILS,
            name="the node",
            why=f"keeps failing at {counted(len(lasting), 'background task')}",
            remedy=AFTER_BUG if has_bug else AFTER_ERROR,
            target=TASKS if has_bug else "",
            detail="; ".join(f"{work.name}: {work.error}" for work in lasting[:LISTED]),
            since=lasting[0].since,
        )
        return [stall]

    async def run(self, pipeline: Pipeline) -> None:
        """Watch until cancelled."""
        while True:
            await tick(TICK_S)
            await self.look(pipeline)

    async def look(self, pipeline: Pipeline) -> None:
        """Report a new episode, send a report that is still waiting, or end an episode that is over."""
        now = trio.current_time()
        has_new_error = any(work.last_at >= self._looked_at and not work.is_bug for work in self.failures.current())
        if has_new_error:
            self._disk.suspect()
        self._looked_at = now

        stalls = self.current()
        if stalls:
            self._failing_at = now
            if not self._reported:
                self._report(stalls[0])
            elif now >= self._send_at:
                self._send_at = now + SEND_EVERY_S
                await self._send(pipeline)
        elif now >= self._failing_at + CALM_S:
            self._reported = {}

        is_still_saving = self._thread.borrowed_tokens > 0
        if self._reported != self._table.saved and not is_still_saving:
            with suppress(SotbusError), trio.move_on_after(DISK_S):  # the next look tries again
                await run_in_thread(self._save, self._thread)
            self._notices.look_now()

    def _report(self, stall: Stall) -> None:
        self.failures.log.error("tasks keep failing", error=stall.detail)
        if self._table.inbox:
            self._notifications.stalled(stall.cause, stall.name, stall.why)
            text, fields = wording.report([stall], self._node, is_backlog=False)
            self._unsaved = [(text, {**fields, "notified": self._notifications.is_on})]
        self._reported = {stall.key: Reported(mark=0.0, group="", at=time.time())}

    def _save(self) -> None:
        self._table.save(self._reported, self._unsaved)
        self._unsaved = []

    async def _send(self, pipeline: Pipeline) -> None:
        """Send what waits for the person. A box without a notifier reaches them only through the inbox's node."""
        with TaskStep("notifications"):
            await self._notifications.send_untried()
        with TaskStep("notices", SotbusError), trio.move_on_after(SEND_EVERY_S):
            await self._notices.send_pending(pipeline, self._table.inbox)
