"""The last step of a wake: storing its result, and working out when to consider the session again.

Wakes through watchers are committed together, in each full pass, so a crash may repeat one. Any other waker may have
typed, and its wake is committed at once.
"""

from __future__ import annotations

import math
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.core.wake.decision import AGAIN_S, AlreadyWoken, Delay, NoMail
from sotbus.core.wake.history import Wake, process_totals
from sotbus.core.wake.mail import holds
from sotbus.core.wake.retries import SELDOM_S, SOON_S, Retry
from sotbus.core.wake.wakers import session_id_in, wake_key
from sotbus.errors import SotbusError
from sotbus.machine.threads import run_in_thread
from sotbus.state.tasks import CRASH_RETRY_S

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.core.wake.decision import WakeFacts, WakeNow
    from sotbus.core.wake.history import WakeHistory
    from sotbus.core.wake.mail import SessionMail, Waiting
    from sotbus.machine.shared_thread import SharedThread
    from sotbus.state.log.log import EventLog
    from sotbus.wire.resolve.directory import RegisteredSession

UNREACHABLE_S = 30.0
"""Longest interval between attempts to wake a session that no waker can reach. The interval doubles up to this."""

REFUSED_S = 60.0
"""Seconds for which the wakes of a session must keep failing before the reason is logged."""


@dataclass(frozen=True)
class Completed:
    """The result that the named waker has woken the session."""

    decision: WakeNow
    waker: str
    is_by_watcher: bool


@dataclass(frozen=True)
class PromptTyped:
    """The result that the named waker has just typed a prompt into the terminal, and has yet to press Enter."""

    decision: WakeNow
    waker: str


@dataclass(frozen=True)
class Unfinished:
    """The result that nothing has changed: a waker cannot press Enter yet, or the mail was read meanwhile."""

    decision: WakeNow


@dataclass(frozen=True)
class Failed:
    """The result that no waker has woken the session.

    :param is_unreachable: whether no waker holds the wake or has begun it. Further tries then back off.
    """

    decision: WakeNow
    why: str
    is_unreachable: bool


Result = NoMail | AlreadyWoken | Delay | Completed | PromptTyped | Unfinished | Failed


