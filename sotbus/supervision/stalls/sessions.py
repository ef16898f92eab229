"""The stalls of sessions, and the choice of which sessions to look at.

A session's facts cost file reads. So one that is idle or has ended, with nothing waiting for it, is looked at again
only when its record or its mailboxes change. The mailboxes are checked here, and not by the wake loop, because a fault
of that loop must be reported too.
"""

from __future__ import annotations

from functools import cache, partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.client.session.status import NEVER
from sotbus.errors import SotbusError
from sotbus.machine.threads import run_in_thread
from sotbus.state.tasks import TaskStep
from sotbus.supervision.stalls.inspector import WatchedSession
from sotbus.supervision.stalls.stall import Stall, StallFamily

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping

    from sotbus.client.session.record import Record
    from sotbus.core.wake.status import Statuses
    from sotbus.state.sessions.endings import Endings
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.sessions.successors import Successors
    from sotbus.supervision.jobs.table import JobTable
    from sotbus.supervision.stalls.inspector import Finding, SessionInspector
    from sotbus.supervision.stalls.pending import PendingWork
    from sotbus.wire.resolve.directory import RegisteredSession

RECHECK_S = 60.0
"""Seconds between looks at an active or troubled agent. No hook reports an answered dialog, and some open without."""

RECHECKS = 100
"""Number of sessions with waiting work above which that interval grows in proportion, up to ``SWEEP_S``."""

SWEEP_S = 300.0
"""Seconds between two checks of the other sessions' mailboxes. Mail is reported only when it is twice as old."""

FILING_S = 10.0
"""Seconds between looks at an ended session for which a notice, such as its job's result, is not filed yet."""

ASK_S = 3.0
"""Seconds that a pass spends on asking the wakers why they do not reach a session."""


class SessionStalls:
    """The source of the stalls of this node's sessions. In its methods, ``now`` is on trio's clock.

    :param agents: returns the registry's entries.
    :param sessions_version: returns a value that changes with any session's record or ending, and when a job ends.
    """

    def __init__(
        self,
        watchlist: Watchlist,
        inspector: SessionInspector,
        pending: PendingWork,
        statuses: Statuses,
        agents: Callable[[], Awaitable[Mapping[str, Any]]],
        sessions_version: Callable[[], object],
    ) -> None:
        self._watchlist = watchlist
        self._inspector = inspector
        self._pending = pending
        self._statuses = statuses
        self._agents = agents
        self._sessions_version = sessions_version
        self._version: object = None
        self._check_at = -NEVER
        self._sweep_at = -NEVER
        self._stalls: list[Stall] = []
        self._with_stuck_mail: list[RegisteredSession] = []
        self._thread = trio.CapacityLimiter(1)

    async def find(self, urgent: Collection[str]) -> list[Stall]:
        """Return the sessions' stalls. The last result stands unless something has changed, is due or is ``urgent``."""
        if self._thread.borrowed_tokens:
            raise SotbusError("the last look at the sessions has not ended")
        version = (self._watchlist.version, self._sessions_version())
        now = trio.current_time()
        has_changed = version != self._version
        is_due = now >= min(self._check_at, self._sweep_at)
        is_urgent = any(subject in self._watchlist.sessions for subject in urgent)
        if has_changed or is_due or is_urgent:
            agents = await self._agents()
            with trio.move_on_after(ASK_S):
                await self._statuses.ask_wakers(self._with_stuck_mail, max_age_s=SWEEP_S)
            await run_in_thread(partial(self._update, agents, urgent, now), self._thread)
            self._version = version
        return self._stalls

    def _update(self, agents: Mapping[str, Any], urgent: Collection[str], now: float) -> None:
        """Look at the sessions that are due, and collect the stalls of all sessions. This blocks on file I/O."""
        is_sweep = now >= self._sweep_at
        self._watchlist.refresh(now)
        self._look_at_due(agents, urgent, now, is_sweep=is_sweep)

        sessions = self._watchlist.sessions.values()
        troubled = [watched for watched in sessions if watched.stalls]
        self._stalls = [stall for watched in troubled for stall in watched.stalls]
        self._with_stuck_mail = [
            watched.session for watched in troubled if watched.stalls[-1].family == StallFamily.MAIL
        ]
        self._check_at = min((watched.check_at for watched in sessions), default=NEVER)
        if is_sweep:
            self._sweep_at = now + SWEEP_S

    def _look_at_due(self, agents: Mapping[str, Any], urgent: Collection[str], now: float, *, is_sweep: bool) -> None:
        """Update the stalls of each session that is due or ``urgent``, and schedule its next look.

        :param is_sweep: whether a change in its mailboxes also makes a session due.
        """
        # Each of these covers all sessions, so it runs at most once, and only if it is needed.
        count_open_work = cache(self._pending.count_open)
        awaiting_notice = cache(self._pending.awaiting_notice)

        for name, watched in self._watchlist.sessions.items():
            if is_sweep and now < watched.check_at and self._inspector.has_mail_changed(watched, agents):
                watched.check_at = now
            if now < watched.check_at and name not in urgent:
                continue
            open_work = count_open_work()[name]
            watched.check_at = now + RECHECK_S  # when to try again if this look fails
            with TaskStep(f"session {name}", SotbusError, OSError):
                if name in urgent:
                    watched.unread = None  # mail may have expired
                # Ask before the mailboxes are read, or a notice that is filed in between would be missed.
                is_filing = not watched.session.process and name in awaiting_notice()
                finding = self._inspector.look(watched, agents, open_work)
                watched.stalls = finding.stalls
                watched.check_at = now + self._next_look_s(finding, is_filing=is_filing)
                if is_filing and not finding.stalls:  # that notice may continue a dismissed episode
                    watched.stalls = (Stall(name),)

    def _next_look_s(self, finding: Finding, *, is_filing: bool) -> float:
        """Return the seconds until the next look at a session, or ``NEVER`` if only a change calls for one.

        :param is_filing: whether it has ended, and a notice for it is not filed yet.
        """
        if is_filing:
            return FILING_S
        if not finding.stalls and not finding.is_active:
            return NEVER
        if not finding.is_alive:
            return SWEEP_S
        slowdown = max(1, len(self._stalls) / RECHECKS)
        return min(RECHECK_S * slowdown, SWEEP_S)


