"""The facts about a tracked job that must outlive Slurm's records. They travel in ``JobStatus.memo``."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from sotbus_slurm.ids import format_tasks, parse_tasks
from sotbus_slurm.records import SlurmRecord

REQUEUE_GAP_S = 3600
"""The longest time from the end of a run to its requeue. Job IDs take far longer to come round again."""


class Submission(NamedTuple):
    """The owner of a job that has not been seen yet, and the period in which it was submitted, by the cluster's clock.

    :param slack_s: how far that clock may be from its estimate.
    """

    uid: int
    began: float
    ended: float
    slack_s: float

    def includes(self, record: SlurmRecord) -> bool:
        """Return whether a record may be of this submission. A requeue gives a job a new submit time."""
        return (
            record.uid == self.uid
            and record.submitted >= int(self.began - self.slack_s)
            and (record.submitted <= self.ended + self.slack_s or record.restarts > 0)
        )


@dataclass
class JobHistory:
    """A job's identity, which tells it from a later job with the same ID, and the states of an array's tasks.

    Earlier releases read this memo to cancel a job, and refuse a field that they do not know. So add none.

    :param uid: the owner, or None if the job has not been seen yet.
    :param first_submitted, last_submitted: the range of its records' submit times when it was first seen. Before
        that, the period in which this user has submitted it, by this machine's clock, or 0 if that is unknown.
    :param tasks: the last state seen of each task of an array.
    :param started, ended: the earliest start and the latest end of those tasks.
    :param is_partial: whether tasks may have been purged before the array was first seen.
    :param waiting_since: when the controller was first found to lack a result that accounting may still supply.
    """

    uid: int | None = None
    folder: str = ""
    first_submitted: int = 0
    last_submitted: int = 0
    tasks: dict[int, str] = field(default_factory=dict)
    started: int | None = None
    ended: int | None = None
    is_partial: bool = False
    waiting_since: int | None = None

    @classmethod
    def load(cls, memo: str) -> JobHistory:
        saved = json.loads(memo or "{}")
        tasks = {task: state for state, text in saved.pop("tasks", {}).items() for task in parse_tasks(text)}
        return cls(**saved, tasks=tasks)

    def dump(self) -> str:
        return json.dumps(vars(self) | {"tasks": {state: format_tasks(own) for state, own in self.by_state().items()}})

    def by_state(self) -> dict[str, list[int]]:
        groups = defaultdict(list)
        for task in sorted(self.tasks):
            groups[self.tasks[task]].append(task)
        return groups

    def identify(self, records: Sequence[SlurmRecord]) -> None:
        """Take these records as the job's own from now on."""
        self.uid, self.folder = records[0].uid, records[0].folder
        self.first_submitted = min(record.submitted for record in records)
        self.last_submitted = max(record.submitted for record in records)

    def owns(self, record: SlurmRecord) -> bool:
        """Return whether a record of ``squeue`` is of this job. A requeue gives a job a new submit time."""
        if self.uid is None:
            return True
        is_requeued = record.restarts > 0 and record.folder == self.folder
        return record.uid == self.uid and (record.submitted <= self.last_submitted or is_requeued)

    def last_runs(self, records: Sequence[SlurmRecord], submission: Submission | None) -> list[SlurmRecord]:
        """Select this job's records from those of ``sacct``: the last run of each task or component, oldest first.

        If the job has not been seen yet, it is taken to be the latest that had the ID and fits the submission.
        """
        jobs = (job for job in reversed(_split_by_job(records)) if self._matches(job, submission))
        runs: dict[object, SlurmRecord] = {}
        for record in next(jobs, []):
            key = (record.tasks, record.component)
            earlier = runs.pop(key, None)
            restarts = earlier.restarts + (earlier.state != "RESIZING") if earlier else 0
            runs[key] = replace(record, restarts=restarts)
        return list(runs.values())

    def _matches(self, job: Sequence[SlurmRecord], submission: Submission | None) -> bool:
        if self.uid is None:
            return submission is None or any(map(submission.includes, job))
        return any(
            record.uid == self.uid and self.first_submitted <= record.submitted <= self.last_submitted for record in job
        )

    def note_tasks(self, records: Iterable[SlurmRecord]) -> None:
        for record in records:
            self.tasks.update(dict.fromkeys(record.tasks, record.state))
            if record.nodes and record.started and record.state != "PENDING":
                self.started = min(record.started, self.started or record.started)
                if record.outcome and record.ended:
                    self.ended = max(record.ended, self.ended or 0)


def _split_by_job(records: Iterable[SlurmRecord]) -> list[list[SlurmRecord]]:
    """Split the records of ``sacct`` for one ID into the jobs that had it, oldest first."""
    jobs: list[list[SlurmRecord]] = []
    last_active = 0
    for record in sorted(records, key=lambda record: (record.submitted, record.started or 0)):
        if not jobs or record.uid != jobs[-1][0].uid or record.submitted > last_active + REQUEUE_GAP_S:
            jobs.append([])
        jobs[-1].append(record)
        last_active = max(last_active, record.submitted, record.ended or 0)
    return jobs
