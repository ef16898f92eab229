"""The conditions under which a session's obstacle is a stall (docs/unattended.md). This module does no I/O.

:func:`~sotbus.client.session.status.judge` names the obstacle, and its table has the words and the patience.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from sotbus.client.session.states import PauseReason
from sotbus.client.session.status import ENDINGS, FAILURES, OBSTACLES, EndingKind, ObstacleKind, Status, judge
from sotbus.machine.text import counted
from sotbus.state.sessions.names import name_in_commands
from sotbus.supervision.stalls.stall import Stall, StallFamily
from sotbus.supervision.stalls.wording import WorkKind, list_counts
from sotbus.wire.activity import Activity
from sotbus.wire.needs import StallCause
from sotbus.wire.notices import NoticeKind

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Iterator, Mapping

    from sotbus.client.session.record import Record
    from sotbus.client.session.status import Facts, SessionEnding, TurnFailure
    from sotbus.supervision.stalls.unread import Unread
    from sotbus.wire.resolve.directory import RegisteredSession

MAIL_S = OBSTACLES[ObstacleKind.UNREAD].patience_s

AWAITED = (WorkKind.RESULT, WorkKind.REPLY, WorkKind.PERSONS_MAIL)
"""The kinds of mail that are waiting work even for a conversation that the person has closed."""

ANY_KIND = ()
"""No filter: given no kinds, the methods of ``Unread`` cover all mail."""

NOTICED_S = 5.0
"""Seconds by which a death may be dated after mail that followed it. It is noticed late, and mail has whole seconds."""


def running_stalls(
    session: RegisteredSession, facts: Facts, now: float, name: str, unread: int, mail_at: float, clear_at: float
) -> Iterator[Stall]:
    """Yield the stalls of a running agent.

    :param unread: the number of its unread messages, if any would wake it. ``mail_at`` is when the first was filed.
    :param clear_at: a time before which its present obstacle cannot have begun.
    """
    status = judge(facts, now, waits_for_wake=False)
    record = facts.record
    failure = facts.failure
    waits = counted(unread, "unread message") if unread else ""
    stall = _stall(session, status, waits)

    if status.pause == PauseReason.SPENT and record is not None:
        yield _spent_budget(session, name, status, size=facts.budget, at=record.budget.paused_at, waits=waits)

    if status.obstacle == ObstacleKind.BLOCKED:
        yield _open_dialog(stall, status, record)
    elif status.obstacle in FAILURES and failure is not None and not failure.is_cancelled:
        yield _failed_turn(session, stall, status, failure)
    elif mail_at and status.obstacle not in ("", ObstacleKind.BUDGET, ObstacleKind.PAUSED):
        yield _stuck_mail(stall, status, record, mail_at=mail_at, clear_at=clear_at)
    elif mail_at or failure is not None:
        yield Stall(stall.subject)  # nothing to report, but an earlier stall may not be over


def _open_dialog(stall: Stall, status: Status, record: Record | None) -> Stall:
    """Describe a dialog that waits for the person. Unless it is confirmed to be open, it may have been answered."""
    length = f"{status.patience_s // 60:.0f} minutes"
    if status.is_confirmed:
        why = f"has waited at a dialog for {length}"
    else:
        why = f"opened a dialog {length} ago, and still waits for you or for the call that you approved"
    active_at = record.turn.active_at if record is not None else 0.0
    return replace(stall, why=why, mark=active_at)


def _stuck_mail(stall: Stall, status: Status, record: Record | None, *, mail_at: float, clear_at: float) -> Stall:
    """Describe mail that an obstacle keeps from a running agent. The patience runs only while both exist.

    :param mail_at: when the first message was filed.
    :param clear_at: the earliest possible start of the obstacle, used if its real start is unknown.
    """
    obstacle_since = status.since or clear_at
    registered_at = record.since if record is not None else 0.0
    return replace(
        _with_mail(stall, mail_at),
        patience_s=max(status.patience_s, MAIL_S),
        since=status.since or mail_at,
        counts_from=max(obstacle_since, mail_at, registered_at),
        family=StallFamily.MAIL,
    )


def _failed_turn(session: RegisteredSession, stall: Stall, status: Status, failure: TurnFailure) -> Stall:
    """Describe a run of failed turns. It is reported once while it is retried, and once if it no longer is."""
    if status.retry_at:
        family = StallFamily.RETRIED
        counts_from = failure.since
    else:
        family = StallFamily.FINAL
        counts_from = failure.at
    return replace(
        stall,
        waits=stall.waits or "the turn that failed",
        counts_from=counts_from,
        family=family,
        mark=failure.since,
        group=f"{session.harness} {failure.kind} {family}",
    )


def _spent_budget(session: RegisteredSession, name: str, status: Status, size: int, at: float, waits: str) -> Stall:
    """Describe a spent budget. If another obstacle outranks it, the remedy is for that one."""
    stall = _stall(session, Status(doing=Activity.PAUSED, obstacle=ObstacleKind.BUDGET, since=at), waits)
    stall = replace(stall, name=name, remedy=status.remedy(name_in_commands(session)))
    if status.obstacle != ObstacleKind.BUDGET:
        stall = replace(stall, why=f"{stall.why}, and {status.sentence()}", target="")
    text = (
        f"{stall.name} is paused: mail woke it so often that its budget of {size} wakes ran out. It may be in a "
        f"loop with another agent. Its mail is still filed. To let it go on, {stall.remedy} on its box."
    )
    fields = {"kind": NoticeKind.PAUSED, "session": stall.subject, "name": stall.name, "reason": PauseReason.SPENT}
    return replace(stall, mark=at, notice=(text, fields))


def ended_stalls(
    session: RegisteredSession, facts: Facts, now: float, unread: Unread, open_work: Counter[str], left_work: bool
) -> Iterator[Stall]:
    """Yield the stall of an agent that is not running, if it has one.

    :param open_work: the number of its unfinished jobs and of its open expectations, by noun.
    :param left_work: whether any was seen to be open since it ended. Dates cannot tell if the clock was set back.
    """
    status = judge(facts, now)
    is_closed = status.obstacle == EndingKind.CLOSED
    was_cut_short = _was_cut_short(facts.ending)
    mail_kinds = AWAITED if is_closed else ANY_KIND

    waits = []
    if was_cut_short:
        waits.append("the turn that it was in")
    if work_and_mail := list_counts(open_work + unread.counts):
        waits.append(work_and_mail)
    stall = _stall(session, status, ", ".join(waits))
    stall = replace(stall, family=StallFamily.GONE, mark=status.since)
    stall = _with_work(stall, {f"end-{status.since}": status.since, **unread.work(*mail_kinds)})

    has_late_outcome = _has_late_outcome(unread, ended_at=status.since, left_work=left_work)
    had_work = was_cut_short or open_work.total() > 0 or has_late_outcome
    if had_work and facts.ending is not None and not is_closed:
        yield stall
    elif mail_at := unread.since(*mail_kinds):  # the end alone is no stall, but mail that stays unread is
        yield replace(stall, patience_s=MAIL_S, since=status.since or mail_at, counts_from=max(status.since, mail_at))


def _was_cut_short(ending: SessionEnding | None) -> bool:
    """Check whether a session died in a turn, or was ended in one that mail had begun."""
    if ending is None or not ending.was_in_turn:
        return False
    return ending.how == EndingKind.DIED or ending.was_woken


def _has_late_outcome(unread: Unread, *, ended_at: float, left_work: bool) -> bool:
    """Check whether the unread mail holds the outcome of a job or question that was open when the session ended.

    :param ended_at: when it ended; 0 if that is unknown.
    :param left_work: whether any was seen to be open after the end, in which case the dates do not matter.
    """
    if not unread.outcome_at:
        return False
    if left_work:
        return True
    earliest_end = ended_at - NOTICED_S
    return earliest_end > 0 and unread.outcome_at >= earliest_end


def replaced_stalls(session: RegisteredSession, status: Status, unread: Unread) -> Iterator[Stall]:
    """Yield a stall if mail waits for a conversation that was cleared, and no successor has been given it."""
    mail_at = unread.since(*AWAITED)
    if not mail_at:
        return
    stall = _stall(session, status, list_counts(unread.counts))
    stall = _with_work(stall, unread.work(*AWAITED))
    yield replace(
        _with_mail(stall, mail_at),
        why="was replaced by a new conversation, which has not got its mail",
        patience_s=MAIL_S,
        counts_from=max(status.since, mail_at),
        family=StallFamily.GONE,
    )


def moved_stalls(
    session: RegisteredSession, node: str, moved_at: float, unread: Unread, handle: str
) -> Iterator[Stall]:
    """Yield a stall if mail has not followed a conversation to another node.

    :param handle: the handle that it has left behind, if the mail is for that.
    """
    mail_at = unread.since()
    if not mail_at:
        return
    if handle:
        remedy = f"run 'sotbus join --name {handle}' and 'sotbus poll' to read it"
    else:
        remedy = "run 'sotbus doctor --all' to check the way there"
    stall = Stall(
        subject=str(session.instance),
        cause=StallCause.MOVED,
        name=str(session.instance),
        why=f"was resumed on {node}, and its mail has not followed it",
        remedy=remedy,
        patience_s=MAIL_S,
        waits=list_counts(unread.counts),
        since=mail_at,
        counts_from=max(mail_at, moved_at),
    )
    stall = _with_work(stall, {StallCause.MOVED: mail_at, **unread.work()})
    yield _with_mail(stall, mail_at)


def unread_reply(session: RegisteredSession, status: Status, unread: Unread) -> Iterator[Stall]:
    """Yield a stall if an awaited reply waits for a session that is paused by hand, or a terminal that has ended."""
    reply_at = unread.since(WorkKind.REPLY)
    if not reply_at:
        return
    waits = list_counts({WorkKind.REPLY: unread.counts[WorkKind.REPLY]})
    stall = _stall(session, status, waits)
    if status.obstacle in ENDINGS:
        stall = _with_work(stall, unread.work(WorkKind.REPLY))
    yield replace(
        _with_mail(stall, reply_at),
        why=f"{stall.why}, and has not read a reply that it awaited",
        detail=unread.reply,
        remedy=stall.remedy if session.harness else "act on the reply yourself",
        patience_s=MAIL_S,
        since=reply_at,
        counts_from=reply_at,
        family=StallFamily.REPLY,
    )


def _with_work(stall: Stall, work: Mapping[str, float]) -> Stall:
    """Return a copy that the person can dismiss. ``work`` maps each waiting item's token to when it began to wait."""
    return replace(stall, work=frozenset(work), work_at=max(work.values()))


def _with_mail(stall: Stall, oldest_at: float) -> Stall:
    """Return a copy whose episode is identified by the date of the oldest unread message."""
    return replace(stall, mark=oldest_at, is_marked_by_mail=True)


def _stall(session: RegisteredSession, status: Status, waits: str) -> Stall:
    """Describe a session's obstacle in the words of its status, with the table's patience."""
    return Stall(
        subject=str(session.instance),
        cause=status.obstacle,
        name=str(session.instance),
        why=status.sentence(with_detail=False),
        remedy=status.remedy(name_in_commands(session)),
        patience_s=status.patience_s,
        detail=status.detail,
        waits=waits,
        since=status.since,
        counts_from=status.since,
        target=_target(session, status),
    )


def _target(session: RegisteredSession, status: Status) -> str:
    """Return the name by which a command can resume or wake a session, or ``""`` if none can."""
    if not session.harness or status.resume_by is None:
        return ""
    if status.needs_terminal and status.obstacle in FAILURES:
        return ""
    return status.resume_by or session.handle or str(session.instance)
