"""A tracked job, and how it is described in ``sotbus jobs``.

Names and a scheduler's texts are untrusted, so each is escaped and bounded here.
"""

from __future__ import annotations

import signal
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from sotbus.jobs import source
from sotbus.wire import results
from sotbus.wire.message import shown, stamp

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.machine.processes import ProcessId
    from sotbus.plugin.protocols import JobStatus, Submitter

RUN, PID = "run", "pid"
"""The kinds of job that need no scheduler: a command under a supervisor, and a process that was already running."""

MAX_NAME, MAX_SOURCE, MAX_TEXT = 80, 200, 1000
"""Maximum length of a job's name or state, its source or reason to be stuck, and its detail or log, after escaping."""


@dataclass(frozen=True)
class Search:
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

    def answered(self, kind: str, found: Iterable[JobStatus]) -> Search:
        """Return the search that is left after a scheduler has found these jobs."""
        ids = {status.id for status in found}
        claimed = tuple(each for each in self.claimed if each not in ids)
        is_settled = ids.issuperset(self.claimed or self.submitter.ids)  # a cluster could only find the same IDs
        unasked = (other for other in self.unasked if other != kind and not (is_settled and source.cluster_of(other)))
        return replace(self, unasked=tuple(unasked), claimed=claimed, is_suspected=self.is_suspected and not ids)


@dataclass(frozen=True)
class TrackedJob:
    """A job that the node tracks, or has tracked.

    :param kind: ``run`` for a supervised command, ``pid`` for a tracked process, or the kind of a scheduler.
    :param owner: the caller that started the job, as a session ID or an address; ``""`` if it was in no session.
    :param owner_name: the name under which the owner sent mail at that time.
    :param recipient: who gets the notice (see :class:`~sotbus.node.notices.Notice`); ``""`` for nobody.
    :param process: the supervisor, or the tracked process; None for a scheduler's job.
    :param started: when tracking began, in seconds since the epoch. ``ended`` is 0 until the job has ended.
    :param notice: the number of the job's notice, or 0.
    :param hears_more: whether the recipient gets any notice besides that of the end. A program expects exactly one.
    :param due: when the job counts as late, in seconds since the epoch, or 0. That was set ``expect_s`` earlier.
    :param parent: the ID of the command that submitted the job, or 0. Such a job has no notice of its own.
    :param search: set for an ended command until the jobs that it submitted have been summed up.
    """

    id: int
    kind: str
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
    search: Search | None = None

    @property
    def runs_here(self) -> bool:
        """Whether the job is an unfinished command or process of this machine."""
        return not self.ended and self.kind in (RUN, PID)


def describe(job: TrackedJob) -> results.Job:
    """Build a job's entry for ``sotbus jobs``, without the state of its notice."""
    status = job.status
    stuck = "" if status.outcome else one_line(status.stuck, MAX_SOURCE)
    described = results.Job(
        id=job.id,
        name=one_line(job.name or status.name or ("" if job.process else "batch job"), MAX_NAME),
        source=RUN if job.kind == RUN else one_line(source.join(job.kind, status.id), MAX_SOURCE),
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
    more = {
        "stuck": stuck,
        "due": job.due and stamp(job.due),
        "parent": job.parent,
        "summary_follows": bool(job.search),
    }
    described.update({name: value for name, value in more.items() if value})
    return described


def _result(job: TrackedJob) -> str:
    """Describe how a job ended, such as ``exit status 3`` or ``TIMEOUT, signal 15 (SIGTERM)``; ``""`` until then."""
    status = job.status
    parts = [one_line(status.state, MAX_NAME)] if status.state else []
    if status.exit_status is not None:
        parts.append(f"exit status {status.exit_status}")
    if status.signal is not None:
        names = {member.value: f" ({member.name})" for member in signal.Signals}
        parts.append(f"signal {status.signal}{names.get(status.signal, '')}")
    return ", ".join(parts) if status.outcome else ""


def one_line(text: str, most: int) -> str:
    """Escape a text so that it is one printable line, and cut it to ``most`` characters."""
    escaped = shown(text[: most + 1])
    return escaped if len(escaped) <= most else f"{escaped[: most - 3]}..."
