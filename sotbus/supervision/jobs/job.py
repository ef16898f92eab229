"""A tracked job, and how it is described in ``sotbus jobs``.

Names and a scheduler's texts are untrusted, so each is escaped and bounded here.
"""

from __future__ import annotations

import signal
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from sotbus.bus.jobs import source
from sotbus.bus.jobs.source import JobKind
from sotbus.wire import results
from sotbus.wire.message import shown, stamp

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.machine.processes import ProcessId
    from sotbus.protocols import JobStatus, Submitter


MAX_NAME = 80
"""Maximum length of a job's name or state, after escaping."""

MAX_SOURCE = 200
"""Maximum length of a job's source or its reason to be stuck, after escaping."""

MAX_TEXT = 1000
"""Maximum length of a job's detail or the path of its log, after escaping."""


@dataclass(frozen=True)
class JobSearch:
    """The state of the search for the batch jobs that an ended command submitted.

    :param unasked: the kinds of the schedulers that have yet to answer.
    :param claimed: the IDs of the jobs that its output reports as submitted, and that no scheduler has confirmed.
    :param is_in_doubt: whether its output shows a submission that got no answer, whose job may still appear.
    :param is_suspected: whether it seems to submit over ssh, and no job has been found yet.
    :param is_ssh: whether the command is ssh itself, so that what it leaves behind is out of sight.
    """

    submitter: Submitter
    unasked: tuple[str, ...]
    claimed: tuple[str, ...]
    is_in_doubt: bool = False
    is_suspected: bool = False
    is_ssh: bool = False

    @property
    def has_grounds(self) -> bool:
        """Whether anything suggests a job that has not been found. Any command on a login node is searched for."""
        return bool(self.claimed) or self.is_suspected

    def answered(self, kind: str, found: Iterable[JobStatus]) -> JobSearch:
        """Return the search that is left after a scheduler has found these jobs."""
        found_ids = {status.id for status in found}
        sought_ids = self.claimed or self.submitter.ids
        unasked = [other for other in self.unasked if other != kind]
        if found_ids.issuperset(sought_ids):  # a cluster could only find the same IDs
            unasked = [other for other in unasked if not source.cluster_of(other)]
        return replace(
            self,
            unasked=tuple(unasked),
            claimed=tuple(job_id for job_id in self.claimed if job_id not in found_ids),
            is_suspected=self.is_suspected and not found_ids,
        )


@dataclass(frozen=True)
class TrackedJob:
    """A job that the node tracks, or has tracked.

    :param kind: ``run`` for a supervised command, ``pid`` for a tracked process, or the kind of a scheduler.
    :param owner: the caller that started the job, as a session ID or an address; ``""`` if it was in no session.
    :param owner_name: the name under which the owner sent mail at that time.
    :param recipient: who gets the notice (see :class:`~sotbus.supervision.notices.Notice`); ``""`` for nobody.
    :param process: the supervisor, or the tracked process; None for a scheduler's job.
    :param started: when tracking began, in seconds since the epoch. ``ended`` is 0 until the job has ended.
    :param notice: the number of the job's notice, or 0.
    :param hears_more: whether the recipient gets any notice besides that of the end. A program expects exactly one.
    :param due: when the job counts as late, in seconds since the epoch, or 0. That was set ``expect_s`` earlier.
    :param parent: the ID of the command that submitted the job, or 0. Such a job has no notice of its own.
    :param search: set for an ended command until the jobs that it submitted have been summed up.
    """

    id: int
    kind: JobKind | str
    name: str
    owner: str
    owner_name: str
    recipient: str
    process: ProcessId | None
    status: JobStatus
    started: float
    ended: float = 0.0
    notice: int = 0
    hears_more: bool = False
    due: float = 0.0
    expect_s: int = 0
    parent: int = 0
    search: JobSearch | None = None

    @property
    def runs_here(self) -> bool:
        """Whether the job is an unfinished command or process of this machine."""
        return not self.ended and self.kind in (JobKind.RUN, JobKind.PID)


def describe(job: TrackedJob) -> results.Job:
    """Build a job's entry for ``sotbus jobs``, without the state of its notice."""
    status = job.status
    name = job.name or status.name
    if not name and not job.process:
        name = "batch job"
    described = results.Job(
        id=job.id,
        name=one_line(name, MAX_NAME),
        source=_describe_source(job),
        state=one_line(status.state, MAX_NAME),
        outcome=status.outcome.value if status.outcome else "",
        exit_status=status.exit_status,
        signal=status.signal,
        started=stamp(job.started),
        ended=stamp(job.ended) if job.ended else "",
        duration_s=None if status.duration_s is None else round(status.duration_s, 3),
        log=one_line(status.log, MAX_TEXT),
        detail=one_line(status.detail, MAX_TEXT),
        result=_result(job),
        owner=job.owner_name,
        to="" if job.recipient == job.owner else job.recipient,
    )
    if status.stuck and not status.outcome:
        described["stuck"] = one_line(status.stuck, MAX_SOURCE)
    if job.due:
        described["due"] = stamp(job.due)
    if job.parent:
        described["parent"] = job.parent
    if job.search:
        described["summary_follows"] = True
    return described


def _describe_source(job: TrackedJob) -> str:
    """Return ``run`` for a supervised command, and otherwise the job's kind with its ID, such as ``pid:1234``."""
    if job.kind == JobKind.RUN:
        return JobKind.RUN
    return one_line(source.join(job.kind, job.status.id), MAX_SOURCE)


def _result(job: TrackedJob) -> str:
    """Describe how a job ended, such as ``exit status 3`` or ``TIMEOUT, signal 15 (SIGTERM)``; ``""`` until then."""
    status = job.status
    if not status.outcome:
        return ""
    parts = []
    if status.state:
        parts.append(one_line(status.state, MAX_NAME))
    if status.exit_status is not None:
        parts.append(f"exit status {status.exit_status}")
    if status.signal is not None:
        names = {member.value: f" ({member.name})" for member in signal.Signals}
        parts.append(f"signal {status.signal}{names.get(status.signal, '')}")
    return ", ".join(parts)


def one_line(text: str, most: int) -> str:
    """Escape a text so that it is one printable line, and cut it to ``most`` characters."""
    escaped = shown(text[: most + 1])
    return escaped if len(escaped) <= most else f"{escaped[: most - 3]}..."
