"""The facts about this node's sessions, from which :func:`sotbus.client.session.status.judge` derives each status."""

from __future__ import annotations

import os
import time
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from sotbus.client.session import service_mark
from sotbus.client.session.failure import find_failure
from sotbus.client.session.status import Facts, Status, judge
from sotbus.core.wake.mail import holds
from sotbus.core.wake.wakers import wake_key
from sotbus.errors import SotbusError
from sotbus.folder.registry.entry import Entry, age_s
from sotbus.machine import system
from sotbus.machine.processes import is_stopped
from sotbus.state.sessions.directory import own_entry
from sotbus.state.standstill import PastTimes, Skips
from sotbus.wire.activity import Activity

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from sotbus.client.session.record import Record
    from sotbus.core.wake.attempts import RetryAttempts
    from sotbus.core.wake.history import WakeHistory
    from sotbus.core.wake.mail import SessionMail
    from sotbus.core.wake.reach import WakerReach
    from sotbus.machine.process_watch import Processes
    from sotbus.machine.processes import ProcessId
    from sotbus.plugin.base_harness import BaseHarness
    from sotbus.protocols import HarnessSession
    from sotbus.state.sessions.endings import Endings
    from sotbus.state.sessions.instances import Instances
    from sotbus.wire.address import Instance
    from sotbus.wire.resolve.directory import RegisteredSession

ANSWER_S = 30.0
"""Seconds for which the wakers' answer about a session is used. Asking a waker may start a process."""

FIRST_HOOK_S = 60.0
"""Seconds by which a conversation's first turn may precede its first hook, as when it waits for MCP servers."""

ENVIRONS = 128
"""Number of sessions whose environment is kept. Each takes several kilobytes."""


