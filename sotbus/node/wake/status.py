"""The gathering of the facts from which :func:`sotbus.comm.session.status.judge` decides on this node's sessions."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from sotbus.comm.registry.entry import Entry, age_s
from sotbus.comm.session.failure import find_failure
from sotbus.comm.session.status import IN_TURN, NO_WATCHER, Facts, Status, judge
from sotbus.errors import SotbusError
from sotbus.machine import harnesses
from sotbus.machine.processes import environ_at_start, is_stopped
from sotbus.node.sessions.directory import own_entry
from sotbus.node.standstill import PastTimes, Skips
from sotbus.node.wake.history import NO_WAKER
from sotbus.node.wake.mail import holds
from sotbus.node.wake.wakers import COMMAND, HOOK, RETURN_S, wake_key, watcher_key
from sotbus.runtime.threads import run_in_thread

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from sotbus.node.sessions.endings import Endings
    from sotbus.node.sessions.instances import Instances
    from sotbus.node.wake.attempts import Attempts
    from sotbus.node.wake.history import WakeHistory
    from sotbus.node.wake.mail import SessionMail
    from sotbus.node.wake.wakers import Wakers
    from sotbus.plugin.base_harness import BaseHarness
    from sotbus.plugin.protocols import HarnessSession
    from sotbus.resolve.directory import RegisteredSession

ANSWER_S = 30.0
"""Seconds for which the wakers' answer about a session is used. Asking a waker may start a process."""

THREADS = 4

RESTART = "run 'sotbus node restart'"


class _Answer(NamedTuple):
    """The waker that reaches a session without a watcher, or else the problem, at a time on trio's clock."""

    at: float
    waker: str = ""
    problem: SotbusError | None = None


