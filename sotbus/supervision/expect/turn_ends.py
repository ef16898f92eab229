"""The end of the waits for an agent that has finished without replying (docs/adr/0028-questions.md).

A hook cannot tell that: another hook may continue the turn, and a job or an answer may begin the next one.
"""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from sotbus.client.session.status import judge
from sotbus.errors import SotbusError
from sotbus.machine.threads import run_in_thread
from sotbus.machine.ticks import tick
from sotbus.state.tasks import TaskStep
from sotbus.wire.activity import Activity

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from sotbus.client.session.record import Record
    from sotbus.core.wake.status import Statuses
    from sotbus.state.sessions.instances import Instances
    from sotbus.supervision.expect.open_questions import OpenQuestions
    from sotbus.wire.resolve.directory import RegisteredSession

QUIET_S = 10.0
"""Seconds for which an agent must be idle with nothing open. That outlasts the gap between a job's end and its wake."""

TICK_S, IDLE_TICK_S = 1.0, 2.0
"""Seconds between two looks at the records, with and without an agent whose quiet time is running."""


class _Quiet(NamedTuple):
    """A time in which an agent has had nothing open, from ``since`` on trio's clock.

    :param seen: its record's ``active_at`` and questions. A change of either ends the quiet time.
    :param is_settled: the waits for its questions have been ended.
    """

    seen: tuple[float, tuple[str, ...]]
    since: float
    is_settled: bool = False


class TurnEnds:
    """The watcher of the agents that have been shown a question.

    :param records: returns the records as they were last read, also those of sessions that no longer run.
    :param awaits_work: checks, without I/O, whether a session awaits a job's result or an answer.
    :param on_ended: gets the ID of each question whose wait has ended, in the trio thread.
    """

    def __init__(
        self,
        questions: OpenQuestions,
        instances: Instances,
        statuses: Statuses,
        records: Callable[[], list[Record]],
        agents: Callable[[], Awaitable[Mapping[str, Any]]],
        awaits_work: Callable[[RegisteredSession], bool],
        on_ended: Callable[[str], object],
    ) -> None:
        self._questions = questions
        self._instances = instances
        self._statuses = statuses
        self._records = records
        self._agents = agents
        self._awaits_work = awaits_work
        self._on_ended = on_ended
        self._quiet: dict[tuple[str, int], _Quiet] = {}
        self._thread = trio.CapacityLimiter(1)

    async def run(self) -> None:
        """End the waits for finished agents, until cancelled."""
        while True:
            is_timing = any(not quiet.is_settled for quiet in self._quiet.values())
            await tick(TICK_S if is_timing else IDLE_TICK_S)
            quiet_before = self._quiet
            self._quiet = {}
            for record in self._records():
                if not record.questions.shown:
                    continue
                key = (record.instance, record.process.pid)
                with TaskStep(f"session {record.instance}", SotbusError, OSError):  # its quiet time begins again
                    if quiet := await self._look_at(record, quiet_before.get(key)):
                        self._quiet[key] = quiet

    async def _look_at(self, record: Record, quiet: _Quiet | None) -> _Quiet | None:
        """Begin or continue an agent's quiet time, and at its end settle its questions. Return None if it is busy.

        They are looked at again after each turn, since one that a hook has only offered may be read later.
        """
        seen = (record.turn.active_at, tuple(record.questions.shown))
        if quiet is None or quiet.seen != seen:
            quiet = _Quiet(seen, trio.current_time())
        if quiet.is_settled:
            return quiet
        session = self._find_session(record)
        if session is None or not self._seems_finished(session, record):
            return None
        if trio.current_time() < quiet.since + QUIET_S:
            return quiet

        is_finished = partial(self._is_finished, session, record, await self._agents())
        if not await run_in_thread(is_finished, self._thread):
            return None
        for message_id in await run_in_thread(partial(self._questions.end_waits, session, record), self._thread):
            self._on_ended(message_id)
        return quiet._replace(is_settled=True)

    def _find_session(self, record: Record) -> RegisteredSession | None:
        """Return the session of a record, unless another process has resumed its conversation and has its own."""
        running = self._instances.find_live(record.instance)
        if running is None:
            return next(reversed(self._instances.with_id(record.instance)), None)
        return running if running.process is not None and record.process.matches(running.process) else None

    def _seems_finished(self, session: RegisteredSession, record: Record) -> bool:
        """Check, without I/O, that an agent's last turn has ended, and that nothing is open which begins another."""
        if record.turn.activity != Activity.IDLE or record.moving:
            return False
        if not self._instances.is_live(session):
            return True
        return not (record.turn.open_work or record.subagents.running or self._awaits_work(session))

    def _is_finished(self, session: RegisteredSession, seen: Record, agents: Mapping[str, Any]) -> bool:
        """Confirm :meth:`_seems_finished` from the agent's own files and its mailboxes. This blocks."""
        facts = self._statuses.facts(session, agents, checks_mail=True)
        if not facts.is_alive:
            return True
        status = judge(facts, time.time())
        has_moved_on = facts.record is None or facts.record.turn.active_at != seen.turn.active_at
        will_be_woken = bool(facts.mail_since) and not status.obstacle
        has_failed = facts.failure is not None  # it is retried, or continued by the person
        return not (has_moved_on or will_be_woken or has_failed or status.is_in_turn or facts.is_asking)
