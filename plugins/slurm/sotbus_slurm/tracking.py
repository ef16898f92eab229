"""The record of one job during one query: its last status, and what Slurm says about it now. No I/O.

A query loads a :class:`SlurmJob`, and adds the controller's queue to it. :mod:`sotbus_slurm.accounting` then fills
the gaps, and :mod:`sotbus_slurm.status` turns the record into the new status.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace

from sotbus.api import JobOutcome, JobStatus
from sotbus_slurm.history import JobHistory, Submission
from sotbus_slurm.ids import SlurmId
from sotbus_slurm.records import Listing, SlurmRecord

ACCOUNTING_WAIT_S = 900
"""How long to wait for a database that is down or behind, once the controller has no unfinished record of a job."""

FRESH_S = 120
"""The age up to which an array has certainly lost no task. By default Slurm purges a task 300 s after its end."""

JUST_NOW_S = 10
"""The age up to which a job is taken to be with the controller, even on a cluster that purges jobs early."""


@dataclass
class SlurmJob:
    """Everything that one query knows about one job.

    :param id: the ID under which Slurm lists the job.
    :param last_status: the result of the previous query.
    :param history: the facts that earlier queries have saved, which this one updates.
    :param submission: the submission that the job must fit, if it has not been seen yet.
    :param now: the cluster's time when the queue was read, in seconds since the epoch.
    :param queue_records: the job's records from the controller (``squeue``).
    :param accounting_records: the job's records from the database (``sacct``), if that was asked.
    :param namesake: a record of another job that has this ID, if the controller has none of this job.
    :param accounting_problem: why accounting has not supplied a result that it may still get, or ``""``.
    """

    id: SlurmId
    last_status: JobStatus
    history: JobHistory
    submission: Submission | None = None
    now: float = 0.0
    queue_records: list[SlurmRecord] = field(default_factory=list)
    accounting_records: list[SlurmRecord] = field(default_factory=list)
    namesake: SlurmRecord | None = None
    accounting_problem: str = ""

    @classmethod
    def unseen(cls, job_id: SlurmId, submission: Submission | None = None) -> SlurmJob:
        """Create the record of a job that no query has asked about yet."""
        return cls(id=job_id, last_status=JobStatus(str(job_id)), history=JobHistory(), submission=submission)

    @property
    def records(self) -> list[SlurmRecord]:
        """The job's records from the controller, or from accounting if the controller has none."""
        return self.queue_records or self.accounting_records

    @property
    def active_records(self) -> list[SlurmRecord]:
        """The controller's records of the parts of the job that have not ended."""
        return [record for record in self.queue_records if record.outcome is None]

    @property
    def script_record(self) -> SlurmRecord:
        """The record of the first component, which runs the batch script. The job must have records."""
        return min(self.records, key=lambda record: record.component or 0)

    @property
    def deciding_record(self) -> SlurmRecord:
        """The record whose state stands for the job: an active one, or else a failed one, or else the script's."""
        if self.active_records:
            return self.active_records[0]
        for record in (self.script_record, *self.records):
            if record.outcome is JobOutcome.FAILED:
                return record
        return self.script_record

    @property
    def is_array(self) -> bool:
        """Whether the job has been seen to be an array, or a list of its tasks. A single task is not."""
        return bool(self.history.tasks)

    @property
    def has_never_started(self) -> bool:
        """Whether the job is known to have ended without ever running. It is false for an array."""
        if self.is_array or self.accounting_problem or not self.records:
            return False
        record = self.deciding_record
        has_run = bool(record.nodes or record.restarts)
        return not has_run and record.outcome in (JobOutcome.FAILED, JobOutcome.CANCELLED)

    @property
    def waiting_since(self) -> int | None:
        """The cluster's time at which the job began to wait for accounting, or None if it has no reason to wait."""
        if not self.accounting_problem:
            return None
        return self.history.waiting_since or int(self.now)

    @property
    def is_waiting_for_accounting(self) -> bool:
        """Whether accounting may still supply the result, and has had less than ``ACCOUNTING_WAIT_S`` to do so."""
        if not self.waiting_since:
            return False
        return self.now - self.waiting_since < ACCOUNTING_WAIT_S

    def was_submitted_within(self, age_s: float) -> bool:
        """Return whether the job's submission is known, and began at most ``age_s`` seconds ago."""
        if self.submission is None:
            return False
        return self.now - self.submission.began <= age_s

    def add_queue(self, queue: Listing, now: float) -> None:
        """Take the job's records from the controller's queue, which was read at the cluster's time ``now``."""
        self.now = now
        self.id = queue.resolve(self.id) or self.id
        with_same_id = self.select_by_id(queue[self.id.job])
        self.queue_records = [record for record in with_same_id if self._owns(record)]
        if with_same_id and not self.queue_records:
            self.namesake = with_same_id[0]

        was_seen_before = self.history.is_identified
        self.remember(self.queue_records)
        if self.is_array and not was_seen_before:
            self.history.is_partial = self._may_have_lost_tasks()

    def select_by_id(self, records: Iterable[SlurmRecord]) -> list[SlurmRecord]:
        """Return the records that the job's ID means. If the ID lists tasks, remove other tasks from each record."""
        meant = [record for record in records if record.belongs_to(self.id)]
        if not self.id.tasks:
            return meant
        return [replace(record, tasks=record.tasks & self.id.tasks) for record in meant]

    def remember(self, records: Sequence[SlurmRecord]) -> None:
        """Save in the history what must outlive these records: the job's identity, and the states of its tasks."""
        if records and not self.history.is_identified:
            self.history.identify(records)
        is_single_task = self.id.task is not None
        if not is_single_task:
            self.history.note_tasks(records)

    def dump_memo(self, *, obstacle: str, error_file: str) -> str:
        """Return the ``JobStatus.memo`` from which the next query loads the job's history."""
        return replace(self.history, waiting_since=self.waiting_since, obstacle=obstacle, error_file=error_file).dump()

    def _owns(self, record: SlurmRecord) -> bool:
        """Return whether a record of the queue is of this job, and not of another that has the same ID."""
        if self.submission is not None:
            return self.submission.includes(record)
        return self.history.owns(record)

    def _may_have_lost_tasks(self) -> bool:
        """Return whether Slurm may already have purged tasks of an array that is seen for the first time."""
        seen_tasks = self.history.tasks
        is_fresh = self.now - self.history.first_submitted <= FRESH_S
        if self.id.tasks:
            lacks_listed_tasks = len(seen_tasks) < len(self.id.tasks)
            return lacks_listed_tasks and not is_fresh

        # The array's own job ID stays with the task that starts last.
        has_last_task = any(record.raw_id == record.job for record in self.queue_records)
        if not has_last_task:
            return True

        # A requeue resets a task's submit time, so an old array could look fresh.
        is_all_requeued = all(record.restarts for record in self.queue_records)
        if is_fresh and not is_all_requeued:
            return False

        counts_from_zero_without_gap = len(seen_tasks) == max(seen_tasks) + 1
        return not counts_from_zero_without_gap
