"""The work on this box, for ``sotbus top`` here and on the user's other boxes: stalls, jobs and unread mail."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.errors import SotbusError
from sotbus.folder.registry.entry import age_s
from sotbus.machine.text import counted
from sotbus.node.handlers.dismissals import dismissal_name
from sotbus.protocols import JobOutcome
from sotbus.state.values import in_thread
from sotbus.supervision.jobs.job import describe
from sotbus.supervision.overview_remote import WORK_FIELDS
from sotbus.supervision.remedies import MAX_DISMISSED
from sotbus.supervision.stalls import wording
from sotbus.supervision.stalls.schedulers import scheduler_subject
from sotbus.supervision.stalls.stall import LISTED_S
from sotbus.wire.activity import Activity
from sotbus.wire.boxes import BoxWork
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.needs import JobCause, NeedKind, StallCause
from sotbus.wire.notices import NoticeState
from sotbus.wire.results import Need, SessionRow

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from sotbus.client.session.mail import SessionMailbox
    from sotbus.links.routing import Router
    from sotbus.supervision.jobs.job import TrackedJob
    from sotbus.supervision.jobs.table import JobTable
    from sotbus.supervision.notices import Notices
    from sotbus.supervision.overview_rows import LocalSessions
    from sotbus.supervision.stalls.stall import Stall
    from sotbus.supervision.stalls.watch import StallWatch

MAX_STALLS, MAX_JOBS = 30, 5
"""The most stalls to describe, and the most failed or stuck jobs. One more entry counts the rest."""

NOTICES_AT_ONCE = 500

SHARED_FIELDS = ("kind", "address", "box", "state", "id", "handle", "label", "harness", "status", *WORK_FIELDS)


class OwnWork:
    """The finder of what needs the person on this box. Trio thread only. *Errors*: SotbusError.

    :param inbox: the person's mailbox, if that is on this node.
    """

    def __init__(
        self,
        router: Router,
        stalls: StallWatch,
        jobs: JobTable,
        notices: Notices,
        sessions: LocalSessions,
        inbox: SessionMailbox | None,
    ) -> None:
        self._router = router
        self._stalls = stalls
        self._jobs = jobs
        self._notices = notices
        self._sessions = sessions
        self._inbox = inbox
        self._summaries = sessions.unread.summaries
        self._thread = trio.CapacityLimiter(1)

    async def report(self, deadline: float, *, with_rows: bool) -> BoxWork:
        """Describe the work for another of the user's boxes, without any message's text or job's output."""
        work = BoxWork(needs=await self.needs(deadline, is_private=False), jobs=len(self._jobs.outstanding()))
        work["has_inbox"] = self._inbox is not None
        if with_rows:
            rows = (local.row for local in await self._sessions.read(self._router, deadline))
            work["rows"] = [self._shared(row) for row in rows if row.unread or row.jobs or row.state == Activity.PARKED]
        return work

    def _shared(self, row: SessionRow) -> SessionRow:
        shared = SessionRow(**{name: row[name] for name in SHARED_FIELDS if name in row})
        if row.kind == RecipientKind.HANDLE:
            shared["address"] = f"{row.handle}@{self._router.recipients.node}"
        return shared

    async def needs(self, deadline: float, *, is_private: bool) -> list[Need]:
        """List what needs the person. With ``is_private``, a stall has its detail, which may quote a message."""
        with trio.move_on_at(deadline) as waiting:
            reported, early = await self._stalls.current()
        if waiting.cancelled_caught:
            raise SotbusError("its node is still starting")
        reported.sort(key=lambda stall: -stall.since)
        stalls = [_stall(NeedKind.STALL, stall, is_private) for stall in reported]
        for need, stall in zip(stalls[: MAX_STALLS + MAX_DISMISSED], reported, strict=False):
            if stall.work:
                need["dismiss_by"] = [dismissal_name(stall, reported)]
        found = _limited(stalls, MAX_STALLS, "more stall")
        found += (
            _stall(NeedKind.UNCHECKED, each, is_private)
            for each in early
            if each.cause in (StallCause.SCHEDULER_DOWN, StallCause.CLUSTER_LOGIN)
        )
        stalled = self._stalls.dismissed() | {stall.subject for stall in reported}
        return found + await in_thread(partial(self._read, stalled), deadline - trio.current_time(), self._thread)

    def _read(self, stalled: Collection[str]) -> list[Need]:
        stuck = [
            _stuck_job(job, can_cancel=scheduler_subject(job.kind) not in stalled)
            for job in reversed(self._jobs.unfinished())
            if job.status.stuck
        ]
        failed = _limited([*self._failed()], MAX_JOBS, "more failed job")
        return [*_limited(stuck, MAX_JOBS, "more stuck job"), *failed, *self._mail()]

    def _failed(self) -> Iterator[Need]:
        """Yield the failed and lost jobs whose notice is unread. One that another node has filed counts there."""
        jobs = self._jobs.failed_since(time.time() - LISTED_S)
        numbers = sorted({job.notice for job in jobs})
        states: dict[int, str] = {}
        for start in range(0, len(numbers), NOTICES_AT_ONCE):
            found = self._notices.find(numbers[start : start + NOTICES_AT_ONCE])
            states |= {number: notice.state for number, notice in found.items()}
        for job in jobs:
            state = states.get(job.notice) if job.recipient else NoticeState.UNDELIVERED
            if state in (NoticeState.PENDING, NoticeState.UNREAD, NoticeState.GONE, NoticeState.UNDELIVERED):
                entry = describe(job)
                ending = "was lost" if job.status.outcome is JobOutcome.UNKNOWN else "failed"
                how = ": ".join(filter(None, (ending, entry.result)))
                will_be_read = job.hears_more and state in (NoticeState.PENDING, NoticeState.UNREAD)
                need = _job(job, JobCause.FAILED if will_be_read else JobCause.UNTOLD, how)
                need["has_log"] = bool(entry.log)
                # Forgetting a command would also lose the results of the batch jobs that it has left running.
                need["dismiss_by"] = [] if self._jobs.left_by(job.id) else [need.target]
                yield need

    def _mail(self) -> Iterator[Need]:
        if self._inbox is not None and (backlog := self._summaries.get(self._inbox)) and backlog.unread:
            text = f"{counted(backlog.unread, 'unread message')} in your inbox"
            yield Need(kind=NeedKind.MAIL, text=text, age_s=max(0, age_s(backlog.oldest) or 0), count=backlog.unread)


