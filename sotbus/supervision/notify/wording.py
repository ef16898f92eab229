"""The alert for each kind of mail, notice and stall. Without ``notify.text``, it has only names and outcomes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.bus.jobs.source import JobKind
from sotbus.client.session.budget import PAUSE_REASONS
from sotbus.client.session.states import PauseReason
from sotbus.machine.text import bounded
from sotbus.protocols import JobOutcome
from sotbus.supervision.notify.digest import Alert, AlertKind, make_alert
from sotbus.wire.activity import Activity
from sotbus.wire.kinds import SenderKind
from sotbus.wire.message import shown
from sotbus.wire.notices import NoticeKind
from sotbus.wire.receipts import ReturnReason

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.state.values import Sender

MAX_WHY = 200
"""Maximum length of the words in which another node describes a stall, in characters."""

MAX_SUBJECT = 100
"""Maximum length of the name in another node's notice, in characters. A longer one could push the node's name out."""

EVENTS: dict[str, AlertKind] = {Activity.BLOCKED: AlertKind.BLOCKED, PauseReason.SPENT: AlertKind.PAUSED}
"""The causes of a stall that have their own kind of event."""

OUTCOMES = {
    JobOutcome.SUCCEEDED.value: "succeeded",
    JobOutcome.FAILED.value: "failed",
    JobOutcome.CANCELLED.value: "was cancelled",
}

JOB_NEWS: dict[str, str] = {NoticeKind.JOB_LATE: "is taking longer than expected", NoticeKind.JOB_STUCK: "cannot start"}


def stall(cause: str, name: str, why: str) -> Alert:
    """Build the alert for a stall."""
    return make_alert(EVENTS.get(cause, AlertKind.STALLED), name, why)


def mail(sender: Sender, notice: Mapping[str, object], text: str, *, is_own: bool) -> Alert:
    """Build the alert for a message to the person.

    :param notice: its fields if it is a notice, and otherwise empty.
    :param text: its text if ``notify.text`` is on.
    :param is_own: whether it comes from a node of this user. Only such a node's jobs and questions are described.
    """
    kind = str(notice.get("kind"))
    name = f"{str(notice.get('name'))[:MAX_SUBJECT]} on {sender.node}"
    if kind == NoticeKind.PAUSED:
        return stall(PauseReason.SPENT, name, f"is {PAUSE_REASONS[PauseReason.SPENT]}")
    if kind == NoticeKind.STALLED:
        count, why = notice.get("count"), shown(str(notice.get("why"))[:MAX_WHY])
        others = f" (and {count - 1} more)" if isinstance(count, int) and count > 1 else ""
        return stall(str(notice.get("cause")), name, why + others)
    if kind == NoticeKind.OVERDUE:
        return stall(NoticeKind.OVERDUE, name, "has had no answer by its deadline")
    place = f" on {sender.node}" if sender.is_remote else ""
    if not notice:
        name = "" if sender.kind == SenderKind.ANONYMOUS else sender.label or sender.handle
        if name and sender.kind == SenderKind.SUBAGENT:  # its session chose that name, which need not be unique
            name = f"the subagent {name}"
        who, why = name + place if name else sender.name, "sent you a message"
    elif is_own and kind == NoticeKind.ANSWER:
        who, why = str(notice.get("name"))[:MAX_SUBJECT], f"answered you{place}"
    elif is_own and (event := _event(kind, notice, with_text=bool(text))):
        who, why = event[0] + place, event[1]
        if "copy_for" in notice:
            why += f"; {bounded(str(notice.get('copy_for_name') or 'its recipient'))} has not read the notice"
    else:
        who, why = sender.name, f"sent you a notice ({bounded(kind)})"
    return make_alert(AlertKind.MAIL, who, shown(why), text)


def _event(kind: str, notice: Mapping[str, object], *, with_text: bool) -> tuple[str, str] | None:
    """Return the subject of a notice and what happened to it, or None for an unknown kind."""
    if kind == NoticeKind.UNANSWERED:
        return "a question", "has had no answer"
    if kind == NoticeKind.RETURNED:
        is_unsure = notice.get("reason") == ReturnReason.OUTCOME_UNKNOWN
        return "a held message", "may not have been delivered" if is_unsure else "was not delivered"
    name = str(notice.get("name"))
    if notice.get("source") == JobKind.RUN and " " in name and not with_text:
        name = f"{name.partition(' ')[0]} ..."  # by default it is the command line, whose arguments may be secret
    job = f'job {notice.get("job")} "{name}"'
    if kind == NoticeKind.JOB:
        return job, _job_end(notice)
    if kind == NoticeKind.JOB_SUMMARY:
        counts = {outcome: notice.get(outcome) for outcome in (*OUTCOMES, JobOutcome.UNKNOWN.value)}
        listed = ", ".join(f"{count} {word}" for word, count in counts.items() if count and isinstance(count, int))
        return job, f"submitted batch jobs ({listed})"
    return (job, JOB_NEWS[kind]) if kind in JOB_NEWS else None


def _job_end(notice: Mapping[str, object]) -> str:
    outcome = str(notice.get("outcome"))
    words = OUTCOMES.get(outcome, "ended with an unknown outcome")
    if outcome == JobOutcome.FAILED.value:
        if (state := notice.get("state")) and str(state).lower() != outcome:
            words += f" ({bounded(str(state))})"
        elif isinstance(number := notice.get("signal"), int):
            words += f" with signal {number}"
        elif isinstance(number := notice.get("exit_status"), int):
            words += f" with exit status {number}"
    return words + (", but may have left batch jobs" if notice.get("summary_follows") else "")
