"""The conditions under which a session's obstacle is a stall (docs/unattended.md). This module does no I/O.

:func:`~sotbus.comm.session.status.judge` names the obstacle, and its table has the words and the patience.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from sotbus.comm.session import budget
from sotbus.comm.session.record import BLOCKED
from sotbus.comm.session.status import (
    BUDGET,
    CLOSED,
    DIED,
    ENDINGS,
    FAILURES,
    OBSTACLES,
    PAUSED,
    UNREAD,
    Status,
    judge,
)
from sotbus.node.pauses import name_of
from sotbus.node.stalls.stall import Stall
from sotbus.node.stalls.unread import PERSONS, RESULT
from sotbus.node.stalls.wording import REPLY, list_counts
from sotbus.text import counted

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Iterator, Mapping

    from sotbus.comm.session.status import Facts, Failure
    from sotbus.node.stalls.unread import Unread
    from sotbus.resolve.directory import RegisteredSession

MAIL_S = OBSTACLES[UNREAD].patience_s

MAIL, GONE, RETRIED, FINAL = "mail", "gone", "retried", "final"
"""The families of obstacles. One that turns into another of its family is not reported again."""

AWAITED = (RESULT, REPLY, PERSONS)
"""The kinds of mail that are waiting work even for a conversation that the person has closed."""

NOTICED_S = 5.0
"""Seconds by which a death may be dated after mail that followed it. It is noticed late, and mail has whole seconds."""

MOVED = "moved"
"""The cause of a stall whose session runs on another node now."""


def running_stalls(
    session: RegisteredSession, facts: Facts, now: float, unread: int, mail_at: float, clear_at: float
) -> Iterator[Stall]:
    """Yield the stalls of a running agent.

    :param unread: the number of its unread messages, if any would wake it. ``mail_at`` is when the first was filed.
    :param clear_at: a time before which its present obstacle cannot have begun.
    """
    status = judge(facts, now, waits_for_wake=False)
    record, stall = facts.record, _stall(session, status, counted(unread, "unread message") if unread else "")
    if status.pause == budget.SPENT and record is not None:
        yield _spent_budget(session, status, facts.budget, record.paused_at, stall.waits)
    if status.obstacle == BLOCKED:
        length = f"{status.patience_s // 60:.0f} minutes"
        why = f"has waited at a dialog for {length}"
        if not status.is_confirmed:
            why = f"opened a dialog {length} ago, and still waits for you or for the call that you approved"
        yield replace(stall, why=why, mark=record.active_at if record is not None else 0.0)
    elif status.obstacle in FAILURES and facts.failure is not None and not facts.failure.is_cancelled:
        yield _failed_turn(session, stall, status, facts.failure)
    elif mail_at and status.obstacle not in ("", BUDGET, PAUSED):
        began = max(status.since or clear_at, mail_at, record.since if record is not None else 0.0)
        patience_s = max(status.patience_s, MAIL_S)
        since = status.since or mail_at
        yield replace(_with_mail(stall, mail_at), patience_s=patience_s, since=since, counts_from=began, family=MAIL)
    elif mail_at or facts.failure is not None:
        yield Stall(stall.subject)


def _failed_turn(session: RegisteredSession, stall: Stall, status: Status, failure: Failure) -> Stall:
    """Describe a run of failed turns. It is reported once while it is retried, and once if it no longer is."""
    family = RETRIED if status.retry_at else FINAL
    return replace(
        stall,
        waits=stall.waits or "the turn that failed",
        counts_from=failure.since if status.retry_at else failure.at,
        family=family,
        mark=failure.since,
        group=f"{session.harness} {failure.kind} {family}",
    )


def _spent_budget(session: RegisteredSession, status: Status, size: int, at: float, waits: str) -> Stall:
    """Describe a spent budget. If another obstacle outranks it, the remedy is for that one."""
    stall = _stall(session, Status(PAUSED, BUDGET, at), waits)
    stall = replace(stall, remedy=status.remedy(stall.name))
    if status.obstacle != BUDGET:
        stall = replace(stall, why=f"{stall.why}, and {status.sentence()}", target="")
    text = (
        f"{stall.name} is paused: mail woke it so often that its budget of {size} wakes ran out. It may be in a "
        f"loop with another agent. Its mail is still filed. To let it go on, {stall.remedy} on its box."
    )
    fields = {"kind": PAUSED, "session": stall.subject, "name": stall.name, "reason": budget.SPENT}
    return replace(stall, mark=at, notice=(text, fields))


def ended_stalls(
    session: RegisteredSession, facts: Facts, now: float, unread: Unread, open_work: Counter[str], left_work: bool
) -> Iterator[Stall]:
    """Yield the stall of an agent that is not running, if it has one.

    :param open_work: the number of its unfinished jobs and of its open expectations, by noun.
    :param left_work: whether any was seen to be open since it ended. Dates cannot tell if the clock was set back.
    """
    status, ending = judge(facts, now), facts.ending
    cut_short = ending is not None and ending.was_in_turn and (ending.how == DIED or ending.was_woken)
    waits = ", ".join(filter(None, ["the turn that it was in" * cut_short, list_counts(open_work + unread.counts)]))
    stall = replace(_stall(session, status, waits), family=GONE, mark=status.since)
    kinds = AWAITED if status.obstacle == CLOSED else ()
    stall = _with_work(stall, {f"end-{status.since}": status.since, **unread.work(*kinds)})
    has_outcome = unread.outcome_at and (left_work or unread.outcome_at >= status.since - NOTICED_S > 0)
    had_work = cut_short or open_work.total() or has_outcome
    if status.obstacle != CLOSED and ending is not None and had_work:
        yield stall
    elif mail_at := unread.since(*kinds):
        yield replace(stall, patience_s=MAIL_S, since=status.since or mail_at, counts_from=max(status.since, mail_at))


def replaced_stalls(session: RegisteredSession, status: Status, unread: Unread) -> Iterator[Stall]:
    """Yield a stall if mail waits for a conversation that was cleared, and no successor has been given it."""
    if at := unread.since(*AWAITED):
        stall = _with_work(_stall(session, status, list_counts(unread.counts)), unread.work(*AWAITED))
        why = "was replaced by a new conversation, which has not got its mail"
        yield replace(_with_mail(stall, at), why=why, patience_s=MAIL_S, counts_from=max(status.since, at), family=GONE)


def moved_stalls(
    session: RegisteredSession, node: str, moved_at: float, unread: Unread, handle: str
) -> Iterator[Stall]:
    """Yield a stall if mail has not followed a conversation to another node.

    :param handle: the handle that it has left behind, if the mail is for that.
    """
    if at := unread.since():
        why, waits = f"was resumed on {node}, and its mail has not followed it", list_counts(unread.counts)
        remedy = "run 'sotbus doctor --all' to check the way there"
        if handle:
            remedy = f"run 'sotbus join --name {handle}' and 'sotbus poll' to read it"
        stall = Stall(str(session.instance), MOVED, name_of(session), why, remedy, MAIL_S)
        stall = _with_work(stall, {MOVED: at, **unread.work()})
        yield replace(_with_mail(stall, at), waits=waits, since=at, counts_from=max(at, moved_at))


def unread_reply(session: RegisteredSession, status: Status, unread: Unread) -> Iterator[Stall]:
    """Yield a stall if an awaited reply waits for a session that is paused by hand, or a program that has ended."""
    if at := unread.since(REPLY):
        stall = _stall(session, status, list_counts({REPLY: unread.counts[REPLY]}))
        if status.obstacle in ENDINGS:
            stall = _with_work(stall, unread.work(REPLY))
        yield replace(
            _with_mail(stall, at),
            why=f"{stall.why}, and has not read a reply that it awaited",
            detail=unread.reply,
            remedy=stall.remedy if session.harness else "act on the reply yourself",
            patience_s=MAIL_S,
            since=at,
            counts_from=at,
            family=REPLY,
        )


def _with_work(stall: Stall, work: Mapping[str, float]) -> Stall:
    """Let the person dismiss a stall, given since when each thing waits, by its token."""
    return replace(stall, work=frozenset(work), work_at=max(work.values()))


def _with_mail(stall: Stall, oldest_at: float) -> Stall:
    return replace(stall, mark=oldest_at, is_marked_by_mail=True)


def _stall(session: RegisteredSession, status: Status, waits: str) -> Stall:
    """Describe a session's obstacle in the words of its status, with the table's patience."""
    name = name_of(session)
    return Stall(
        str(session.instance),
        status.obstacle,
        name,
        status.sentence(with_detail=False),
        status.remedy(name),
        status.patience_s,
        status.detail,
        waits,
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
