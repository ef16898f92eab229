"""The new status of a tracked job, once Slurm's records have been added to it. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from sotbus.api import JobOutcome, JobStatus
from sotbus_slurm.array_status import describe_active_array, describe_ended_array
from sotbus_slurm.detail import append_error_file, format_reason, join_notes
from sotbus_slurm.history import JobHistory
from sotbus_slurm.job_logs import choose_log_files
from sotbus_slurm.log_path import depends_on_release
from sotbus_slurm.obstacles import BUDGET, NEVER_SATISFIED
from sotbus_slurm.records import SlurmRecord
from sotbus_slurm.tracking import FRESH_S, JUST_NOW_S, SlurmJob

MAX_SIGNAL = 31
"""Slurm reports its own errors as higher signals: 53 if it cannot open the output file, 125 for out of memory."""

SACCT_STATUS_OFFSET = 128
"""``sacct`` subtracts this from an exit status that is at least as high, so it shows 137 as 9."""

SACCT_EXACT_SINCE = (25, 11)
"""The first release whose ``sacct`` shows every exit status unchanged."""

SIGNALLED_STATES = ("FAILED", "CANCELLED", "TIMEOUT", "PREEMPTED")
"""The states in which the exit code is that of the job's command. In the others, Slurm makes one up."""

OBVIOUS_REASONS = ("", "TimeLimit", "OutOfMemory")
"""The reasons that add nothing to a job's state."""


class ClusterFacts(NamedTuple):
    """The facts about a cluster on which the statuses of its jobs depend.

    :param obstacles: the reason for each record that will not start unless somebody acts, by its ``raw_id``.
    :param release: Slurm's release, if a job :func:`needs_release` and Slurm has told it.
    :param log_prefix: the text before the path of a log, which names its host.
    """

    obstacles: Mapping[int, str]
    release: tuple[int, int] | None
    log_prefix: str


class CommandResult(NamedTuple):
    """The exit status of a job's command, or the signal that ended it. Both are None if Slurm does not know."""

    exit_status: int | None = None
    signal: int | None = None


def needs_release(job: SlurmJob) -> bool:
    """Return whether a job's log paths or its exit status depend on Slurm's release."""
    return any(depends_on_release(record) or _may_have_reduced_exit_status(record) for record in job.records)


def build_status(job: SlurmJob, cluster: ClusterFacts) -> JobStatus:
    """Return a job's new status, with its log files and the memo for the next query."""
    obstacle = _find_obstacle(job, cluster.obstacles)
    status = _describe_progress(job, obstacle, cluster.release)
    files = choose_log_files(job, cluster.release, cluster.log_prefix)

    detail = status.detail
    if BUDGET.fullmatch(obstacle):
        detail = join_notes([detail, "too little of that budget is left, but it may be renewed"])
    detail = append_error_file(detail, files.errors)

    stuck = obstacle if _is_lasting(obstacle, job.history) else ""
    memo = job.dump_memo(obstacle=obstacle, error_file=files.errors)
    return replace(status, log=files.output, detail=detail, stuck=stuck, memo=memo)


def build_unanswered_status(last_status: JobStatus, why: str) -> JobStatus:
    """Return the status of a job whose cluster gave no answer, while other clusters did. It keeps its error file."""
    history = JobHistory.load(last_status)
    detail = append_error_file(f"its cluster did not answer: {why}", history.error_file)
    return replace(last_status, detail=detail, memo=history.dump())


def _find_obstacle(job: SlurmJob, obstacles: Mapping[int, str]) -> str:
    """Return the reason that a job will not go on unless somebody acts, or ``""``.

    An array goes on if any task can start, whereas the components of a heterogeneous job only start together.

    :param obstacles: the reason for each blocked record of the queue, by its ``raw_id``.
    """
    blocked = [record for record in job.active_records if record.raw_id in obstacles]
    if not blocked:
        return ""
    has_free_records = len(blocked) < len(job.active_records)
    if job.is_array and has_free_records:
        return ""
    return obstacles[blocked[0].raw_id]


def _is_lasting(obstacle: str, history: JobHistory) -> bool:
    """Return whether an obstacle is permanent, or the previous query saw it too.

    One query is not enough, since a hold may be brief, and a new job's reason may be provisional.
    """
    return NEVER_SATISFIED in obstacle or obstacle == history.obstacle


def _describe_progress(job: SlurmJob, obstacle: str, release: tuple[int, int] | None) -> JobStatus:
    """Return a status with the state, the outcome and the detail of any kind of job.

    :param obstacle: the reason that the job will not go on unless somebody acts, or ``""``.
    :param release: Slurm's release, if it is known.
    """
    if job.is_waiting_for_accounting:
        detail = f"waiting for Slurm's accounting: {job.accounting_problem}"
        return replace(job.last_status, outcome=None, detail=detail)
    if job.is_array and job.active_records:
        return describe_active_array(job, obstacle)
    if job.is_array:
        return describe_ended_array(job)
    is_lost = not job.records or bool(job.accounting_problem)
    if is_lost:
        return replace(job.last_status, state="", outcome=JobOutcome.UNKNOWN, detail=_explain_loss(job))
    return _describe_single_job(job, obstacle, release)


