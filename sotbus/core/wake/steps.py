"""One wake of one session: gather the facts, decide, try the wakers, record the result."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from sotbus.core.wake.decision import NotWoken, WakeNow, decide
from sotbus.core.wake.recording import Completed, Failed, PromptTyped, Unfinished
from sotbus.core.wake.wakers import describe
from sotbus.errors import PluginError, SotbusError
from sotbus.protocols import WakeOutcome
from sotbus.state.tasks import TaskStep

if TYPE_CHECKING:
    from sotbus.core.wake.decision import WakeFacts
    from sotbus.core.wake.gathering import Gatherer
    from sotbus.core.wake.mail import SessionMail
    from sotbus.core.wake.recording import Recorder, Result
    from sotbus.core.wake.retries import Retry
    from sotbus.core.wake.wakers import Wakers
    from sotbus.machine.shared_thread import SharedJob, SharedThread
    from sotbus.wire.resolve.directory import RegisteredSession


class WakeSteps:
    """The four steps of a wake, which :meth:`wake` runs in order."""

    def __init__(
        self, gatherer: Gatherer, wakers: Wakers, recorder: Recorder, mail: SessionMail, jobs: SharedThread
    ) -> None:
        self.gatherer = gatherer
        self.recorder = recorder
        self._wakers = wakers
        self._mail = mail
        self._jobs = jobs

    async def wake(self, session: RegisteredSession, queued: SharedJob[WakeFacts] | None = None) -> Retry | None:
        """Wake a session if a wake is due. Return when to consider it again, or None if only new mail matters.

        :param queued: the reading of its facts, if the loop has already queued that.

        *Errors*: SotbusError, OSError.
        """
        facts = await self.gatherer.gather(session, queued)
        decision = decide(facts)
        if isinstance(decision, WakeNow):
            result = await self._try_wakers(session, facts, decision)
        else:
            result = decision
        retry = await self.recorder.record(session, facts, result)
        if isinstance(result, PromptTyped):  # Enter is pressed only if fresh facts still call for the wake
            return await self.wake(session)
        return retry

    async def wake_guarded(self, session: RegisteredSession, queued: SharedJob[WakeFacts] | None) -> Retry | None:
        """Call :meth:`wake`, but record an error or a crash instead of raising it, so that other sessions go on."""
        with TaskStep(f"session {session.instance}"):
            try:
                return await self.wake(session, queued)
            except (SotbusError, OSError) as error:
                return self.recorder.record_error(session, error)
        return self.recorder.retry_after_crash(session)  # the Step has logged and suppressed the exception

    async def _try_wakers(self, session: RegisteredSession, facts: WakeFacts, decision: WakeNow) -> Result:
        """Ask each waker in turn until one does not refuse.

        This is the only place that has a :class:`~sotbus.protocols.Waker` wake a session, including those that plugins
        return from the hook ``sotbus_wake``.
        """
        wakers = self._wakers.allowed(session)
        if decision.begun_by:  # only the waker that typed the prompt may press Enter
            wakers = [(name, waker) for name, waker in wakers if name == decision.begun_by]
        why: str = NotWoken.NO_WAKER
        for position, (name, waker) in enumerate(wakers):
            is_fallback = position > 0
            if is_fallback and await self._has_read_its_mail(session, facts):
                return Unfinished(decision)
            try:
                recipient = describe(session, waker.facts(facts.environ))
                recipient["owed"] = "1" if decision.begun_by else ""
                if facts.status is not None and facts.status.sleeps_until:
                    recipient.update(asleep="1", transcript=facts.own_file)
                outcome = await waker.wake(recipient, decision.mail.count)
            except PluginError as error:  # the plugin is faulty, so try the next waker
                why = str(error)
                continue
            if outcome is WakeOutcome.WOKEN:
                return Completed(decision, name, is_by_watcher=waker is self._wakers.watchers)
            if outcome is WakeOutcome.OWED and decision.begun_by:
                return Unfinished(decision)
            if outcome is WakeOutcome.OWED:
                return PromptTyped(decision, name)
            if outcome is WakeOutcome.HELD:
                return Failed(decision, why, is_unreachable=False)
        return Failed(decision, why, is_unreachable=not decision.begun_by)

    async def _has_read_its_mail(self, session: RegisteredSession, facts: WakeFacts) -> bool:
        """Check whether a session's waking mail has gone since the facts were gathered."""
        read_mail = partial(self._mail.waiting, session, facts.woken_totals, facts.agents)
        unread = await self._jobs.run(read_mail)
        return unread is None
