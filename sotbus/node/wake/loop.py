"""The loop that wakes idle sessions with unread mail.

A pass takes one thread hop, in which it charges the last wakes, finds the sessions that have changed, and decides on
each. Then each session gets a task of its own, so that a slow waker delays no other.

Wakes through watchers are committed together, every ``LOOK_S`` seconds, so a crash may repeat one. Any other waker may
have typed, and its wake is committed at once.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from sotbus.comm.session.budget import MANUAL
from sotbus.comm.session.status import PAUSED, judge
from sotbus.errors import PluginError, SotbusError
from sotbus.node.standstill import JUMP_S
from sotbus.node.tasks import CRASH_RETRY_S, Step
from sotbus.node.wake.foreign_rows import is_woken_by_sotd
from sotbus.node.wake.history import NO_WAKER, PID, START, Wake
from sotbus.node.wake.mail import holds, request_announcement
from sotbus.node.wake.retries import SELDOM_S, SOON_S, Retries, Retry
from sotbus.node.wake.wakers import describe, wake_key
from sotbus.plugin.protocols import WakeOutcome
from sotbus.runtime.shared_thread import SharedThread
from sotbus.runtime.threads import run_in_thread
from sotbus.runtime.ticks import next_tick

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.node.log.log import EventLog
    from sotbus.node.sessions.instances import Instances
    from sotbus.node.values import Dispatch, Outgoing
    from sotbus.node.wake.history import WakeHistory
    from sotbus.node.wake.mail import Changes, SessionMail, Waiting
    from sotbus.node.wake.status import Statuses
    from sotbus.node.wake.wakers import Wakers
    from sotbus.plugin.protocols import Waker
    from sotbus.resolve.directory import RegisteredSession
    from sotbus.runtime.shared_thread import Job


LOOK_S = 2.0
"""Seconds between the wake loop's full passes, which find mail that inotify misses, and sessions due for a retry."""

UNREACHABLE_S = 30.0
"""Longest interval between attempts to wake a session that no waker can reach. The interval doubles up to this."""

PAUSE_S = 0.02
"""Seconds to pause after a check for new mail, so that a burst of messages costs few checks."""

REFUSED_PAUSE_S = 0.25
"""Seconds before a failed wake is retried, so that a stream of mail to an unreachable session causes few attempts."""

ENDED_S = 10.0
"""Seconds between checks for ``sotbus hook wait`` processes whose session has ended.

If more than 100 such processes are waiting, the interval grows in proportion to their number.
"""

AGAIN_S = 600.0
"""Seconds before a session is woken a second time for the same unread mail.

It is also how long a waker that has typed a prompt into a terminal may take to press Enter.
"""

BACKLOG_GAP_S, BACKLOG_S = 2.0, 60.0
"""Seconds for which a wake waits for more mail that another node had held: after the last message, and in all.

The first exceeds the pause of a sender that has reached its rate limit.
"""

REFUSED_S = 60.0
"""Seconds for which the wakes of a session must keep failing before the reason is logged."""

DEFERRED = "its last turn failed, and the next attempt is not due"
BACKLOG = "mail that was held is still arriving"
LEFT_TO_SOTD = "it runs in a row of sot-comm's daemon, which does the waking"


class Delay(NamedTuple):
    """A reason for not waking a session now, and what may end it besides a change of its record or registry entry.

    :param until: the time at which it ends by itself, in seconds since the epoch.
    :param file: the agent program's file that it rests on, or ``""``.
    :param is_polled: whether it can end without a change that the node could see.
    """

    why: str
    until: float = math.inf
    file: str = ""
    is_polled: bool = False


class Verdict(NamedTuple):
    """The result of checking whether a session needs a wake.

    :param waiting: its unread mail, or None if none warrants a wake.
    :param delay: the reason for not waking it now, or None.
    :param environ: its environment, for the wakers. It is read only if a wake is due.
    :param is_attempt: whether the wake follows a failed turn. It is then not repeated after ``AGAIN_S``.
    """

    waiting: Waiting | None
    delay: Delay | None = None
    environ: Mapping[str, str] = {}
    is_attempt: bool = False


