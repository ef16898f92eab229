"""The status of an array, summed up from the states of its tasks. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from sotbus.api import JobOutcome, JobStatus
from sotbus_slurm.detail import format_reason, join_notes
from sotbus_slurm.ids import format_tasks
from sotbus_slurm.records import OUTCOMES, SlurmRecord
from sotbus_slurm.tracking import SlurmJob

MAX_LIST = 100
"""The maximum length of one state's list of tasks in a summary, in characters."""

LOST = "unknown"
"""The state, in a summary, of tasks that Slurm dropped before their end was seen."""

WORST_FIRST = (JobOutcome.FAILED, JobOutcome.CANCELLED, JobOutcome.UNKNOWN, JobOutcome.SUCCEEDED)


class TaskGroup(NamedTuple):
    """The tasks of an array that are in one state, which is Slurm's or ``LOST``."""

    state: str
    tasks: list[int]

    @property
    def outcome(self) -> JobOutcome:
        """The outcome of these tasks, which is unknown if they are lost or have not ended."""
        return OUTCOMES.get(self.state, JobOutcome.UNKNOWN)


def describe_active_array(job: SlurmJob, obstacle: str) -> JobStatus:
    """Return the status of an array that has unfinished tasks.

    :param obstacle: the reason that none of them will start unless somebody acts, or ``""``.
    """
    record = _choose_most_advanced(job.active_records)
    notes = _summarise_tasks(job, _group_tasks(job))
    reason = obstacle or record.reason
    if reason:
        notes.append(format_reason(reason))
    return replace(job.last_status, state=record.state, outcome=None, name=_find_name(job), detail=join_notes(notes))


def describe_ended_array(job: SlurmJob) -> JobStatus:
    """Return the final status of an array, which has the state and the outcome of its worst tasks."""
    groups = _group_tasks(job)
    notes = _summarise_tasks(job, groups)
    if any(group.state == LOST for group in groups):
        notes.append("the unknown tasks were purged before their end was seen, or cancelled before they started")
    if job.history.is_partial:
        notes.append("Slurm may have purged other tasks before tracking began")

    worst = groups[0]
    status = replace(
        job.last_status,
        state=worst.state,
        outcome=worst.outcome,
        name=_find_name(job),
        detail=join_notes(notes),
        duration_s=job.history.duration_s,
    )
    may_hide_a_failure = worst.state == "COMPLETED" and job.history.is_partial
    if worst.state == LOST or may_hide_a_failure:
        return replace(status, state="", outcome=JobOutcome.UNKNOWN)
    return status


def _find_name(job: SlurmJob) -> str:
    """Return an array's name, which is that of its last status once Slurm has no record of it."""
    if job.records:
        return job.records[0].name
    return job.last_status.name


def _choose_most_advanced(active: Sequence[SlurmRecord]) -> SlurmRecord:
    """Return a running record if there is one, or else one that is past pending, or else the first."""
    for record in active:
        if record.state == "RUNNING":
            return record
    for record in active:
        if record.state != "PENDING":
            return record
    return active[0]


def _group_tasks(job: SlurmJob) -> list[TaskGroup]:
    """Group an array's tasks by state. The worst outcome comes first, and among equal outcomes the largest group."""
    active_tasks: set[int] = set()
    for record in job.active_records:
        active_tasks |= record.tasks

    tasks_by_state = defaultdict(list)
    for task, state in job.history.tasks.items():
        is_lost = state not in OUTCOMES and task not in active_tasks
        if is_lost:
            tasks_by_state[LOST].append(task)
        else:
            tasks_by_state[state].append(task)

    groups = [TaskGroup(state, tasks) for state, tasks in tasks_by_state.items()]
    return sorted(groups, key=lambda group: (WORST_FIRST.index(group.outcome), -len(group.tasks), group.state))


def _summarise_tasks(job: SlurmJob, groups: Sequence[TaskGroup]) -> list[str]:
    """Return the notes that begin an array's detail, such as ``3 tasks: 1 FAILED (2), 2 COMPLETED``."""
    total = len(job.history.tasks)
    noun = "task" if total == 1 else "tasks"
    counts = ", ".join(_format_group(group) for group in groups)
    notes = [f"{total} {noun}: {counts}"]
    if job.id.tasks:
        notes.append("any other tasks of the array are not followed")
    return notes


def _format_group(group: TaskGroup) -> str:
    """Count the tasks that are in one state, and list them if they have ended without success."""
    count = f"{len(group.tasks)} {group.state}"
    has_ended = group.state in OUTCOMES or group.state == LOST
    if not has_ended or group.outcome is JobOutcome.SUCCEEDED:
        return count

    listed = format_tasks(group.tasks)
    if len(listed) <= MAX_LIST:
        return f"{count} ({listed})"
    whole_ranges, _, _ = listed[:MAX_LIST].rpartition(",")
    return f"{count} ({whole_ranges},...)"
