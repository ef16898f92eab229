"""The schedule of the wake loop: when its next pass starts, and which sessions that pass considers."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from sotbus.core.wake.retries import Retries
from sotbus.core.wake.wakers import wake_key
from sotbus.machine.ticks import next_tick

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Mapping

    from sotbus.core.wake.changes import Changes
    from sotbus.core.wake.history import WakeHistory
    from sotbus.core.wake.mail import SessionMail
    from sotbus.core.wake.retries import Retry
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.values import Dispatch, Outgoing
    from sotbus.wire.resolve.directory import RegisteredSession

PAUSE_S = 0.02
"""Seconds to pause after a check for new mail, so that a burst of messages costs few checks."""

REFUSED_PAUSE_S = 0.25
"""Seconds before a failed wake is retried, so that a stream of mail to an unreachable session causes few attempts."""

BACKLOG_GAP_S = 2.0
"""Seconds after a message that another node had held for which a wake waits for the next one.

This exceeds the pause of a sender that has reached its rate limit.
"""

BACKLOG_S = 60.0
"""Seconds for which a wake waits for such mail in all."""


class Pass(NamedTuple):
    """One pass of the wake loop.

    :param filed: the paths of the mailboxes that are known to have got mail since the last pass.
    :param is_full: whether it also finds mail that inotify misses, and the sessions that are due for a retry.
    :param has_new_mail: whether new mail has asked for it.
    :param expects_work: whether any session is likely to be due. An idle pass needs no registry.
    """

    filed: set[str]
    is_full: bool
    has_new_mail: bool
    expects_work: bool


class _BacklogWait(NamedTuple):
    """The wait for the rest of one mailbox's held mail, in seconds since the epoch."""

    began: float
    until: float

    def covers(self, now: float) -> bool:
        return self.began <= now < self.until


