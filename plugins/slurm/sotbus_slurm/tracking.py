"""The new status of one tracked job, worked out from its last status and Slurm's records. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

from sotbus.api import JobOutcome, JobStatus
from sotbus_slurm.history import JobHistory
from sotbus_slurm.ids import SlurmId, format_tasks
from sotbus_slurm.log_path import log_path
from sotbus_slurm.records import OUTCOMES, SlurmRecord

ACCOUNTING_WAIT_S = 900
"""How long to wait for a database that is down or behind, once the controller has no unfinished record of a job."""

FRESH_S = 120
"""The age up to which an array has certainly lost no task. By default Slurm purges a task 300 s after its end."""

MAX_LIST = 100
"""The maximum length of one state's list of tasks in a summary, in characters."""

MAX_SIGNAL = 31
"""Slurm reports its own errors as higher signals: 53 if it cannot open the output file, 125 for out of memory."""

SACCT_STATUS_OFFSET = 128
"""``sacct`` subtracts this from an exit status that is at least as high, so it shows 137 as 9."""

SIGNALLED_STATES = ("FAILED", "CANCELLED", "TIMEOUT", "PREEMPTED")
"""The states in which the exit code is that of the job's command. In the others, Slurm makes one up."""

OBVIOUS_REASONS = ("", "TimeLimit", "OutOfMemory")

LOST = "unknown"
"""The state, in a summary, of tasks that Slurm dropped before their end was seen."""

WORST_FIRST = (JobOutcome.FAILED, JobOutcome.CANCELLED, JobOutcome.UNKNOWN, JobOutcome.SUCCEEDED)