class Check(NamedTuple):
    """A verdict on one session that is under way, and the last wake and the registry's entries on which it rests."""

    last: Wake | None
    agents: Mapping[str, Any]
    verdict: Job[Verdict]


class WakeLoop:
    """The loop that decides which sessions to wake, and tries the wakers in order.

    :param agents: returns the registry's entries.
    :param charge: spends one unit of a session's wake budget. It blocks.
    """

    def __init__(
        self,
        instances: Instances,
        mail: SessionMail,
        changes: Changes,
        records: WakeHistory,
        wakers: Wakers,
        agents: Callable[[], Awaitable[Mapping[str, Any]]],
        statuses: Statuses,
        charge: Callable[[RegisteredSession], None],
        log: EventLog,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self.watchers = wakers.watchers
        self._refusals = records.refusals
        self.woken: Counter[str] = Counter()
        self._instances = instances
        self._mail = mail
        self._changes = changes
        self._records = records
        self._wakers = wakers
        self._agents = agents
        self._statuses = statuses
        self._charge = charge
        self._log = log
        self._clock = clock
        self._threads = trio.CapacityLimiter(4)
        self._saving = trio.CapacityLimiter(1)  # not shared, since the store's disk may hang
        self._jobs = SharedThread(self._threads)
        self._due = trio.CancelScope()  # cancelled to start the next pass
        self._pause_s = 0.0
        self._look_at = -math.inf
        self._filed: set[str] = set()  # the paths of mailboxes
        self._touched: set[str] = set()  # the sessions passed to changed()
        self._changed: set[str] = set()  # the sessions whose changes have not been considered yet
        self._retries = Retries()
        self._under_way: set[str] = set()
        self._unreported: set[str] = set()  # the sessions in _refusals whose reason has not been logged
        self._backlogs: dict[str, tuple[float, float]] = {}  # by path, when held mail began to arrive and the wait ends

    def filed(self, new: Outgoing | None, sent: Dispatch) -> None:
        """Schedule a check of the mailbox that a message was just written to, in case its session must be woken."""
        client = self._mail.clients.get(sent.kind) if sent.is_local else None
        if client is None or not self._changes.is_read(path := client.folder.inbox(sent.mailbox)):
            return
        if new is not None and new.is_awaited:  # its asker is about to show it; if not, the next pass finds it
            self._filed.add(path)
        else:
            self._note_mail(path)

    def _note_mail(self, path: str) -> None:
        """Start a pass for a mailbox. If its readers are still being considered, the pass would skip them, so wait."""
        self._filed.add(path)
        self._pause_s = PAUSE_S
        readers = self._changes.readers(path)
        if not readers or not self._under_way.issuperset(readers):
            self._due.cancel()

    def expect_backlog(self, sent: Dispatch) -> None:
        """Put off wakes for a mailbox in which held mail is about to be filed, so that a backlog wakes only once."""
        if sent.is_local and (client := self._mail.clients.get(sent.kind)) is not None:
            path, now = client.folder.inbox(sent.mailbox), self._clock()
            current = {key: span for key, span in self._backlogs.items() if span[0] <= now < span[1]}
            began = current.get(path, (now, now))[0]
            self._backlogs = current | {path: (began, min(now + BACKLOG_GAP_S, began + BACKLOG_S))}

    def changed(self, *sessions: RegisteredSession) -> None:
        """Start a pass that finds new sessions and mailboxes, and considers these sessions if they have unread mail.

        Call this in the trio thread.
        """
        self._touched.update(map(wake_key, sessions))
        self._due.cancel()

    def wake_again(self) -> None:
        """Wake the sessions that still have unread mail, because a full disk may have kept them from acting on it."""
        for key in list(self._retries.waiting):
            if (last := self._records.of(key)) is not None and not last.by:
                self._records.forget(key)
                self._touched.add(key)
        self._due.cancel()

    def not_woken(self) -> dict[str, str]:
        """Return why each live session with unread mail has not been woken, by its ID."""
        return {
            str(session.instance): why
            for key, (_, why) in self._refusals.copy().items()
            if (session := self._changes.sessions.get(key)) is not None and self._instances.is_live(session)
        }

    async def run(self) -> None:
        """Run the loop until cancelled. *Errors*: NoThread."""
        checked_at = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._jobs.serve)
            while True:
                self._due, pause_s, self._pause_s = trio.CancelScope(), self._pause_s, 0.0
                now, agents = trio.current_time(), None
                if now >= checked_at + ENDED_S * max(1, len(self.watchers) / 100):
                    self.watchers.end_without(self._instances.is_live)
                    checked_at = now
                if is_full := now >= self._look_at:
                    self._look_at = next_tick(LOOK_S)
                    self._report_refusals()
                    if self._records.has_unsaved:
                        nursery.start_soon(self._save)
                filed, touched, self._filed, self._touched = self._filed, self._touched, set(), set()
                self._changed |= {key for key in touched if key in self._retries.waiting or key in self._under_way}
                if pause_s or self._changed or (is_full and self._retries.waiting):  # an idle pass needs no registry
                    with suppress(SotbusError):  # each session then asks again, and records the error
                        agents = await self._agents()
                for session, check in await self._jobs.run(partial(self._to_consider, filed, is_full, agents)):
                    self._under_way.add(wake_key(session))
                    nursery.start_soon(self._consider, session, check)
                if pause_s:
                    await trio.sleep(pause_s)
                self._due.deadline = self._look_at
                with self._due:
                    while True:
                        for path in await self._changes.wait_written():
                            self._note_mail(path)

    async def _save(self) -> None:
        with suppress(SotbusError):  # the wakes are kept in memory
            await run_in_thread(self._records.save, self._saving)

    def _to_consider(
        self, filed: set[str], is_full: bool, agents: Mapping[str, Any] | None
    ) -> list[tuple[RegisteredSession, Check | None]]:
        """Return the live sessions that may need a wake, because they changed or got mail. This blocks on file I/O.

        :param filed: the paths of the mailboxes that are known to have got mail since the last call.
        :param is_full: also find mail that inotify misses, and the sessions that are due for a retry.
        :param agents: the registry's entries. With them, each session's check is queued for this same thread.
        """
        self._changed |= self._changes.since_last(filed, is_full=is_full)
        if is_full and agents is not None:
            self._changed |= self._retries.due(self._clock(), agents)
            self._changed |= self._retries.waiting.copy().keys() - self._changes.sessions.keys()
        found = []
        for key in self._changed - self._under_way:
            session = self._changes.sessions.get(key)
            if session is None or not self._instances.is_live(session):
                self._retries.waiting.pop(key, None)
                self._settled(key)
                self._records.forget(key)  # a resumed session needs a new wake
            else:
                found.append((session, None if agents is None else self._check(session, agents)))
            self._changed.discard(key)
        return found

    def _check(self, session: RegisteredSession, agents: Mapping[str, Any]) -> Check:
        """Queue the decision on a session. No I/O."""
        last = self._records.of(wake_key(session))
        if last is not None and any(last.totals.get(name, own) != own for name, own in _process(session).items()):
            last = None  # the conversation was resumed
        if last is not None and last.at > self._clock() + JUMP_S:  # the clock was set back
            self._records.put_unsaved(wake_key(session), last := replace(last, at=self._clock()))
        return Check(last, agents, self._jobs.add(partial(self._decide, session, last, agents)))

    async def _consider(self, session: RegisteredSession, check: Check | None) -> None:
        """Wake one session if a wake is due. Errors are recorded as the reason for not waking it."""
        key = wake_key(session)
        try:
            with Step(f"session {session.instance}") as step:
                try:
                    retry = await self._wake(session, key, check)
                except (SotbusError, OSError) as error:
                    self._refused(key, str(error))
                    retry = self._retry(session, None, SOON_S)
            if step.has_crashed:
                retry = self._retry(session, None, CRASH_RETRY_S)
            if retry is None:
                self._retries.waiting.pop(key, None)
            else:
                self._retries.waiting[key] = retry
            if key in self._refusals:
                await trio.sleep(REFUSED_PAUSE_S)
        finally:
            self._under_way.discard(key)
        if key in self._changed or self._filed:
            self._due.cancel()

    async def _wake(self, session: RegisteredSession, key: str, check: Check | None = None) -> Retry | None:
        """Wake a session if a wake is due. Return when to consider it again, or None if only new mail matters."""
        if check is None:
            check = self._check(session, await self._agents())
            self._jobs.start()
        last, agents, (waiting, delay, environ, is_attempt) = check.last, check.agents, await check.verdict.result()
        if waiting is None:
            self._settled(key)
            self._records.forget(key)
            may_get_handle = session.handle and not holds(session, session.handle, agents)
            return self._retry(session, None, SELDOM_S) if may_get_handle else None
        if delay is not None and not delay.why:  # it was woken for this mail
            self._settled(key)
            return Retry(self._clock(), SELDOM_S, delay.until)
        if delay is not None:
            self._refused(key, delay.why)
            return self._retry(session, waiting, SOON_S if delay.is_polled else SELDOM_S, delay.until, delay.file)
        totals = {**waiting.totals, **_process(session)}
        is_again = last is not None and not waiting.is_new
        owed_to = last.by if last is not None and is_again and self._clock() - last.at < AGAIN_S else ""
        is_repeat = is_attempt or (last is not None and is_again and (last.is_repeat or not owed_to))
        why, outcome = NO_WAKER, WakeOutcome.REFUSED
        wakers = (pair for pair in self._wakers.allowed(session) if owed_to in ("", pair[0]))  # who began must finish
        for tried, (name, waker) in enumerate(wakers):
            if tried and await self._waiting(session, last, agents) is None:  # read meanwhile
                return self._retry(session, waiting, SOON_S)
            try:
                outcome = await self._ask(waker, session, environ, waiting.count, is_owed=owed_to == name)
            except PluginError as error:  # the plugin is faulty, so try the next waker
                why = str(error)
                continue
            if outcome is WakeOutcome.OWED:
                if owed_to == name:
                    return self._retry(session, waiting, SOON_S)
                await run_in_thread(
                    partial(self._records.put, key, Wake(totals, self._clock(), is_repeat, name)), self._threads
                )
                return await self._wake(session, key)
            if outcome is WakeOutcome.WOKEN:
                await self._woken(session, Wake(totals, self._clock(), is_repeat), waker)
                self._settled(key)
                self.woken[name] += 1
                self._log.info("woken", address=str(session.instance), plugin=name, count=waiting.count)
                return Retry(self._clock(), SELDOM_S, math.inf if is_repeat else self._clock() + AGAIN_S)
            if outcome is WakeOutcome.HELD:
                break
        refused_s = self._refused(key, why)
        is_unreachable = outcome is WakeOutcome.REFUSED and not owed_to
        return self._retry(session, waiting, min(max(SOON_S, refused_s), UNREACHABLE_S) if is_unreachable else SOON_S)

    def _retry(
        self,
        session: RegisteredSession,
        waiting: Waiting | None,
        poll_s: float,
        until: float = math.inf,
        file: str = "",
    ) -> Retry:
        files = self._mail.record_path(session), file, *(waiting.cursors if waiting else ())
        return Retry(self._clock(), poll_s, until, [path for path in files if path], session.handle)

    async def _woken(self, session: RegisteredSession, wake: Wake, waker: Waker) -> None:
        """Record a wake, and charge it to the session's budget. A watcher's wake is charged by the next pass."""
        if waker is not self.watchers:
            await run_in_thread(partial(self._store_now, session, wake), self._threads)
            return
        self._records.put_unsaved(wake_key(session), wake)
        charge = self._jobs.add(partial(self._charge, session))
        self._due.cancel()
        await charge.result()

    def _store_now(self, session: RegisteredSession, wake: Wake) -> None:
        """Store a wake, and charge it to the session's budget even if it cannot be stored. This blocks on the disk."""
        try:
            self._charge(session)
        finally:
            self._records.put(wake_key(session), wake)

    async def _waiting(
        self, session: RegisteredSession, last: Wake | None, agents: Mapping[str, Any]
    ) -> Waiting | None:
        woken = last.totals if last is not None else {}
        return await run_in_thread(partial(self._mail.waiting, session, woken, agents), self._threads)

    def _decide(self, session: RegisteredSession, last: Wake | None, agents: Mapping[str, Any]) -> Verdict:
        """Check whether a session needs a wake now. This blocks on file I/O.

        If the session is busy, also ask the hook that runs after its tool calls to announce the mail.
        """
        woken = last.totals if last is not None else {}
        if (unread := self._mail.waiting(session, woken, agents)) is None:
            return Verdict(None)
        facts = self._statuses.facts(session, agents, checks_mail=False)
        status = judge(facts, self._clock())
        pause = status.pause
        if (waiting := self._mail.waiting(session, woken, agents, pause) if pause else unread) is None:
            return Verdict(unread, Delay(PAUSED))
        if self._clock() < status.defer_until and not (waiting := self._mail.waiting(session, woken, agents, MANUAL)):
            return Verdict(unread, Delay(DEFERRED, status.defer_until))
        if last is not None and self._clock() < (due_at := self._due_at(last, waiting, status.again_at)):
            return Verdict(waiting, Delay("", due_at))
        for began, until in filter(None, map(self._backlogs.get, self._mail.paths(session) if self._backlogs else ())):
            if began <= self._clock() < until:
                return Verdict(waiting, Delay(BACKLOG, until))
        if not status.delay:
            environ = self._wakers.environ(session)
            if not status.again_at and is_woken_by_sotd(session.harness, facts.entry, environ):
                rest = self._mail.waiting(session, woken, agents, pause, ignored=session.handle)
                if rest is None or (last is not None and self._clock() < self._due_at(last, rest, 0.0)):
                    return Verdict(waiting, Delay(LEFT_TO_SOTD, is_polled=True))
            return Verdict(waiting, environ=environ, is_attempt=bool(status.again_at))
        if facts.record is not None:
            request_announcement(facts.record, waiting)
        return Verdict(
            waiting, Delay(status.delay, status.recheck_at or math.inf, facts.own_file, not status.recheck_at)
        )

    def _due_at(self, last: Wake, waiting: Waiting, again_at: float) -> float:
        """Return when a session that has been woken is due for another wake; see ``Status.again_at``."""
        if waiting.is_new or (last.by and self._clock() - last.at < AGAIN_S):
            return -math.inf
        if again_at:
            return again_at if again_at > last.at else math.inf
        return math.inf if last.is_repeat else last.at + AGAIN_S

    async def _ask(
        self, waker: Waker, session: RegisteredSession, environ: Mapping[str, str], unread: int, *, is_owed: bool
    ) -> WakeOutcome:
        """Ask one waker to wake a session, and return the outcome.

        :param is_owed: whether this waker has already typed a prompt into the session's terminal, and has yet to press
            Enter.
        """
        recipient = describe(session, waker.facts(environ))
        return await waker.wake({**recipient, "owed": "1" if is_owed else ""}, unread)

    def _settled(self, key: str) -> None:
        self._refusals.pop(key, None)
        self._unreported.discard(key)

    def _refused(self, key: str, why: str) -> float:
        """Record why a session was not woken. Return for how many seconds its wakes have been refused."""
        now = self._clock()
        since, before = self._refusals.get(key, (now, ""))
        self._refusals[key] = since, why
        if not before:
            self._unreported.add(key)
        return now - since

    def _report_refusals(self) -> None:
        """Log, once, the reason of each session whose wakes have been refused for ``REFUSED_S`` seconds."""
        before = self._clock() - REFUSED_S
        for key in [key for key in self._unreported if self._refusals[key][0] <= before]:
            self._unreported.remove(key)
            self._log.info("not woken", address=key.partition(" ")[0], reason=self._refusals[key][1])


def _process(session: RegisteredSession) -> dict[str, int]:
    """Return the entries of :attr:`Wake.totals` that identify a session's process."""
    return dict(zip((PID, START), (session.process or (0, 0))[:2], strict=True))