class Watchlist:
    """The watched ``sessions`` by ID, and the changes that bring a look forward. ``now`` is on trio's clock.

    :param last_record: returns the node's cached copy of a session's record.
    :param clock: the wall clock.
    """

    def __init__(
        self,
        instances: Instances,
        successors: Successors,
        endings: Endings,
        jobs: JobTable,
        last_record: Callable[[RegisteredSession], Record | None],
        clock: Callable[[], float],
    ) -> None:
        self.sessions: dict[str, WatchedSession] = {}
        self._instances = instances
        self._successors = successors
        self._endings = endings
        self._jobs = jobs
        self._last_record = last_record
        self._clock = clock
        self._listed_version: object = None
        self._jobs_version = jobs.version

    @property
    def version(self) -> object:
        """A value that changes when a session starts, ends, moves or is replaced."""
        return self._successors.version, self._endings.version

    def refresh(self, now: float) -> None:
        """Schedule a look at each session that has come, gone or done something. This reads no mailbox or record."""
        self._follow_sessions(now)
        self._follow_records(now)
        self._follow_jobs(now)

    def _follow_sessions(self, now: float) -> None:
        """Rebuild the list if the node's sessions have changed."""
        version = self.version
        if version == self._listed_version:
            return
        # Of several sessions with one ID, the last wins: the one with a process, or else the one used last.
        by_use = sorted(self._instances, key=lambda session: (bool(session.process), session.seen))
        by_name = {str(session.instance): session for session in by_use}
        self.sessions = {name: self._follow_run(name, session, now) for name, session in by_name.items()}
        self._listed_version = version

    def _follow_run(self, name: str, session: RegisteredSession, now: float) -> WatchedSession:
        """Create or update a session's entry. A look is due at once if it is new, or has started, ended or moved."""
        watched = self.sessions.get(name)
        if watched is None:
            watched = WatchedSession(session, stalls=(Stall(name),))
        ending = self._endings.get(session)
        how_ended = None if ending is None else (ending.how, ending.at, ending.survivor)
        run = (session.process, how_ended, self._successors.moved_to(name))
        if run != watched.run:
            watched.check_at = now
            if watched.run is not None:  # the first sight of a session is not a change
                watched.changed_at = self._clock()
        watched.session = session
        watched.run = run
        return watched

    def _follow_records(self, now: float) -> None:
        """Schedule a look, within ``RECHECK_S`` at the latest, at each running session whose record has changed."""
        for watched in self.sessions.values():
            if not watched.session.process:
                continue
            record = self._last_record(watched.session)
            if record is watched.record:
                continue
            if self._needs_look_now(watched, record):
                watched.check_at = now
            else:
                watched.check_at = min(watched.check_at, now + RECHECK_S)
            watched.record = record

    def _needs_look_now(self, watched: WatchedSession, new_record: Record | None) -> bool:
        """Check whether a change of a session's record calls for an immediate look."""
        if watched.record is None:
            return True
        if new_record is not None and new_record.budget.paused != watched.record.budget.paused:
            return True
        # The person sees a stall that has outlasted its patience in 'sotbus top', and may just have removed its cause.
        return any(self._clock() >= stall.counts_from + stall.patience_s for stall in watched.stalls)

    def _follow_jobs(self, now: float) -> None:
        """Schedule a look at the stalled sessions that have ended, if a job may have been cancelled or forgotten."""
        if self._jobs_version == self._jobs.version:
            return
        self._jobs_version = self._jobs.version
        for watched in self.sessions.values():
            if any(stall.work for stall in watched.stalls):
                watched.check_at = now
                watched.unread = None
