"""The facts about a tracked job that must outlive Slurm's records. They travel in ``JobStatus.memo``."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from sotbus.api import JobOutcome, JobStatus
from sotbus_slurm import migrations
from sotbus_slurm.ids import format_tasks, parse_tasks
from sotbus_slurm.records import OUTCOMES, SlurmRecord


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
        is_too_early = record.submitted < int(self.began - self.slack_s)
        if record.uid != self.uid or is_too_early:
            return False
        is_in_period = record.submitted <= self.ended + self.slack_s
        return is_in_period or record.restarts > 0


@dataclass
class JobHistory:
    """A job's identity, which tells it from a later job with the same ID, and the states of an array's tasks.

    :param uid: the owner, or None if the job has not been seen yet.
    :param first_submitted, last_submitted: the range of its records' submit times when it was first seen. Before
        that, the period in which this user has submitted it, by this machine's clock, or 0 if that is unknown.
    :param tasks: the last state seen of each task of an array.
    :param started, ended: the earliest start and the latest end of those tasks.
    :param is_partial: whether tasks may have been purged before the array was first seen.
    :param waiting_since: when the controller was first found to lack a result that accounting may still supply.
    :param obstacle: why the job would not go on unless somebody acts, as the last query found, or ``""``.
    :param error_file: the error file that the last status named, or ``""``. Accounting lacks the path.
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
    obstacle: str = ""
    error_file: str = ""

    @classmethod
    def load(cls, status: JobStatus) -> JobHistory:
        """Read a status's memo, which is empty for a job that has no history."""
        saved = json.loads(status.memo or "{}")
        if "error_file" not in saved:
            saved |= migrations.read_detail(status.detail)
        ranges_by_state = saved.pop("tasks", {})
        history = cls(**saved)
        for state, ranges in ranges_by_state.items():
            for task in parse_tasks(ranges):
                history.tasks[task] = state
        return history

    def dump(self) -> str:
        """Return the history as a ``JobStatus.memo``. To keep it short, it lists each state's tasks as ranges."""
        tasks_by_state = defaultdict(list)
        for task, state in sorted(self.tasks.items()):
            tasks_by_state[state].append(task)
        ranges_by_state = {state: format_tasks(tasks) for state, tasks in tasks_by_state.items()}
        return json.dumps(vars(self) | {"tasks": ranges_by_state})

    @property
    def is_identified(self) -> bool:
        """Whether the controller or accounting has shown the job, now or earlier."""
        return self.uid is not None

    @property
    def finished_tasks(self) -> dict[int, str]:
        """A copy of the states of those tasks that have been seen to end."""
        return {task: state for task, state in self.tasks.items() if state in OUTCOMES}

    @property
    def failed_tasks(self) -> list[int]:
        """The tasks that have been seen to fail. A cancelled task has not failed."""
        return [task for task, state in self.tasks.items() if OUTCOMES.get(state) is JobOutcome.FAILED]

    @property
    def has_unfinished_tasks(self) -> bool:
        """Whether the end of any task has not been seen."""
        return any(state not in OUTCOMES for state in self.tasks.values())

    @property
    def duration_s(self) -> int | None:
        """The time from the first task's start to the last task's end, or None if either is unknown."""
        if not self.started or not self.ended:
            return None
        return self.ended - self.started

    def identify(self, records: Sequence[SlurmRecord]) -> None:
        """Take these records as the job's own from now on."""
        self.uid = records[0].uid
        self.folder = records[0].folder
        self.first_submitted = min(record.submitted for record in records)
        self.last_submitted = max(record.submitted for record in records)

    def owns(self, record: SlurmRecord) -> bool:
        """Return whether a record of ``squeue`` is of this job. A requeue gives a job a new submit time."""
        if not self.is_identified:
            return True
        if record.uid != self.uid:
            return False
        is_requeued = record.restarts > 0 and record.folder == self.folder
        return record.submitted <= self.last_submitted or is_requeued

    def note_tasks(self, records: Iterable[SlurmRecord]) -> None:
        """Save the state of each task in these records, and the period in which they ran."""
        for record in records:
            for task in record.tasks:
                self.tasks[task] = record.state
            self._extend_period(record)

    def _extend_period(self, record: SlurmRecord) -> None:
        """Widen the period from ``started`` to ``ended`` to include a record's run. Ignore times that are estimates."""
        is_placed = bool(record.nodes) and record.state != "PENDING"
        if not is_placed or not record.started:
            return
        if not self.started or record.started < self.started:
            self.started = record.started

        if record.outcome is None or not record.ended:
            return
        if not self.ended or record.ended > self.ended:
            self.ended = record.ended
