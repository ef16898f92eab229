"""The results that the controller no longer has, taken from Slurm's accounting database (``sacct``). No I/O.

The database has a record for each run of each job that ever had an ID, and it may be behind the controller.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from sotbus_slurm.records import Listing, SlurmRecord
from sotbus_slurm.tracking import FRESH_S, JUST_NOW_S, SlurmJob

REQUEUE_GAP_S = 3600
"""The longest time from the end of a run to its requeue. Job IDs take far longer to come round again."""


class JobPart(NamedTuple):
    """The tasks or the component that a run is of. Both are empty for a plain job."""

    tasks: frozenset[int]
    component: int | None


def needs_accounting(job: SlurmJob) -> bool:
    """Return whether a job is over for the controller, but a part of its result is missing."""
    if job.active_records:
        return False
    if job.is_array:
        return job.history.is_partial or job.history.has_unfinished_tasks
    if job.queue_records:
        return False
    # The controller cannot have purged a job that was submitted just now, so it never had the job.
    return not job.was_submitted_within(JUST_NOW_S)


def add_accounting(job: SlurmJob, database: Listing) -> None:
    """Complete a job with the records of ``sacct``. If its result may still come, set its ``accounting_problem``."""
    job.id = database.resolve(job.id) or job.id
    runs = _select_last_runs(job, database)
    if not runs:
        if _should_have_a_record(job):
            job.accounting_problem = "it has no record of the job"
        return

    job.accounting_records = runs
    _update_history(job, runs)
    if _lacks_result(job):
        job.accounting_problem = "it has no result yet"


def _should_have_a_record(job: SlurmJob) -> bool:
    """Return whether a job that the database lacks may yet appear there.

    After an outage, the database answers before the controller has sent it the backlog.
    """
    if job.history.is_identified:
        return True
    may_have_been_purged = not job.was_submitted_within(FRESH_S)
    return job.submission is not None and may_have_been_purged


def _update_history(job: SlurmJob, runs: Sequence[SlurmRecord]) -> None:
    """Save the database's runs in a job's history. Known results stay, since the database may be behind."""
    known_results = job.history.finished_tasks
    job.remember(runs)
    job.history.tasks.update(known_results)
    job.history.is_partial = False  # the database also has the tasks that the controller has purged


def _lacks_result(job: SlurmJob) -> bool:
    """Return whether a part of a job has no final state, even with the records from accounting."""
    if job.is_array:
        return job.history.has_unfinished_tasks
    return any(run.outcome is None for run in job.accounting_records)


def _select_last_runs(job: SlurmJob, database: Listing) -> list[SlurmRecord]:
    """Return the last run of each task or component that a job's ID means, oldest first."""
    runs_of_whole_job = _keep_last_runs(_find_own_runs(job, database))
    runs = job.select_by_id(runs_of_whole_job)
    cancelled = _infer_cancelled_tasks(job, runs_of_whole_job)
    if cancelled is not None:
        runs.append(cancelled)

    is_single_task = job.id.task is not None
    if is_single_task:
        return runs[-1:]  # the task may also be in an outdated record of several pending tasks
    return runs


def _find_own_runs(job: SlurmJob, database: Listing) -> list[SlurmRecord]:
    """Return all runs of a job, oldest first. Of the jobs that have had its number, take the latest that fits."""
    number = job.id.job
    with_same_number = [run for run in database[number] if run.job == number]
    for runs in reversed(_split_by_job(with_same_number)):
        if any(_may_be_own_run(job, run) for run in runs):
            return runs
    return []


def _may_be_own_run(job: SlurmJob, run: SlurmRecord) -> bool:
    """Return whether a run has the owner and the submit time of a job, as far as those are known."""
    history = job.history
    if history.is_identified:
        has_same_time = history.first_submitted <= run.submitted <= history.last_submitted
        return run.uid == history.uid and has_same_time
    if job.submission is not None:
        return job.submission.includes(run)
    return True


def _split_by_job(runs: Iterable[SlurmRecord]) -> list[list[SlurmRecord]]:
    """Split the runs that share one job number into a list for each job that had the number, oldest first."""
    jobs: list[list[SlurmRecord]] = []
    owner = None
    last_active = 0
    for run in sorted(runs, key=lambda run: (run.submitted, run.started or 0)):
        is_too_late_for_a_requeue = run.submitted > last_active + REQUEUE_GAP_S
        if run.uid != owner or is_too_late_for_a_requeue:
            jobs.append([])
        jobs[-1].append(run)
        owner = run.uid
        last_active = max(last_active, run.submitted, run.ended or 0)
    return jobs


def _keep_last_runs(runs: Iterable[SlurmRecord]) -> list[SlurmRecord]:
    """Reduce a job's runs, oldest first, to the last of each task or component. Count the others as its restarts."""
    last_runs: dict[JobPart, SlurmRecord] = {}
    for run in runs:
        part = JobPart(tasks=run.tasks, component=run.component)
        previous = last_runs.pop(part, None)  # so that the new run goes to the end of the order
        last_runs[part] = replace(run, restarts=_count_restarts_after(previous))
    return list(last_runs.values())


def _count_restarts_after(previous: SlurmRecord | None) -> int:
    """Return the number of restarts of the run that follows ``previous``, which is None for a first run."""
    if previous is None:
        return 0
    if previous.state == "RESIZING":  # a job that changes its size gets a new record, but keeps running
        return previous.restarts
    return previous.restarts + 1


def _infer_cancelled_tasks(job: SlurmJob, array_runs: Sequence[SlurmRecord]) -> SlurmRecord | None:
    """Make up a record for a job's pending tasks that are in none of its array's runs, or return None.

    If only some of the pending tasks are cancelled, Slurm removes them from the array and records nothing.
    """
    missing = _find_tasks_last_seen_pending(job)
    for run in array_runs:
        missing -= run.tasks
    if not missing:
        return None

    is_whole_array = job.id.task is None and not job.id.tasks
    has_unfinished_runs = any(run.outcome is None for run in array_runs)
    if is_whole_array and has_unfinished_runs:
        return None  # the database is behind the controller, so the tasks may yet appear

    for run in array_runs:
        is_main_record = bool(run.tasks) and run.raw_id == run.job
        if is_main_record:
            return replace(run, tasks=frozenset(missing), state="CANCELLED", nodes="", duration_s=0, restarts=0)
    return None


def _find_tasks_last_seen_pending(job: SlurmJob) -> set[int]:
    """Return those of a job's array tasks that were pending when they were last seen."""
    if job.id.task is None:
        return {task for task, state in job.history.tasks.items() if state == "PENDING"}
    if job.last_status.state == "PENDING":
        return {job.id.task}
    return set()