class SlurmJobUpdate:
    """One job during one query. If :attr:`needs_accounting`, add that before asking for the :meth:`status`.

    :param queue: the records of ``squeue`` for the job's number.
    :param now: the time, in seconds since the epoch.
    """

    def __init__(self, last: JobStatus, history: JobHistory, queue: Sequence[SlurmRecord], now: float) -> None:
        self.id = SlurmId.parse(last.id)
        self._last, self._history, self._now = last, history, now
        matching = [record for record in queue if record.belongs_to(self.id)]
        self._records = [record for record in matching if history.owns(record)]
        self._is_reused = bool(matching) and not self._records
        self._active = [record for record in self._records if record.outcome is None]
        self._awaited = ""
        is_new = history.uid is None
        self._note(self._records)
        if is_new and history.tasks:
            history.is_partial = self._may_lack_tasks()

    @property
    def needs_accounting(self) -> bool:
        """Whether the job is over for the controller, but a part of its result is missing."""
        if self._active:
            return False
        if self._history.tasks:
            return self._history.is_partial or not OUTCOMES.keys() >= set(self._history.tasks.values())
        return not self._records

    def add_accounting(self, records: Sequence[SlurmRecord]) -> None:
        """Fill the gaps from the records of ``sacct`` for the job's number."""
        history = self._history
        whole = history.last_runs([record for record in records if record.job == self.id.job])
        runs = [record for record in whole if record.belongs_to(self.id)] + self._dropped_tasks(whole)
        if not runs:  # after an outage, the database answers before the controller has sent it the backlog
            self.await_accounting("it has no record of the job")
            return
        if self.id.task is not None:
            runs = runs[-1:]  # the task may also be in an outdated record of several pending tasks
        # The database may be behind the controller, so it must not replace a result that was seen there.
        seen = {task: state for task, state in history.tasks.items() if state in OUTCOMES}
        self._note(runs)
        history.tasks.update(seen)
        history.is_partial = False
        self._records = self._records or runs
        states = history.tasks.values() if history.tasks else [run.state for run in runs]
        if not OUTCOMES.keys() >= set(states):
            self.await_accounting("it has no result yet")

    def await_accounting(self, why: str) -> None:
        """Keep the job unfinished for up to ``ACCOUNTING_WAIT_S``, because accounting may still supply its result."""
        self._awaited = why

    def status(self) -> JobStatus:
        history = self._history
        history.waiting_since = (history.waiting_since or int(self._now)) if self._awaited else None
        if history.waiting_since and self._now - history.waiting_since < ACCOUNTING_WAIT_S:
            status = replace(self._last, outcome=None, detail=f"waiting for Slurm's accounting: {self._awaited}")
        elif history.tasks:
            status = self._array_status()
        elif self._records and not self._awaited:
            status = self._job_status()
        else:
            status = self._lost_status()
        return replace(status, memo=history.dump())

    def _may_lack_tasks(self) -> bool:
        """Return whether Slurm may already have purged tasks of an array that is seen for the first time."""
        tasks = self._history.tasks
        if all(record.raw_id != record.job for record in self._records):  # that record has the last task
            return True
        has_submit_time = not all(record.restarts for record in self._records)  # a requeue resets it
        is_fresh = has_submit_time and self._now - self._history.first_submitted <= FRESH_S
        return not is_fresh and len(tasks) <= max(tasks)  # unless they count up from 0 without a gap

    def _dropped_tasks(self, runs: Sequence[SlurmRecord]) -> list[SlurmRecord]:
        """Make up a record for the pending tasks that accounting lacks although it has their array.

        If only some of the pending tasks are cancelled, Slurm removes them from the array and records nothing.
        """
        if self.id.task is not None:
            pending = {self.id.task} if self._last.state == "PENDING" else set()
        elif all(run.outcome for run in runs):
            pending = {task for task, state in self._history.tasks.items() if state == "PENDING"}
        else:
            return []
        dropped = frozenset(pending.difference(*(run.tasks for run in runs)))
        array = next((run for run in runs if run.tasks and run.raw_id == run.job), None)
        if not (array and dropped):
            return []
        return [replace(array, tasks=dropped, state="CANCELLED", nodes="", duration_s=0, restarts=0)]

    def _note(self, records: Sequence[SlurmRecord]) -> None:
        if records and self._history.uid is None:
            self._history.identify(records)
        if self.id.task is None:
            self._history.note_tasks(records)

    def _job_status(self) -> JobStatus:
        """Describe a job, a single task or a heterogeneous job. The first component runs the script."""
        first = min(self._records, key=lambda record: record.component or 0)
        failed = [record for record in (first, *self._records) if record.outcome is JobOutcome.FAILED]
        record = (self._active or failed or [first])[0]
        log = log_path(first, self.id.task) or self._last.log
        notes = [] if record.component == first.component else [f"component {record.component}"]
        if record.restarts:
            notes.append("requeued once" if record.restarts == 1 else f"requeued {record.restarts} times")
        exit_status, signal = _command_result(record)
        if exit_status and record.is_accounted and exit_status < SACCT_STATUS_OFFSET:
            notes.append(
                f"the exit status may be {exit_status + SACCT_STATUS_OFFSET}, which sacct shows as {exit_status}"
            )
        if (
            record.reason not in OBVIOUS_REASONS
            and not (exit_status or signal)
            and record.outcome in (None, JobOutcome.FAILED)
        ):
            notes.append(f"reason: {record.reason}")
        if record.outcome in (JobOutcome.FAILED, JobOutcome.CANCELLED) and not (record.nodes or record.restarts):
            log, notes = "", ["it never started", *notes]
        status = JobStatus(self._last.id, record.state, record.outcome, first.name, log, "; ".join(notes))
        if record.outcome is None:
            return status
        return replace(status, exit_status=exit_status, signal=signal, duration_s=record.duration_s)

    def _lost_status(self) -> JobStatus:
        if self._is_reused:
            what = "another job has its ID now"
        elif self.id.task is not None and self._last.state == "PENDING":
            what = "Slurm has purged the task, or it was cancelled before it started"
        else:
            what = "Slurm has purged the job"
        accounting = f"accounting did not help: {self._awaited}" if self._awaited else "it has no accounting record"
        seen = f"; last seen {self._last.state}" if self._last.state else ""
        return replace(self._last, state="", outcome=JobOutcome.UNKNOWN, detail=f"{what}, and {accounting}{seen}")

    def _array_status(self) -> JobStatus:
        history = self._history
        live = frozenset[int]().union(*(record.tasks for record in self._active))
        groups: dict[str, list[int]] = {}
        for task, state in history.tasks.items():
            groups.setdefault(state if state in OUTCOMES or task in live else LOST, []).append(task)
        states = sorted(groups, key=lambda state: (WORST_FIRST.index(_outcome(state)), -len(groups[state]), state))
        counts = ", ".join(_count(state, groups[state]) for state in states)
        notes = [f"{len(history.tasks)} task{'s' * (len(history.tasks) != 1)}: {counts}"]
        status = replace(self._last, outcome=None)
        if self._records:
            status = replace(status, name=self._records[0].name, log=log_path(self._records[0]) or status.log)
        if self._active:
            record = min(self._active, key=lambda record: (record.state != "RUNNING", record.state == "PENDING"))
            notes += [f"reason: {record.reason}"] if record.reason else []
            return replace(status, state=record.state, detail="; ".join(notes))
        state = states[0]
        if LOST in groups:
            notes.append("the unknown tasks were purged before their end was seen, or cancelled before they started")
        if history.is_partial:
            notes.append("Slurm may have purged other tasks before tracking began")
            state = LOST if state == "COMPLETED" else state
        return replace(
            status,
            state="" if state == LOST else state,
            outcome=_outcome(state),
            detail="; ".join(notes),
            duration_s=history.ended - history.started if history.started and history.ended else None,
        )


def _command_result(record: SlurmRecord) -> tuple[int | None, int | None]:
    """Return the exit status and the signal of a job's command, where they are real. Only a success has status 0."""
    if record.outcome is JobOutcome.SUCCEEDED:
        return record.exit_status, None
    is_launch_failure = (record.reason, record.signal) == ("JobLaunchFailure", 1)  # any signal can give this reason
    if record.state not in SIGNALLED_STATES or not record.nodes or is_launch_failure or record.signal > MAX_SIGNAL:
        return None, None
    return record.exit_status or None, record.signal or None


def _outcome(state: str) -> JobOutcome:
    return OUTCOMES.get(state, JobOutcome.UNKNOWN)


def _count(state: str, tasks: Collection[int]) -> str:
    """Count the tasks that are in one state, and name them if they have ended without success."""
    if state == "COMPLETED" or state not in (*OUTCOMES, LOST):
        return f"{len(tasks)} {state}"
    listed = format_tasks(tasks)
    if len(listed) > MAX_LIST:
        listed = listed[:MAX_LIST].rpartition(",")[0] + ",..."
    return f"{len(tasks)} {state} ({listed})"