class Recorder:
    """The writer of results to the history, the budget and the log. ``woken`` counts the wakes by waker.

    :param charge: spends one unit of a session's wake budget. It blocks.
    :param jobs: the thread that the sessions of one pass share.
    :param start_pass: starts the loop's next pass, whose thread hop runs the queued jobs.
    """

    def __init__(
        self,
        history: WakeHistory,
        mail: SessionMail,
        charge: Callable[[RegisteredSession], None],
        jobs: SharedThread,
        start_pass: Callable[[], None],
        threads: trio.CapacityLimiter,
        log: EventLog,
        clock: Callable[[], float],
    ) -> None:
        self.woken: Counter[str] = Counter()
        self._history = history
        self._mail = mail
        self._charge = charge
        self._jobs = jobs
        self._start_pass = start_pass
        self._threads = threads
        self._log = log
        self._clock = clock
        self._saving = trio.CapacityLimiter(1)  # not shared, since the store's disk may hang

    async def record(self, session: RegisteredSession, facts: WakeFacts, result: Result) -> Retry | None:
        """Record a result. Return when to consider the session again, or None if only new mail matters.

        *Errors*: SotbusError or OSError if a wake cannot be stored or charged.
        """
        key = wake_key(session)
        match result:
            case NoMail():
                return self._record_no_mail(session, facts)
            case AlreadyWoken():
                self._history.clear_refusal(key)
                return Retry(since=self._clock(), poll_s=SELDOM_S, until=result.due_at)
            case Delay():
                self._history.note_refusal(key, result.why, self._clock(), is_in_turn=result.is_in_turn)
                poll_s = SOON_S if result.is_polled else SELDOM_S
                return self._retry_on_change(session, result.mail, poll_s=poll_s, until=result.until, file=result.file)
            case Completed():
                return await self._record_completed(session, result)
            case PromptTyped():
                wake = self._make_wake(session, result.decision, typed_by=result.waker)
                await run_in_thread(partial(self._history.put, key, wake), self._threads)
                return None  # the caller goes on with this wake at once
            case Unfinished():
                return self._retry_on_change(session, result.decision.mail, poll_s=SOON_S)
            case Failed():
                return self._record_failed(session, result)

    def record_error(self, session: RegisteredSession, error: Exception) -> Retry:
        """Record an error as the reason for not waking a session, and return when to try again."""
        self._history.note_refusal(wake_key(session), str(error), self._clock())
        return self._retry_on_change(session, poll_s=SOON_S)

    def retry_after_crash(self, session: RegisteredSession) -> Retry:
        """Return when to try again after an unexpected exception."""
        return self._retry_on_change(session, poll_s=CRASH_RETRY_S)

    def flush(self, nursery: trio.Nursery) -> None:
        """Log, once, each refusal that has lasted ``REFUSED_S``, and start a task that commits the unsaved wakes."""
        for key, why in self._history.take_unreported(began_by=self._clock() - REFUSED_S):
            self._log.info("not woken", address=session_id_in(key), reason=why)
        if self._history.has_unsaved:
            nursery.start_soon(self._save)

    async def _save(self) -> None:
        with suppress(SotbusError):  # the wakes are kept in memory
            await run_in_thread(self._history.save, self._saving)

    def _record_no_mail(self, session: RegisteredSession, facts: WakeFacts) -> Retry | None:
        """Forget a session's last wake, so that its next mail wakes it at once."""
        key = wake_key(session)
        self._history.clear_refusal(key)
        self._history.forget(key)
        may_get_handle = bool(session.handle) and not holds(session, session.handle, facts.agents)
        if may_get_handle:  # and with it the handle's mail
            return self._retry_on_change(session, poll_s=SELDOM_S)
        return None

    def _record_failed(self, session: RegisteredSession, result: Failed) -> Retry:
        """Note why a session was not woken. The longer no waker reaches it, the less often they are tried."""
        refused_s = self._history.note_refusal(wake_key(session), result.why, self._clock())
        poll_s = SOON_S
        if result.is_unreachable:
            poll_s = min(max(SOON_S, refused_s), UNREACHABLE_S)
        return self._retry_on_change(session, result.decision.mail, poll_s=poll_s)

    async def _record_completed(self, session: RegisteredSession, result: Completed) -> Retry:
        """Store, charge, count and log a wake. A watcher's wake is charged by the next pass, to save a thread hop."""
        key = wake_key(session)
        wake = self._make_wake(session, result.decision)
        if result.is_by_watcher:
            self._history.put_unsaved(key, wake)
            charging = self._jobs.add(partial(self._charge, session))
            self._start_pass()
            await charging.result()
        else:
            await run_in_thread(partial(self._charge_and_store, session, wake), self._threads)
        self._history.clear_refusal(key)
        self.woken[result.waker] += 1
        self._log.info("woken", address=str(session.instance), plugin=result.waker, count=result.decision.mail.count)
        now = self._clock()
        repeat_at = math.inf if wake.is_repeat else now + AGAIN_S
        return Retry(since=now, poll_s=SELDOM_S, until=repeat_at)

    def _charge_and_store(self, session: RegisteredSession, wake: Wake) -> None:
        """Charge a wake to the session's budget and store it, each even if the other fails. This blocks on the disk."""
        try:
            self._charge(session)
        finally:
            self._history.put(wake_key(session), wake)

    def _make_wake(self, session: RegisteredSession, decision: WakeNow, typed_by: str = "") -> Wake:
        totals = {**decision.mail.totals, **process_totals(session.process)}
        return Wake(totals, at=self._clock(), is_repeat=decision.is_repeat, by=typed_by)

    def _retry_on_change(
        self,
        session: RegisteredSession,
        mail: Waiting | None = None,
        *,
        poll_s: float,
        until: float = math.inf,
        file: str = "",
    ) -> Retry:
        """Build a retry that is also due when ``mail`` is read, or the session's record, entry or ``file`` changes."""
        paths = [self._mail.record_path(session), file]
        if mail is not None:
            paths.extend(mail.cursors)
        files = [path for path in paths if path]
        return Retry(since=self._clock(), poll_s=poll_s, until=until, files=files, handle=session.handle)
