"""The check that the result of each job can reach its recipient."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.admin.doctor.check import Check, NotChecked, fault, ok, some, warning
from sotbus.client.session.autostart import start_hint
from sotbus.errors import NeedsNode, Refused, SotbusError
from sotbus.folder.registry.entry import age_s
from sotbus.machine.text import counted
from sotbus.protocols import JobOutcome
from sotbus.state.store.store import FILE
from sotbus.wire.message import shown
from sotbus.wire.notices import NoticeState

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.admin.doctor.place import Place
    from sotbus.wire.results import Job

OVERDUE_S = 600
"""Seconds after a job's end from which a notice that is pending, or waits for a closed session, is reported."""

NOTICE_PROBLEMS = {
    "undelivered": ("could not be delivered", "run 'sotbus jobs' to see the result"),
    "pending": ("still cannot be sent", "run 'sotbus jobs' to see why, and 'sotbus peers' to check the links"),
    "unread": (
        "is unread, and its recipient is not running",
        "resume that session, or run 'sotbus jobs' to see the result",
    ),
}
"""The description and the remedy of an overdue notice, by its state."""

DISMISS = "'sotbus jobs forget ID' dismisses a job"


def jobs(place: Place) -> Check:
    """Check that the node can follow each unfinished job, and that no ended job's notice is stuck."""
    if place.node.problem:
        raise NotChecked("the node gives no valid response (see node)")
    if place.node.status is None and (count := _count_stored(place)):
        hint = start_hint(place.client.settings.setup_record)
        return warning(f"the end of {counted(count, 'job')} is not reported while no node runs", hint)
    if place.node.status is None or not place.node.serves(place.folder.root):
        return ok("no node is tracking jobs")
    try:
        listed = place.node_client.jobs()
    except NeedsNode as error:
        raise NotChecked("the node stopped during the checks") from error
    except Refused as error:
        raise NotChecked(f"the node does not list its jobs: {error}") from error
    return judge(listed, place.clock())


def _count_stored(place: Place) -> int:
    """Count the unfinished jobs in the store of a node that is not running."""
    if place.state_folder is None or not os.path.isfile(path := f"{place.state_folder}/{FILE}"):
        return 0
    from sotbus.supervision.jobs.table import count_unfinished

    try:
        return count_unfinished(path)
    except SotbusError as error:
        raise NotChecked("the node's store cannot be read (see state-folder)") from error


def judge(listed: Sequence[Job], now_s: float) -> Check:
    """Report a scheduler that cannot be followed as a fault, and a stuck job or an overdue notice as a warning."""
    troubled: dict[tuple[str, str], list[Job]] = {}
    overdue: dict[str, list[Job]] = {}
    for job in listed:
        if job.trouble:
            troubled.setdefault((job.trouble, job.trouble_hint), []).append(job)
        elif _is_overdue(job, now_s):
            overdue.setdefault(job.notice, []).append(job)
    problems = [(f"{_names(found)} cannot be followed: {why}", hint) for (why, hint), found in troubled.items()]
    for state, found in overdue.items():
        text, remedy = NOTICE_PROBLEMS[state]
        details = [] if state == NoticeState.UNREAD else [job.notice_detail for job in found]
        reasons = list(dict.fromkeys(filter(None, details)))
        problems.append((f"the notice of {_names(found)} {text}{': ' * bool(reasons)}{some(reasons)}", remedy))
    if stuck := [job for job in listed if job.stuck]:
        reasons = list(dict.fromkeys(job.stuck for job in stuck))
        problems.append(
            (f"{_names(stuck)} cannot start: {some(reasons)}", "remove the cause, or run 'sotbus jobs cancel ID'")
        )
    if not problems:
        return ok(counted(sum(not job.outcome for job in listed), "unfinished job"))
    texts, remedies = zip(*problems, strict=True)
    report = fault if troubled else warning
    return report(shown("; ".join(texts)), shown("; ".join(dict.fromkeys([*remedies, DISMISS]))))


def _is_overdue(job: Job, now_s: float) -> bool:
    if job.dismissed or (job.notice == NoticeState.UNREAD and job.outcome == JobOutcome.CANCELLED.value):
        return False
    is_waiting = job.notice == NoticeState.PENDING or (job.notice == NoticeState.UNREAD and job.recipient_absent)
    return job.notice == NoticeState.UNDELIVERED or (is_waiting and (age_s(job.ended, now_s) or 0) >= OVERDUE_S)


def _names(found: Sequence[Job]) -> str:
    return some([f'job {job.id} "{job.name}"' for job in found])