class Statuses:
    """The source of each session's :class:`Status`. Methods that are not async block on files, in any thread.

    Whether a waker other than the hook reaches a session is known only after :meth:`ask_wakers`.
    """

    def __init__(
        self,
        sessions: SessionFacts,
        turns: TurnFacts,
        reach: WakerReach,
        mail: MailFacts,
        attempts: RetryAttempts | None = None,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._sessions = sessions
        self._turns = turns
        self._reach = reach
        self._mail = mail
        self._attempts = attempts
        self._clock = clock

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
        facts = self._sessions.read(session, agents, is_fresh=is_fresh)
        if not facts.is_alive:
            return facts
        self._turns.add_activity(facts, session)
        self._turns.add_failure(facts, session)
        self._mail.add_refusal(facts, session)
        if session.harness:
            self._reach.add_waker(facts, session)
        self._mail.add_unread(facts, session, agents, checks_mail)
        if facts.failure is not None and self._attempts is not None:
            facts.retries = self._attempts.is_on
            facts.retry_at = self._attempts.retry_at(wake_key(session), facts, self._clock())
        return facts

    def needs_wakers(self, session: RegisteredSession) -> bool:
        """Check whether :meth:`ask_wakers` would ask about a session. Call this in the trio thread."""
        return self._reach.must_ask(session, ANSWER_S)

    async def ask_wakers(self, sessions: Iterable[RegisteredSession], *, max_age_s: float = ANSWER_S) -> None:
        """Find out which waker reaches each of these agents that has no watcher, unless that was just found out.

        *Cancellation*: the answers so far are kept, and the next call continues with the other sessions.
        """
        await self._reach.ask(sessions, max_age_s)


class SessionFacts:
    """The source of the basic facts about a session: its record, its registry entry, and its process or its ending.

    :param budget: the config's ``wake.budget``.
    :param is_asking: checks whether the session with an ID waits in ``ask``.
    """

    def __init__(
        self, instances: Instances, endings: Endings, mail: SessionMail, budget: int, is_asking: Callable[[str], bool]
    ) -> None:
        self._instances = instances
        self._processes = instances.processes
        self._endings = endings
        self._mail = mail
        self._budget = budget
        self._is_asking = is_asking

    def read(self, session: RegisteredSession, agents: Mapping[str, Any], *, is_fresh: bool) -> Facts:
        """Return the basic facts, to which the other sources add; see :meth:`Statuses.facts`."""
        instance = str(session.instance)
        is_live = self._instances.is_live(session)
        rereads_record = is_fresh and is_live
        record = self._mail.record(session) if rereads_record else self._mail.last_record(session)
        entry = own_entry(session, agents)
        if entry is None and is_live and holds(session, session.handle, agents):  # another program wrote the entry
            entry = Entry.find(agents, session.handle)
        facts = Facts(record, entry, budget=self._budget, is_agent=bool(session.harness))
        facts.is_shared = session.shared
        is_replaced = record is not None and record.instance != instance
        facts.is_alive = is_live and not is_replaced
        if facts.is_alive:
            facts.is_stopped = self._is_suspended(session)
            facts.is_asking = self._is_asking(instance)
            if entry is not None:
                facts.service = service_mark.read_run(entry, self._processes, time.time())
        else:
            facts.ending = self._endings.get(session)
            facts.can_resume = self._endings.can_resume(session)
            facts.resume_by = instance if self._endings.has_lost_name(session) else ""
        return facts

    def _is_suspended(self, session: RegisteredSession) -> bool:
        if session.process is None:
            return False
        pid = self._processes.locate(session.process)
        return bool(pid) and is_stopped(pid, self._processes.proc)


class TurnFacts:
    """The source of the facts about an agent's turns, which are in the agent program's own files.

    :param configured: the harnesses of the config's plugins.
    :param environ: the node's environment, used if a session's own cannot be read.
    """

    def __init__(
        self,
        configured: Sequence[BaseHarness],
        processes: Processes,
        environ: Mapping[str, str],
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._harnesses = {harness.name: harness for harness in reversed(configured)}  # the first of a name wins
        self._processes = processes
        self._environ = environ
        self._clock = clock
        self._past = PastTimes()
        self._read_environ = lru_cache(ENVIRONS)(self._environ_at_start)

    def add_activity(self, facts: Facts, session: RegisteredSession) -> None:
        """Add whether an agent is busy, sleeps or shows a dialog. The files of one in a container are never opened."""
        harness = self._harnesses.get(session.harness)
        if harness is None or self._processes.is_contained(session.process):
            return
        listed = self._find_listed(harness, session)
        if listed is not None:
            facts.is_busy = listed.busy
            facts.has_dialog = listed.waiting
            facts.own_file = listed.path
        elif facts.record is not None and facts.record.transcript:
            facts.is_busy = harness.is_busy(facts.record.transcript)
            facts.own_file = facts.record.transcript
            if facts.is_busy and self._is_turn_of_earlier_run(facts.record):
                facts.is_busy = False
        if facts.is_busy and facts.record is not None and session.process is not None:
            facts.sleeps_until = harness.sleeps_until(facts.record.transcript)
            facts.can_end_sleep = bool(facts.sleeps_until) and harness.can_end_sleep(session.process.pid)

    def _is_turn_of_earlier_run(self, record: Record) -> bool:
        """Check whether the unfinished turn in a transcript is one that was killed before the session was resumed."""
        if record.turn.activity != Activity.IDLE:
            return False
        try:
            written_at = os.stat(record.transcript).st_mtime
        except OSError:
            return False
        process_started_at = time.time() - system.age_s(record.process.start)
        return written_at < max(process_started_at, record.hooks.began_at - FIRST_HOOK_S)

    def add_failure(self, facts: Facts, session: RegisteredSession) -> None:
        """Add an agent's run of failed turns. After a turn that a hook has seen to end well, this reads no file."""
        record = facts.record
        if record is None:
            return
        may_have_failed = bool(record.failure.kind) or record.turn.is_running
        if not may_have_failed:
            return
        harness = self._harnesses.get(session.harness)
        events = harness.turn_events(record.transcript) if harness and record.transcript else ()
        facts.failure = find_failure(record, events, self._clock(), is_busy=facts.is_busy)
        if facts.failure is not None:
            facts.failure.at = self._past.correct(facts.failure.at, self._clock())

    def _environ_at_start(self, _instance: Instance, process: ProcessId | None) -> dict[str, str]:
        """Read a session's environment. Only exec(2) changes it, which starts another session. *Errors*: OSError."""
        return system.environ(process.pid, self._processes.proc) if process else {}

    def _find_listed(self, harness: BaseHarness, session: RegisteredSession) -> HarnessSession | None:
        """Find a session among those that the agent program lists for its process."""
        pid = session.process.pid if session.process else 0
        try:
            environ = self._read_environ(session.instance, session.process)
        except OSError:
            environ = {}
        for listed in harness.sessions_of(environ or self._environ, pid):
            is_named = listed.conversation.lower() in (session.instance.uuid, session.native.lower())
            if is_named or harness.one_process_each:
                return listed
        return None


class MailFacts:
    """The source of the facts about a session's unread mail, and about the wakes for it."""

    def __init__(self, mail: SessionMail, history: WakeHistory, clock: Callable[[], float] = time.time) -> None:
        self._mail = mail
        self._history = history
        self._clock = clock
        self._past = PastTimes()
        self._skips = Skips()

    def add_refusal(self, facts: Facts, session: RegisteredSession) -> None:
        """Add the wake loop's reason for not waking a session, if it has one."""
        refusal = self._history.refusals.get(wake_key(session))
        facts.refusal = refusal.why if refusal else ""
        facts.was_refused_in_turn = refusal is not None and refusal.is_in_turn

    def add_unread(
        self, facts: Facts, session: RegisteredSession, agents: Mapping[str, Any], checks_mail: bool | None
    ) -> None:
        """Add when a session was last woken, and since when mail has waited. An unreadable mailbox makes it unwakeable.

        :param checks_mail: whether to read its mailboxes, or None to do so only if the wake loop has found mail there.
        """
        last = self._history.of(wake_key(session))
        facts.woken_at = last.at if last is not None else 0.0
        if checks_mail is None:
            checks_mail = last is not None or bool(facts.refusal)
        if not checks_mail:
            return
        try:
            waiting = self._mail.waiting(session, {}, agents)
        except SotbusError as error:
            facts.unwakeable = str(error)
            facts.wake_hint = error.hint
            facts.wake_error = True
            facts.starts_watcher = False
            return
        if waiting is None:
            return
        facts.mail_since = self._parse_past_time(waiting.since)
        active_at = facts.record.turn.active_at if facts.record else 0.0
        facts.skipped_s = self._skips.since(max(facts.mail_since, active_at))

    def _parse_past_time(self, stamp: str) -> float:
        """Convert a message's time stamp to seconds since the epoch, no later than now. An invalid one means now."""
        now = self._clock()
        whole_now = now // 1  # so that one time stamp always gives the same time
        age = age_s(stamp, whole_now) or 0
        return min(now, self._past.correct(whole_now - age, now))
