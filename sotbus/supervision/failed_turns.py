"""The task that notices failed turns, gives back the budget that they did not use, and begins further attempts.

Codex's daemon closes a conversation only a minute after ``/clear``, ``/new`` or ``/quit``. An attempt that is due in
that minute still starts a turn.
"""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.client.session.status import judge
from sotbus.core.wake.attempts import CAUSES, STAGGER_S, RetryAttempts, RetryRun
from sotbus.core.wake.wakers import wake_key
from sotbus.errors import SotbusError
from sotbus.machine.threads import run_in_thread
from sotbus.machine.ticks import next_tick, tick
from sotbus.machine.times import local_minute
from sotbus.state.standstill import JUMP_S
from sotbus.state.tasks import TaskStep
from sotbus.supervision.notices import OwnWords
from sotbus.wire.activity import Activity
from sotbus.wire.message import stamp
from sotbus.wire.notices import NoticeKind

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Awaitable, Callable, Mapping

    from sotbus.client.session.record import Record
    from sotbus.client.session.status import TurnFailure
    from sotbus.core.wake.status import Statuses
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.store.store import Store
    from sotbus.supervision.notices import Notices
    from sotbus.supervision.pauses import Pauses
    from sotbus.wire.resolve.directory import RegisteredSession

CHECK_S, SWEEP_S = 2.0, 20.0
"""Seconds between checks of the sessions that have failed, and between searches for others.

Nothing announces a failure that shows only in a transcript.
"""


