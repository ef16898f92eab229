"""The second step of a wake: the decision whether to wake a session. Nothing here does I/O or reads a clock.

Times are in seconds since the epoch.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from sotbus.wire.activity import Activity

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.client.session.status import Status
    from sotbus.core.wake.history import Wake
    from sotbus.core.wake.mail import Waiting

AGAIN_S = 600.0
"""Seconds before a session is woken a second time for the same unread mail.

It is also how long a waker that has typed a prompt into a terminal may take to press Enter.
"""


class NotWoken(StrEnum):
    """The node's own reasons for not waking a session. Each value is shown to the user."""

    DEFERRED = "its last turn failed, and the next attempt is not due"
    BACKLOG = "mail that was held is still arriving"
    LEFT_TO_SOTD = "it runs in a row of sot-comm's daemon, which does the waking"
    NO_WAKER = "no waker can reach it"


class WakeFacts(NamedTuple):
    """The facts about one session on which a wake rests. Those that cannot change the decision are not gathered.

    :param last: its last wake, or None.
    :param agents: the registry's entries.
    :param unread: its unread mail, or None if none warrants a wake.
    :param status: its status, if it has such mail.
    :param passes_pause: whether any of the mail passes the session's pause. True if it is not paused.
    :param waking: the mail that passes both a pause and the wait after a failed turn, or None.
    :param backlog_until: the end of the wait for more mail that another node had held, or 0.
    :param own_file: the agent program's file on which the status rests, or ``""``.
    :param environ: its environment, for the wakers.
    :param is_woken_by_sotd: whether sot-comm's daemon wakes it for the mail to its handle.
    :param unseen_by_sotd: in that case, the waking mail in its other mailboxes, or None.
    """

    now: float
    last: Wake | None
    agents: Mapping[str, object]
    unread: Waiting | None = None
    status: Status | None = None
    passes_pause: bool = True
    waking: Waiting | None = None
    backlog_until: float = 0.0
    own_file: str = ""
    environ: Mapping[str, str] = {}
    is_woken_by_sotd: bool = False
    unseen_by_sotd: Waiting | None = None

    @property
    def woken_totals(self) -> Mapping[str, int]:
        """The lengths of the session's mailboxes at its last wake. Mail beyond them is new."""
        return self.last.totals if self.last is not None else {}


@dataclass(frozen=True)
class NoMail:
    """The decision that the session has no mail that warrants a wake."""


@dataclass(frozen=True)
class AlreadyWoken:
    """The decision that the session has been woken for this mail, and is not woken again before ``due_at``."""

    due_at: float


@dataclass(frozen=True)
class Delay:
    """The decision not to wake the session now, and what may end that besides a change of its record or registry entry.

    :param until: the time at which the delay ends by itself.
    :param file: the agent program's file that it rests on, or ``""``.
    :param is_polled: whether it can end without a change that the node could see.
    :param is_busy: whether the cause is the session's own activity, so that its hooks should announce the mail.
    :param is_in_turn: whether that activity is a running turn.
    """

    why: str
    mail: Waiting
    until: float = math.inf
    file: str = ""
    is_polled: bool = False
    is_busy: bool = False
    is_in_turn: bool = False


@dataclass(frozen=True)
class WakeNow:
    """The decision to wake the session.

    :param is_repeat: whether this wake is the last for this mail, so that none follows after ``AGAIN_S``.
    :param begun_by: the name of the waker that has typed a prompt and has yet to press Enter, or ``""``.
    """

    mail: Waiting
    is_repeat: bool = False
    begun_by: str = ""


Decision = NoMail | AlreadyWoken | Delay | WakeNow


def decide(facts: WakeFacts) -> Decision:
    """Decide whether to wake a session now. The first reason against a wake wins."""
    status = facts.status
    if facts.unread is None or status is None:
        return NoMail()
    if not facts.passes_pause:
        return Delay(Activity.PAUSED.value, facts.unread)
    mail = facts.waking
    if mail is None:
        return Delay(NotWoken.DEFERRED, facts.unread, until=status.defer_until)
    due_at = _next_wake_at(facts, mail, attempt_at=status.again_at)
    if facts.now < due_at:
        return AlreadyWoken(due_at)
    if facts.backlog_until:
        return Delay(NotWoken.BACKLOG, mail, until=facts.backlog_until)
    if status.delay:
        return Delay(
            status.delay,
            mail,
            until=status.recheck_at or math.inf,
            file=facts.own_file,
            is_polled=not status.recheck_at,
            is_busy=True,
            is_in_turn=bool(status.delaying_turn),
        )
    if _is_left_to_sotd(facts):
        return Delay(NotWoken.LEFT_TO_SOTD, mail, is_polled=True)

    follows_failed_turn = bool(status.again_at)  # such wakes have their own schedule
    last = facts.last
    if last is None or mail.is_new:
        return WakeNow(mail, is_repeat=follows_failed_turn)
    if _awaits_enter(last, facts.now):
        return WakeNow(mail, is_repeat=follows_failed_turn or last.is_repeat, begun_by=last.by)
    return WakeNow(mail, is_repeat=True)


def _next_wake_at(facts: WakeFacts, mail: Waiting, attempt_at: float = 0.0) -> float:
    """Return the time from which this mail may wake the session: ``-inf`` for at once, and ``inf`` for never.

    :param attempt_at: the time of the attempt after a failed turn, or 0; see ``Status.again_at``.
    """
    last = facts.last
    if last is None or mail.is_new or _awaits_enter(last, facts.now):
        return -math.inf
    if attempt_at:
        was_attempted = attempt_at <= last.at
        return math.inf if was_attempted else attempt_at
    if last.is_repeat:
        return math.inf
    return last.at + AGAIN_S


def _awaits_enter(last: Wake, now: float) -> bool:
    """Check whether a waker has typed this wake's prompt, and may still press Enter."""
    return bool(last.by) and now - last.at < AGAIN_S


def _is_left_to_sotd(facts: WakeFacts) -> bool:
    """Check whether sot-comm's daemon wakes the session, and no mail that the daemon cannot see is due for a wake."""
    if not facts.is_woken_by_sotd:
        return False
    if facts.unseen_by_sotd is None:
        return True
    return facts.now < _next_wake_at(facts, facts.unseen_by_sotd)
