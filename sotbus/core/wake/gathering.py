"""The first step of a wake: reading a session's mail, status and environment in a worker thread."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from sotbus.client.session.states import PauseReason
from sotbus.client.session.status import judge
from sotbus.core.wake.decision import Delay, WakeFacts, WakeNow, decide
from sotbus.core.wake.foreign_rows import is_woken_by_sotd
from sotbus.core.wake.mail import request_announcement
from sotbus.core.wake.wakers import wake_key
from sotbus.state.standstill import JUMP_S

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from sotbus.client.session.status import Status
    from sotbus.core.wake.history import Wake, WakeHistory
    from sotbus.core.wake.mail import SessionMail
    from sotbus.core.wake.status import Statuses
    from sotbus.core.wake.wakers import Wakers
    from sotbus.folder.registry.entry import Entry
    from sotbus.machine.shared_thread import SharedJob, SharedThread
    from sotbus.wire.resolve.directory import RegisteredSession


class Gatherer:
    """The source of each session's :class:`WakeFacts`.

    :param backlog_until: returns until when a session's wake waits for more held mail, or 0.
    :param agents: returns the registry's entries.
    :param jobs: the thread that the sessions of one pass share.
    """

    def __init__(
        self,
        mail: SessionMail,
        statuses: Statuses,
        history: WakeHistory,
        wakers: Wakers,
        backlog_until: Callable[[RegisteredSession], float],
        agents: Callable[[], Awaitable[Mapping[str, Any]]],
        jobs: SharedThread,
        clock: Callable[[], float],
    ) -> None:
        self._mail = mail
        self._statuses = statuses
        self._history = history
        self._wakers = wakers
        self._backlog_until = backlog_until
        self._agents = agents
        self._jobs = jobs
        self._clock = clock

    async def gather(self, session: RegisteredSession, queued: SharedJob[WakeFacts] | None) -> WakeFacts:
        """Return the facts about a session. *Errors*: SotbusError, OSError.

        :param queued: the result of an earlier :meth:`queue`. Without one, this takes a thread hop.
        """
        if queued is None:
            queued = self.queue(session, await self._agents())
            self._jobs.start()
        return await queued.result()

    def queue(self, session: RegisteredSession, agents: Mapping[str, Any]) -> SharedJob[WakeFacts]:
        """Queue the reading of a session's facts for the current thread hop, or else the next. No I/O."""
        last = self._find_last_wake(session)
        return self._jobs.add(partial(self._read, session, last, agents))

    def _find_last_wake(self, session: RegisteredSession) -> Wake | None:
        """Return the last wake of a session's current process. A time in the future is corrected in the history."""
        key = wake_key(session)
        last = self._history.of(key)
        if last is None:
            return None
        if not last.is_for(session.process):  # the conversation was resumed
            return None
        if last.at > self._clock() + JUMP_S:  # the clock was set back
            last = replace(last, at=self._clock())
            self._history.put_unsaved(key, last)
        return last

    def _read(self, session: RegisteredSession, last: Wake | None, agents: Mapping[str, Any]) -> WakeFacts:
        """Read the facts that can affect the decision. This blocks on file I/O.

        If the session is busy, also ask the hook that runs after its tool calls to announce the mail. Any later step
        would need another thread hop for that.
        """
        woken_totals = last.totals if last is not None else {}
        read_mail = partial(self._mail.waiting, session, woken_totals, agents)
        unread = read_mail()
        if unread is None:
            return WakeFacts(self._clock(), last, agents)

        status_facts = self._statuses.facts(session, agents, checks_mail=False)
        status = judge(status_facts, self._clock())
        waking = read_mail(status.pause) if status.pause else unread
        passes_pause = waking is not None
        if passes_pause and self._clock() < status.defer_until:
            waking = read_mail(
                PauseReason.MANUAL
            )  # the wait after a failed turn holds back the same mail as a manual pause
        facts = WakeFacts(
            now=self._clock(),
            last=last,
            agents=agents,
            unread=unread,
            status=status,
            passes_pause=passes_pause,
            waking=waking,
            backlog_until=self._backlog_until(session),
            own_file=status_facts.own_file,
        )

        preview = decide(facts)
        if isinstance(preview, WakeNow):
            return self._add_environment(session, facts, status, status_facts.entry)
        if isinstance(preview, Delay) and preview.is_busy and status_facts.record is not None:
            request_announcement(status_facts.record, preview.mail)
        return facts

    def _add_environment(
        self, session: RegisteredSession, facts: WakeFacts, status: Status, entry: Entry | None
    ) -> WakeFacts:
        """Return the facts with the session's environment, and with whether sot-comm's daemon wakes it.

        That costs a read of /proc and a connection to sotd, so it is done only if the other facts call for a wake.
        """
        environ = self._wakers.environ(session)
        follows_failed_turn = bool(status.again_at)  # such a wake is never left to sotd
        if follows_failed_turn or not is_woken_by_sotd(session.harness, entry, environ):
            return facts._replace(environ=environ)
        unseen_by_sotd = self._mail.waiting(
            session, facts.woken_totals, facts.agents, status.pause, ignored=session.handle
        )
        return facts._replace(environ=environ, is_woken_by_sotd=True, unseen_by_sotd=unseen_by_sotd)