class FailedTurns:
    """The follower of each session's run of failed turns, until that ends.

    :param find_record: returns the node's copy of a session's record, without I/O.
    :param agents: returns the registry's entries.
    """

    def __init__(
        self,
        attempts: RetryAttempts,
        store: Store,
        instances: Instances,
        statuses: Statuses,
        notices: Notices,
        pauses: Pauses,
        find_record: Callable[[RegisteredSession], Record | None],
        agents: Callable[[], Awaitable[Mapping[str, Any]]],
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._attempts = attempts
        self._store = store
        self._instances = instances
        self._statuses = statuses
        self._notices = notices
        self._pauses = pauses
        self._find_record = find_record
        self._agents = agents
        self._clock = clock
        self._checked: dict[str, Record | None] = {}  # each session's record at its last check
        self._failed: dict[str, tuple[RegisteredSession, float]] = {}  # with the time of the next check, or 0
        self._ending: set[str] = set()  # the runs that seemed to be over at their last check
        self._attempted_at = 0.0

    def charge(self, session: RegisteredSession) -> None:
        """Charge a wake to a session's budget. One that follows a failed turn may borrow a unit. This blocks.

        Otherwise it could pause the session before it has failed too, and has got its unit back.
        """
        self._pauses.charge(session, credit=int(wake_key(session) in self._attempts.runs))

    async def run(self, changed: Callable[[RegisteredSession], None]) -> None:
        """Check the sessions until cancelled. An idle one costs no I/O.

        :param changed: makes the wake loop consider a session again.
        """
        thread, sweep_at = trio.CapacityLimiter(1), 0.0
        while True:
            if is_sweep := trio.current_time() >= sweep_at:
                sweep_at = next_tick(SWEEP_S)
            sessions, gone = self._select(is_sweep=is_sweep)
            with TaskStep("sessions", SotbusError):  # a full disk, say; the next pass tries again
                if sessions or gone:
                    check = partial(self._check_all, sessions, gone, await self._agents())
                    for session in await run_in_thread(check, thread):
                        self._notices.look_now()
                        changed(session)
            await tick(CHECK_S if self._failed else SWEEP_S)

    def _select(self, *, is_sweep: bool) -> tuple[list[RegisteredSession], set[str]]:
        """Return the sessions to check now, and the keys of the runs whose session has ended. No I/O."""
        if not is_sweep:
            now = self._clock()
            return [
                session
                for key, (session, due_at) in self._failed.items()
                if 0 < due_at <= now or self._find_record(session) is not self._checked.get(key)
            ], set()
        running = {wake_key(session): session for session in self._instances.running() if session.harness}
        self._checked = {key: record for key, record in self._checked.items() if key in running}
        chosen = [
            session
            for key, session in running.items()
            if (record := self._find_record(session)) is not None
            and (
                key in self._attempts.runs
                or record.turn.is_running
                or (record.failure.kind and record is not self._checked.get(key))
            )
        ]
        return chosen, self._attempts.runs.keys() - running.keys()

    def _check_all(
        self, sessions: list[RegisteredSession], gone: set[str], agents: Mapping[str, Any]
    ) -> list[RegisteredSession]:
        """Update the runs, and return the sessions whose run has changed. This blocks."""
        for key in gone:
            with TaskStep(f"session {key}", SotbusError):
                self._end(key)
        changed = []
        for session in sessions:
            key, record = wake_key(session), self._find_record(session)
            before = self._attempts.runs.get(key)
            with TaskStep(f"session {key}", SotbusError):
                self._check(key, session, agents)
                self._checked[key] = record
            if self._attempts.runs.get(key) != before:
                changed.append(session)
        return changed

    def _check(self, key: str, session: RegisteredSession, agents: Mapping[str, Any]) -> None:
        known = self._attempts.runs.get(key)
        facts = self._statuses.facts(session, agents, is_fresh=bool(known), checks_mail=bool(known))
        failure, now = facts.failure, self._clock()
        if self._notices.target_for(str(session.instance)) != str(session.instance):
            self._end(key)  # a process with several conversations may keep a replaced one open
            return
        if failure is None:
            if known is not None and facts.record is not None and facts.record.turn.woken:
                self._end_after_wake(key, session, judge(facts, now).doing)
            else:
                self._end(key)
            return
        self._ending.discard(key)
        run = self._attempts.find(key, failure)
        if run is not known:
            self._end(key)
        if max(run.failed_at, run.attempted_at) > now + JUMP_S:  # the clock was set back; the delay may start again
            run = self._save(key, run._replace(failed_at=failure.at, attempted_at=0.0))
        if failure.at > run.failed_at:
            was_answered = failure.had_output and failure.at == failure.since
            if not was_answered and run.failed_at < facts.woken_at <= failure.at:
                self._pauses.refund(session, facts.woken_at)
            run = self._save(key, run._replace(failed_at=failure.at))
        due_at = self._attempts.due_at(key, facts, now)
        if known is not None and 0 < due_at <= now:
            status = judge(facts, now)
            if status.delay or not status.retry_at:
                due_at = 0.0  # until the next sweep
            elif not run.notice and (failure.had_output or not facts.mail_since):
                self._save(key, run, partial(self._add_notice, session, failure))  # the next pass finds it filed
            elif abs(now - self._attempted_at) >= STAGGER_S:
                self._attempted_at = now
                self._save(key, run._replace(attempts=run.attempts + 1, attempted_at=now))
        self._failed[key] = session, due_at

    def _save(self, key: str, run: RetryRun, add_notice: Callable[[sqlite3.Connection], int] | None = None) -> RetryRun:
        """Store a run, in one transaction with its notice."""

        def write(database: sqlite3.Connection) -> RetryRun:
            saved = run._replace(notice=add_notice(database)) if add_notice else run
            database.execute("INSERT OR REPLACE INTO failed_turns VALUES (?, ?, ?, ?, ?, ?)", (key, *saved))
            return saved

        saved = self._attempts.runs[key] = self._store.change(write)
        return saved

    def _add_notice(self, session: RegisteredSession, failure: TurnFailure, database: sqlite3.Connection) -> int:
        text = (
            f"Your turn failed at {local_minute(failure.since)} because of {CAUSES[failure.kind]}, so its work may be "
            "unfinished. Check what was already done before you repeat any step, and then go on."
        )
        fields = {"kind": NoticeKind.TURN_FAILED, "reason": failure.kind, "failed_at": stamp(failure.since)}
        return self._notices.add(database, str(session.instance), OwnWords(text), fields)

    def _end_after_wake(self, key: str, session: RegisteredSession, doing: str) -> None:
        """End a run that a wake has ended, once the agent has had its turn, in which it may poll for the notice.

        Two checks must agree. An attempt that is just beginning or failing can look like one that was interrupted.
        """
        if doing in (Activity.WORKING, Activity.BLOCKED):
            self._ending.discard(key)
            self._failed[key] = session, 0.0
        elif key in self._ending:
            self._end(key)
        else:
            self._ending.add(key)
            self._failed[key] = session, self._clock()

    def _end(self, key: str) -> None:
        """Forget a session's run, if it has one. An unread notice is withdrawn: the person may have other plans."""
        if (run := self._attempts.runs.get(key)) is not None:
            self._notices.withdraw(run.notice)
            self._store.commit("DELETE FROM failed_turns WHERE session = ?", (key,))
            del self._attempts.runs[key]
        self._failed.pop(key, None)
        self._ending.discard(key)