class Statuses:
    """The source of each session's :class:`Status`. Methods that are not async block on files, in any thread.

    Whether a waker other than the hook reaches a session is known only after :meth:`ask_wakers`.

    :param configured: the harnesses of the config's plugins.
    :param environ: the node's environment, used if a session's own cannot be read.
    :param budget: the config's ``wake.budget``.
    :param is_asking: checks whether the session with an ID waits in ``ask``.
    """

    def __init__(
        self,
        instances: Instances,
        endings: Endings,
        mail: SessionMail,
        history: WakeHistory,
        wakers: Wakers,
        configured: Sequence[BaseHarness],
        environ: Mapping[str, str],
        budget: int,
        is_asking: Callable[[str], bool],
        clock: Callable[[], float] = time.time,
        attempts: Attempts | None = None,
    ) -> None:
        self._instances = instances
        self._endings = endings
        self._processes = instances.processes
        self._mail = mail
        self._history = history
        self._wakers = wakers
        self._harnesses = {harness.name: harness for harness in reversed(configured)}
        self._environ = environ
        self._budget = budget
        self._is_asking = is_asking
        self._attempts = attempts
        self._clock = clock
        self._began_at = clock()
        self._past = PastTimes()
        self._skips = Skips()
        self._answers: dict[str, _Answer] = {}
        self._threads = trio.CapacityLimiter(THREADS)

    def status(self, session: RegisteredSession, agents: Mapping[str, Any], *, is_fresh: bool = True) -> Status:
        """Judge a session now; see :meth:`facts`."""
        return judge(self.facts(session, agents, is_fresh=is_fresh), self._clock())

    def facts(
        self,
        session: RegisteredSession,
        agents: Mapping[str, Any],
        *,
        is_fresh: bool = True,
        checks_mail: bool | None = None,
    ) -> Facts:
        """Gather what the node knows about a session, which need not be running.

        :param agents: the registry's entries.
        :param is_fresh: false to use the node's copy of the session's record, which may be two seconds old.
        :param checks_mail: whether to look at its mailboxes; by default only if the wake loop has found mail there.
        """
        is_live = self._instances.is_live(session)
        record = self._mail.record(session) if is_fresh and is_live else self._mail.last_record(session)
        entry = own_entry(session, agents)
        if entry is None and is_live and holds(session, session.handle, agents):  # another program wrote the entry
            entry = Entry.find(agents, session.handle)
        facts = Facts(record, entry, self._budget, is_agent=bool(session.harness))
        facts.is_shared = session.shared
        facts.is_alive = is_live and (record is None or record.instance == str(session.instance))
        if not facts.is_alive:
            facts.ending, facts.can_resume = self._endings.get(session), self._endings.can_resume(session)
            facts.resume_by = str(session.instance) if self._endings.has_lost_name(session) else ""
            return facts
        pid = self._processes.locate(session.process) if session.process else 0
        facts.is_stopped = bool(pid) and is_stopped(pid, self._processes.proc)
        facts.is_asking = self._is_asking(str(session.instance))
        self._add_own_status(facts, session)
        self._add_failure(facts, session)
        facts.refusal = self._history.refusals.get(wake_key(session), (0.0, ""))[1]
        if session.harness:
            self._add_waker(facts, session)
        self._add_mail(facts, session, agents, checks_mail)
        if facts.failure is not None and self._attempts is not None:
            facts.retries = self._attempts.is_on
            facts.retry_at = self._attempts.retry_at(wake_key(session), facts, self._clock())
        return facts

    async def ask_wakers(self, sessions: Iterable[RegisteredSession], *, max_age_s: float = ANSWER_S) -> None:
        """Find out which waker reaches each of these agents that has no watcher, unless that was just found out.

        *Cancellation*: the answers so far are kept, and the next call continues with the other sessions.
        """
        if len(self._answers) > 2 * len(running := self._instances.running()):
            self._answers = {key: self._answers[key] for key in map(wake_key, running) if key in self._answers}
        for session in sessions:
            key, now = wake_key(session), trio.current_time()
            if (before := self._answers.get(key)) is not None and now - before.at < max_age_s:
                continue
            if not session.harness or self._has_watcher(session) or not self._instances.is_live(session):
                continue
            record = self._mail.last_record(session)
            environ = await run_in_thread(partial(self._wakers.environ, session), self._threads)
            try:
                waker = await self._wakers.first_reaching(session, environ, record.transcript if record else "")
                self._answers[key] = _Answer(now, waker)
            except SotbusError as error:
                self._answers[key] = _Answer(now, problem=error)

    def _has_watcher(self, session: RegisteredSession) -> bool:
        return self._wakers.uses_hook and self._wakers.watchers.has(watcher_key(session))

    def _add_own_status(self, facts: Facts, session: RegisteredSession) -> None:
        """Add what the agent program's own files say. Those of a session in a container are never opened."""
        harness = self._harnesses.get(session.harness)
        if harness is None or self._processes.is_contained(session.process):
            return
        if (shown := self._find_own(harness, session)) is not None:
            facts.is_busy, facts.has_dialog, facts.own_file = shown.busy, shown.waiting, shown.path
        elif facts.record is not None and facts.record.transcript:
            facts.is_busy, facts.own_file = harness.is_busy(facts.record.transcript), facts.record.transcript

    def _add_failure(self, facts: Facts, session: RegisteredSession) -> None:
        """Add its run of failed turns. After a turn that a hook has seen to end well, this reads no file."""
        record, harness = facts.record, self._harnesses.get(session.harness)
        if record is not None and (record.failure or record.activity in IN_TURN):
            events = harness.turn_events(record.transcript) if harness and record.transcript else ()
            facts.failure = find_failure(record, events, self._clock(), is_busy=facts.is_busy)
        if facts.failure is not None:
            facts.failure.at = self._past.correct(facts.failure.at, self._clock())

    def _find_own(self, harness: BaseHarness, session: RegisteredSession) -> HarnessSession | None:
        pid = session.process.pid if session.process else 0
        for shown in harness.sessions_of(environ_at_start(pid, self._processes.proc) or self._environ, pid):
            is_named = shown.conversation.lower() in (session.instance.uuid, session.native.lower())
            if is_named or harness.one_process_each:
                return shown
        return None

    def _add_waker(self, facts: Facts, session: RegisteredSession) -> None:
        if self._has_watcher(session) or self._wakers.watchers.has_just_woken(session):
            facts.waker = HOOK
            return
        kind, record = harnesses.named(session.harness), facts.record  # hooks work without the node's plugin
        has_hook = kind is not None and kind.harness.has_watcher and not kind.harness.needs_waker
        if self._wakers.uses_hook and record is not None and (record.watcher or (has_hook and record.activity)):
            facts.starts_watcher = True
            if self._wakers.watchers.died_at(watcher_key(session)) <= record.active_at:
                facts.watcher_by = max(record.active_at, self._began_at) + RETURN_S
        if (answer := self._answers.get(wake_key(session))) is None:
            return
        if answer.waker and facts.refusal != NO_WAKER:
            facts.waker = answer.waker
            facts.is_waker_untested = answer.waker == COMMAND
        elif answer.waker and not (has_hook and self._wakers.uses_hook):  # it applies, but its last attempt failed
            facts.unwakeable, facts.wake_hint = f"the waker {answer.waker} has failed", "type any prompt into it"
        elif answer.problem is not None:
            facts.unwakeable, facts.wake_hint, facts.wake_error = str(answer.problem), answer.problem.hint, True
        elif session.harness not in self._harnesses and not has_hook:
            facts.unwakeable = f"the plugin {session.harness} is not in the config"
            facts.wake_hint = "run 'sotbus setup'"
        elif has_hook and not self._wakers.uses_hook:
            facts.unwakeable = "wake.hook is off"
            facts.wake_hint = f"remove 'hook = false' from the config, then {RESTART}"
        else:
            facts.unwakeable = NO_WATCHER
            facts.wake_hint = "type any prompt into it" + (
                "; if it has no hooks, run 'sotbus setup' and restart it" if has_hook else ""
            )

    def _add_mail(
        self, facts: Facts, session: RegisteredSession, agents: Mapping[str, Any], checks_mail: bool | None
    ) -> None:
        last = self._history.of(wake_key(session))
        facts.woken_at = last.at if last is not None else 0.0
        if not (bool(last or facts.refusal) if checks_mail is None else checks_mail):
            return
        try:
            waiting = self._mail.waiting(session, {}, agents)
        except SotbusError as error:
            facts.unwakeable, facts.wake_hint, facts.wake_error = str(error), error.hint, True
            facts.starts_watcher = False
            return
        if waiting is not None:
            now = self._clock()
            whole = now // 1  # so that one time stamp always gives the same time
            facts.mail_since = min(now, self._past.correct(whole - (age_s(waiting.since, whole) or 0), now))
            facts.skipped_s = self._skips.since(max(facts.mail_since, facts.record.active_at if facts.record else 0.0))