class WakeSchedule:
    """The sessions that may need a wake, because they got mail, changed, or are due for a retry.

    Sets of sessions hold their :func:`wake_key`.

    :param full_pass_s: the seconds between full passes.
    """

    def __init__(
        self,
        instances: Instances,
        mail: SessionMail,
        changes: Changes,
        history: WakeHistory,
        full_pass_s: float,
        clock: Callable[[], float],
    ) -> None:
        self._instances = instances
        self._mail = mail
        self._changes = changes
        self._history = history
        self._full_pass_s = full_pass_s
        self._clock = clock
        self._between_passes = trio.CancelScope()  # cancelled to start the next pass
        self._full_pass_at = -math.inf
        self._has_new_mail = False
        self._filed: set[str] = set()  # the paths of mailboxes
        self._touched: set[str] = set()  # the sessions passed to changed()
        self._changed: set[str] = set()  # the sessions whose changes have not been considered yet
        self._under_way: set[str] = set()  # the sessions that are being considered
        self._retries = Retries()
        self._backlogs: dict[str, _BacklogWait] = {}  # by path; replaced, never changed, since a thread reads it

    def start_pass(self) -> None:
        """Make the next pass start without waiting for mail or for its time."""
        self._between_passes.cancel()

    def filed(self, _: Outgoing | None, sent: Dispatch) -> None:
        """Schedule a check of the mailbox that a message was just written to, in case its session must be woken.

        This listens to the send pipeline's "filed" event, and so leads from a send to a wake.
        """
        path = self._local_mailbox(sent)
        if path is None or not self._changes.is_read(path):
            return
        if sent.is_awaited:  # its asker is about to show it; if not, the next pass finds it
            self._filed.add(path)
        else:
            self._note_mail(path)

    def changed(self, *sessions: RegisteredSession) -> None:
        """Start a pass that finds new sessions and mailboxes, and considers these sessions if they have unread mail.

        Call this in the trio thread.
        """
        self._touched.update(map(wake_key, sessions))
        self.start_pass()

    def wake_again(self) -> None:
        """Wake the sessions that still have unread mail, because a full disk may have kept them from acting on it."""
        for key in list(self._retries.waiting):
            last = self._history.of(key)
            was_woken = last is not None and not last.by
            if was_woken:
                self._history.forget(key)
                self._touched.add(key)
        self.start_pass()

    def expect_backlog(self, sent: Dispatch) -> None:
        """Put off wakes for a mailbox in which held mail is about to be filed, so that a backlog wakes only once."""
        path = self._local_mailbox(sent)
        if path is None:
            return
        now = self._clock()
        waits = {mailbox: wait for mailbox, wait in self._backlogs.items() if wait.covers(now)}
        began = waits[path].began if path in waits else now
        waits[path] = _BacklogWait(began, until=min(now + BACKLOG_GAP_S, began + BACKLOG_S))
        self._backlogs = waits

    def backlog_until(self, session: RegisteredSession) -> float:
        """Return until when a session's wake waits for more held mail, or 0. Any thread may call this."""
        waits = self._backlogs
        if not waits:
            return 0.0
        for path in self._mail.paths(session):
            if path in waits and waits[path].covers(self._clock()):
                return waits[path].until
        return 0.0

    def not_woken(self) -> dict[str, str]:
        """Return why each live session with unread mail has not been woken, by its ID."""
        reasons = {}
        for key, refusal in self._history.refusals.copy().items():
            session = self._find_live(key)
            if session is not None:
                reasons[str(session.instance)] = refusal.why
        return reasons

    def begin_pass(self) -> Pass:
        """Collect the events since the last pass. Later events count for the next one."""
        self._between_passes = trio.CancelScope()
        is_full = trio.current_time() >= self._full_pass_at
        if is_full:
            self._full_pass_at = next_tick(self._full_pass_s)
        for key in self._touched:
            may_have_mail = key in self._retries.waiting or key in self._under_way
            if may_have_mail:
                self._changed.add(key)
        checks_retries = is_full and bool(self._retries.waiting)
        expects_work = self._has_new_mail or bool(self._changed) or checks_retries
        this_pass = Pass(self._filed, is_full=is_full, has_new_mail=self._has_new_mail, expects_work=expects_work)
        self._filed = set()
        self._touched = set()
        self._has_new_mail = False
        return this_pass

    def take_due(self, this_pass: Pass, agents: Mapping[str, Any] | None) -> Iterator[RegisteredSession]:
        """Yield the live sessions to consider now, and forget those that have ended. This blocks on file I/O.

        A session that is still being considered is kept for a later pass. So are any that the caller does not take.

        :param agents: the registry's entries. Without them, no retry is due.
        """
        self._changed |= self._changes.since_last(this_pass.filed, is_full=this_pass.is_full)
        if this_pass.is_full and agents is not None:
            self._changed |= self._retries.due(self._clock(), agents)
            ended = self._retries.waiting.copy().keys() - self._changes.sessions.keys()
            self._changed |= ended
        for key in self._changed - self._under_way:
            session = self._find_live(key)
            if session is None:
                self._retries.waiting.pop(key, None)
                self._history.clear_refusal(key)
                self._history.forget(key)  # a resumed session needs a new wake
            else:
                yield session
            self._changed.discard(key)

    def start_wake(
        self, nursery: trio.Nursery, session: RegisteredSession, wake: Callable[[], Awaitable[Retry | None]]
    ) -> None:
        """Run ``wake`` in a new task, and schedule the retry that it returns. Until then, passes skip the session."""
        key = wake_key(session)
        self._under_way.add(key)
        nursery.start_soon(self._wake_and_reschedule, key, wake)

    async def wait_after(self, this_pass: Pass) -> None:
        """Wait until :meth:`start_pass` is called, a mailbox is written to, or the next full pass is due."""
        if this_pass.has_new_mail:
            await trio.sleep(PAUSE_S)
        self._between_passes.deadline = self._full_pass_at
        with self._between_passes:
            while True:
                for path in await self._changes.wait_written():
                    self._note_mail(path)

    async def _wake_and_reschedule(self, key: str, wake: Callable[[], Awaitable[Retry | None]]) -> None:
        try:
            retry = await wake()
            if retry is None:
                self._retries.waiting.pop(key, None)
            else:
                self._retries.waiting[key] = retry
            if key in self._history.refusals:
                await trio.sleep(REFUSED_PAUSE_S)
        finally:
            self._under_way.discard(key)
        if key in self._changed or self._has_new_mail:  # a change or mail may have waited for this wake to end
            self.start_pass()

    def _note_mail(self, path: str) -> None:
        """Start a pass for a mailbox. If its readers are still being considered, the pass would skip them, so wait.

        A program watches its own mailbox, and has usually read the mail before a pass could. So the next pass will do.
        """
        self._filed.add(path)
        readers = self._changes.readers(path)
        is_for_programs = bool(readers) and all(self._is_program(key) for key in readers)
        if is_for_programs:
            return
        self._has_new_mail = True
        are_all_under_way = bool(readers) and self._under_way.issuperset(readers)
        if not are_all_under_way:
            self.start_pass()

    def _is_program(self, key: str) -> bool:
        """Check whether a session is a program's named bus, and so neither an agent nor a terminal."""
        session = self._changes.sessions.get(key)
        return session is not None and session.is_named_bus

    def _local_mailbox(self, sent: Dispatch) -> str | None:
        """Return the path of a message's mailbox, or None if that is not on this node."""
        if not sent.is_local or sent.kind not in self._mail.clients:
            return None
        return self._mail.clients[sent.kind].folder.inbox(sent.mailbox)

    def _find_live(self, key: str) -> RegisteredSession | None:
        session = self._changes.sessions.get(key)
        if session is None or not self._instances.is_live(session):
            return None
        return session