def _describe_single_job(job: SlurmJob, obstacle: str, release: tuple[int, int] | None) -> JobStatus:
    """Return the status of a plain job, a single task or a heterogeneous job, of which Slurm has records.

    :param obstacle: the reason that the job will not go on unless somebody acts, or ``""``.
    :param release: Slurm's release, if it is known.
    """
    record = job.deciding_record
    status = JobStatus(
        id=job.last_status.id,
        state=record.state,
        outcome=record.outcome,
        name=job.script_record.name,
        detail=_explain_single_job(job, obstacle, release),
    )
    if record.outcome is None:
        return status
    result = _read_command_result(record)
    return replace(status, exit_status=result.exit_status, signal=result.signal, duration_s=record.duration_s)


def _explain_single_job(job: SlurmJob, obstacle: str, release: tuple[int, int] | None) -> str:
    """Return the detail of a job that is not an array: the facts that its state and its exit status do not give.

    :param obstacle: the reason that the job will not go on unless somebody acts, or ``""``.
    :param release: Slurm's release, if it is known.
    """
    record = job.deciding_record
    notes = []
    if job.has_never_started:
        notes.append("it never started")
    if record.component != job.script_record.component:
        notes.append(f"component {record.component}")
    if record.restarts == 1:
        notes.append("requeued once")
    elif record.restarts > 1:
        notes.append(f"requeued {record.restarts} times")

    exit_status = _read_command_result(record).exit_status
    has_exact_sacct = release is not None and release >= SACCT_EXACT_SINCE
    if exit_status and _may_have_reduced_exit_status(record) and not has_exact_sacct:
        notes.append(f"the exit status may be {exit_status + SACCT_STATUS_OFFSET}, which sacct shows as {exit_status}")

    reason = obstacle or record.reason
    if _needs_reason(record) and reason not in OBVIOUS_REASONS:
        notes.append(format_reason(reason))
    return join_notes(notes)


def _needs_reason(record: SlurmRecord) -> bool:
    """Return whether only Slurm's reason explains a record: it is unfinished, or failed without a command's result."""
    if record.outcome is None:
        return True
    result = _read_command_result(record)
    has_result = bool(result.exit_status or result.signal)
    return record.outcome is JobOutcome.FAILED and not has_result


def _read_command_result(record: SlurmRecord) -> CommandResult:
    """Return how a job's command ended, ignoring the exit codes that Slurm makes up. Only a success has status 0."""
    if record.outcome is JobOutcome.SUCCEEDED:
        return CommandResult(exit_status=record.exit_status)
    if record.state not in SIGNALLED_STATES or not record.nodes:
        return CommandResult()

    # A real signal can give this reason too, so the reason alone proves nothing.
    is_launch_failure = record.reason == "JobLaunchFailure" and record.signal == 1
    is_slurm_error = record.signal > MAX_SIGNAL
    if is_launch_failure or is_slurm_error:
        return CommandResult()
    return CommandResult(exit_status=record.exit_status or None, signal=record.signal or None)


def _may_have_reduced_exit_status(record: SlurmRecord) -> bool:
    """Return whether an older ``sacct`` may have subtracted ``SACCT_STATUS_OFFSET`` from a record's exit status."""
    return record.is_accounted and 0 < record.exit_status < SACCT_STATUS_OFFSET


def _explain_loss(job: SlurmJob) -> str:
    """Tell the user why neither the controller nor accounting has a job's result."""
    if job.was_submitted_within(FRESH_S):
        return _explain_missing_new_job(job)
    may_have_existed = job.history.is_identified or job.submission is not None or bool(job.accounting_problem)
    if may_have_existed:
        return _explain_purged_job(job)
    return "Slurm has no such job: the ID is wrong, or the job was purged and has no accounting record"


def _explain_missing_new_job(job: SlurmJob) -> str:
    """Tell the user why the cluster may lack a job that was submitted at most ``FRESH_S`` seconds ago."""
    assert job.submission is not None
    text = f"this cluster has no new job {job.id} of yours; it probably went to another cluster"
    user_owns_namesake = job.namesake is not None and job.namesake.uid == job.submission.uid
    if user_owns_namesake:
        return f"{text}, unless the clocks differ: your job of that number here was submitted at another time"
    if job.was_submitted_within(JUST_NOW_S):
        return text
    return f"{text}, unless it has ended and been purged already"


def _explain_purged_job(job: SlurmJob) -> str:
    """Tell the user what the controller and accounting say about a job that is gone, and its last known state."""
    last_state = job.last_status.state
    was_pending_task = job.id.task is not None and last_state == "PENDING"
    if job.namesake is not None:
        controller = "another job has its ID now"
    elif was_pending_task:
        controller = "Slurm has purged the task, or it was cancelled before it started"
    else:
        controller = "Slurm has purged the job"

    if job.accounting_problem:
        accounting = f"accounting did not help: {job.accounting_problem}"
    else:
        accounting = "it has no accounting record"

    notes = [f"{controller}, and {accounting}"]
    if last_state:
        notes.append(f"last seen {last_state}")
    return join_notes(notes)