def _stall(kind: NeedKind, stall: Stall, is_private: bool) -> Need:
    described = wording.describe(stall)
    text = described.text if is_private else f"{stall.name} {stall.why}"
    return Need(
        kind=kind,
        cause=stall.cause,
        text=text + (f"; waiting: {stall.waits}" if stall.waits else ""),
        age_s=max(0, int(time.time() - stall.since)),
        target=stall.target,
        advice=described.remedy if is_private else "",
    )


def _job(job: TrackedJob, cause: str, what: str) -> Need:
    age_s = max(0, int(time.time() - (job.ended or job.started)))
    text = f'job {job.id} "{describe(job).name}" {what}'
    return Need(kind=NeedKind.JOB, cause=cause, text=text, age_s=age_s, target=str(job.id))


def _stuck_job(job: TrackedJob, *, can_cancel: bool) -> Need:
    need = _job(job, JobCause.STUCK, f"cannot start: {describe(job).stuck}")
    if not can_cancel:
        need["dismiss_by"] = [need.target]
    return need


def _limited(needs: Sequence[Need], most: int, noun: str) -> list[Need]:
    """Keep the first needs of a list that begins with the newest, and count the others in one entry."""
    if len(needs) <= most + 1:
        return list(needs)
    count = len(needs) - most
    rest = Need(kind=needs[0].kind, text=counted(count, noun), age_s=needs[-1].age_s, count=count)
    rest["dismiss_by"] = [word for need in needs[most:] for word in need.dismiss_by][:MAX_DISMISSED]
    return [*needs[:most], rest]
