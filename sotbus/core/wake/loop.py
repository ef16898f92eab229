"""The loop that wakes idle sessions with unread mail.

:mod:`~sotbus.core.wake.schedule` knows which sessions are due, and :mod:`~sotbus.core.wake.steps` wakes one of them.

A pass takes one thread hop, in which it charges the last wakes, finds the sessions that are due, and gathers the facts
about each. Then each session gets a task of its own, so that a slow waker delays no other.
"""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.core.wake.gathering import Gatherer
from sotbus.core.wake.recording import Recorder
from sotbus.core.wake.schedule import WakeSchedule
from sotbus.core.wake.steps import WakeSteps
from sotbus.errors import SotbusError
from sotbus.machine.shared_thread import SharedThread

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from sotbus.core.wake.changes import Changes
    from sotbus.core.wake.decision import WakeFacts
    from sotbus.core.wake.history import WakeHistory
    from sotbus.core.wake.mail import SessionMail
    from sotbus.core.wake.schedule import Pass
    from sotbus.core.wake.status import Statuses
    from sotbus.core.wake.wakers import Wakers
    from sotbus.core.wake.watchers import Watchers
    from sotbus.machine.shared_thread import SharedJob
    from sotbus.state.log.log import EventLog
    from sotbus.state.sessions.instances import Instances
    from sotbus.wire.resolve.directory import RegisteredSession

    DueSessions = list[tuple[RegisteredSession, SharedJob[WakeFacts] | None]]

LOOK_S = 2.0
"""Seconds between the wake loop's full passes, which find mail that inotify misses, and sessions due for a retry."""

ENDED_S = 10.0
"""Seconds between checks for ``sotbus hook wait`` processes whose session has ended.

If more than 100 such processes are waiting, the interval grows in proportion to their number.
"""

THREADS = 4


class WakeLoop:
    """The task that takes the sessions that are due from the schedule, and starts a wake for each."""

    def __init__(
        self,
        schedule: WakeSchedule,
        steps: WakeSteps,
        watchers: Watchers,
        instances: Instances,
        agents: Callable[[], Awaitable[Mapping[str, Any]]],
        jobs: SharedThread,
    ) -> None:
        self.schedule = schedule
        self.recorder = steps.recorder
        self.watchers = watchers
        self._steps = steps
        self._instances = instances
        self._agents = agents
        self._jobs = jobs
        self._watchers_checked_at = 0.0

    async def run(self) -> None:
        """Run the loop until cancelled. *Errors*: NoThread."""
        self._watchers_checked_at = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._jobs.serve)
            while True:
                self._end_orphaned_watchers()
                this_pass = self.schedule.begin_pass()
                if this_pass.is_full:
                    self.recorder.flush(nursery)
                for session, queued in await self._find_due(this_pass):
                    wake = partial(self._steps.wake_guarded, session, queued)
                    self.schedule.start_wake(nursery, session, wake)
                await self.schedule.wait_after(this_pass)

    async def _find_due(self, this_pass: Pass) -> DueSessions:
        """Return the sessions that are due. If the registry was read, the same thread hop also gathers their facts."""
        agents = None
        if this_pass.expects_work:
            with suppress(SotbusError):  # each session then asks again, and records the error
                agents = await self._agents()

        def find_in_thread() -> DueSessions:
            sessions = self.schedule.take_due(this_pass, agents)
            if agents is None:
                return [(session, None) for session in sessions]
            return [(session, self._steps.gatherer.queue(session, agents)) for session in sessions]

        return await self._jobs.run(find_in_thread)

    def _end_orphaned_watchers(self) -> None:
        """End the waits of the watchers whose process or session has ended, at most every ``ENDED_S``."""
        now = trio.current_time()
        interval_s = ENDED_S * max(1, len(self.watchers) / 100)
        if now >= self._watchers_checked_at + interval_s:
            self.watchers.end_without(self._instances.is_live)
            self._watchers_checked_at = now


def build_wake_loop(
    instances: Instances,
    mail: SessionMail,
    changes: Changes,
    history: WakeHistory,
    wakers: Wakers,
    agents: Callable[[], Awaitable[Mapping[str, Any]]],
    statuses: Statuses,
    charge: Callable[[RegisteredSession], None],
    log: EventLog,
    clock: Callable[[], float] = time.time,
) -> WakeLoop:
    """Build the loop, its schedule and the steps of a wake, which share their worker threads.

    :param agents: returns the registry's entries.
    :param charge: spends one unit of a session's wake budget. It blocks.
    """
    threads = trio.CapacityLimiter(THREADS)
    jobs = SharedThread(threads)
    schedule = WakeSchedule(instances, mail, changes, history, full_pass_s=LOOK_S, clock=clock)
    gatherer = Gatherer(
        mail=mail,
        statuses=statuses,
        history=history,
        wakers=wakers,
        backlog_until=schedule.backlog_until,
        agents=agents,
        jobs=jobs,
        clock=clock,
    )
    recorder = Recorder(
        history=history,
        mail=mail,
        charge=charge,
        jobs=jobs,
        start_pass=schedule.start_pass,
        threads=threads,
        log=log,
        clock=clock,
    )
    steps = WakeSteps(gatherer=gatherer, wakers=wakers, recorder=recorder, mail=mail, jobs=jobs)
    return WakeLoop(schedule, steps, watchers=wakers.watchers, instances=instances, agents=agents, jobs=jobs)
