"""The new status of one tracked job, worked out from its last status and Slurm's records. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace

from sotbus.api import JobOutcome, JobStatus
from sotbus_slurm.history import JobHistory, Submission
from sotbus_slurm.ids import SlurmId, format_tasks
from sotbus_slurm.log_path import depends_on_release, log_paths, needs_task_record
from sotbus_slurm.obstacles import BUDGET, NEVER_SATISFIED
from sotbus_slurm.records import OUTCOMES, Listing, SlurmRecord

ACCOUNTING_WAIT_S = 900
"""How long to wait for a database that is down or behind, once the controller has no unfinished record of a job."""

FRESH_S = 120
"""The age up to which an array has certainly lost no task. By default Slurm purges a task 300 s after its end."""

JUST_NOW_S = 10
"""The age up to which a job is taken to be with the controller, even on a cluster that purges jobs early."""

MAX_LIST = 100
"""The maximum length of one state's list of tasks in a summary, in characters."""

MAX_SIGNAL = 31
"""Slurm reports its own errors as higher signals: 53 if it cannot open the output file, 125 for out of memory."""

SACCT_STATUS_OFFSET = 128
"""``sacct`` subtracts this from an exit status that is at least as high, so it shows 137 as 9."""

SACCT_EXACT_SINCE = (25, 11)
"""The first release whose ``sacct`` does not."""

ERROR_FILE = "error file: "
"""The start of the last note in a detail. Accounting lacks the path, so it is carried over from the last status."""

SIGNALLED_STATES = ("FAILED", "CANCELLED", "TIMEOUT", "PREEMPTED")
"""The states in which the exit code is that of the job's command. In the others, Slurm makes one up."""

OBVIOUS_REASONS = ("", "TimeLimit", "OutOfMemory")

LOST = "unknown"
"""The state, in a summary, of tasks that Slurm dropped before their end was seen."""

WORST_FIRST = (JobOutcome.FAILED, JobOutcome.CANCELLED, JobOutcome.UNKNOWN, JobOutcome.SUCCEEDED)


class SlurmJobUpdate:
    """One job during one query. If :attr:`needs_accounting`, add that before asking for the :meth:`status`.

    :param now: the cluster's time, in seconds since the epoch.
    :param submission: the submission that the job must fit, if it has not been seen yet.
    :ivar id: the ID under which Slurm lists the job.
    :ivar records: the job's own records.
    """

    def __init__(
        self, last: JobStatus, history: JobHistory, queue: Listing, now: float, submission: Submission | None = None
    ) -> None:
        self.id = SlurmId.parse(last.id)
        self.id = queue.resolve(self.id) or self.id
        self._last, self._history, self._now, self._submission = last, history, now, submission
        matching = self._select(queue[self.id.job])
        self.records = list(filter(submission.includes if submission else history.owns, matching))
        self._other = None if self.records else next(iter(matching), None)
        self._active = [record for record in self.records if record.outcome is None]
        self._awaited = ""
        self._accounted: list[SlurmRecord] = []
        is_new = history.uid is None
        self._note(self.records)
        if is_new and history.tasks:
            history.is_partial = self._may_lack_tasks()

    @property
    def is_found(self) -> bool:
        """Whether the controller or accounting has shown the job, now or earlier."""
        return self._history.uid is not None

    @property
    def needs_accounting(self) -> bool:
        """Whether the job is over for the controller, but a part of its result is missing."""
        if self._active:
            return False
        if self._history.tasks:
            return self._history.is_partial or not OUTCOMES.keys() >= set(self._history.tasks.values())
        return not self.records and not self._is_newer_than(JUST_NOW_S)

    @property
    def needs_release(self) -> bool:
        """Whether the status depends on Slurm's release."""
        return any(depends_on_release(record) or _may_be_offset(record) for record in self.records)

    def add_accounting(self, past: Listing) -> None:
        """Fill the gaps from the records of ``sacct``."""
        history = self._history
        self.id = past.resolve(self.id) or self.id
        whole = history.last_runs([run for run in past[self.id.job] if run.job == self.id.job], self._submission)
        runs = self._select(whole) + self._dropped_tasks(whole)
        if not runs:  # after an outage, the database answers before the controller has sent it the backlog
            if self.is_found or (self._submission and not self._is_newer_than(FRESH_S)):
                self.await_accounting("it has no record of the job")
            return
        if self.id.task is not None:
            runs = runs[-1:]  # the task may also be in an outdated record of several pending tasks
        # The database may be behind the controller, so it must not replace a result that was seen there.
        seen = {task: state for task, state in history.tasks.items() if state in OUTCOMES}
        self._note(runs)
        history.tasks.update(seen)
        history.is_partial = False
        self.records = self.records or runs
        self._accounted = runs
        states = history.tasks.values() if history.tasks else [run.state for run in runs]
        if not OUTCOMES.keys() >= set(states):
            self.await_accounting("it has no result yet")

    def await_accounting(self, why: str) -> None:
        """Keep the job unfinished for up to ``ACCOUNTING_WAIT_S``, because accounting may still supply its result."""
        self._awaited = why

    def status(self, obstacles: Mapping[int, str], release: tuple[int, int] | None, log_prefix: str) -> JobStatus:
        """Return the new status.

        :param obstacles: the result of ``find_obstacles`` for the queue.
        :param log_prefix: the text before each path, which names its host.
        """
        history, last = self._history, self._last
        history.waiting_since = (history.waiting_since or int(self._now)) if self._awaited else None
        obstacle = self._obstacle(obstacles)
        if history.waiting_since and self._now - history.waiting_since < ACCOUNTING_WAIT_S:
            status = replace(last, outcome=None, detail=f"waiting for Slurm's accounting: {self._awaited}")
        elif history.tasks:
            status = self._array_status(obstacle)
        elif self.records and not self._awaited:
            status = self._job_status(obstacle, release)
        else:
            status = self._lost_status()
        if BUDGET.fullmatch(obstacle):
            status = replace(
                status, detail=f"{status.detail}; too little of that budget is left, but it may be renewed"
            )
        log, errors = self._log_paths(release, log_prefix)
        # A hold may be brief, and a new job's reason may be provisional. So it must be seen in two queries in a row.
        is_stuck = NEVER_SATISFIED in obstacle or f"reason: {obstacle}" in last.detail
        detail = _with_error_file(status.detail, errors)
        return replace(status, log=log, detail=detail, stuck=obstacle if is_stuck else "", memo=history.dump())

    def _log_paths(self, release: tuple[int, int] | None, prefix: str) -> tuple[str, str]:
        """Return the output and the error file.

        For an array these are patterns, or the files of its first failed task if a reader could not work those out.
        """
        if self._has_never_started():
            return "", ""
        before = self._last.log, self._last.detail.partition(ERROR_FILE)[2]
        log, errors = before
        if self.records and self._first.output is not None:
            log, errors = (path and prefix + path for path in log_paths(self._first, self.id.task, release))
        failed = [task for task, state in self._history.tasks.items() if _outcome(state) is JobOutcome.FAILED]
        if not failed or not needs_task_record(f"{log} {errors}"):
            return log, errors
        task = min(failed)
        for record in (*self.records, *self._accounted):
            if record.tasks == {task} and record.nodes:
                return log_paths(replace(record, folder="", output=log, errors=errors), task, release)
        return before if self._last.log else (log, errors)  # Slurm has purged the task, or it never started

    @property
    def _first(self) -> SlurmRecord:
        """The record of the component that runs the script."""
        return min(self.records, key=lambda record: record.component or 0)

    def _select(self, records: Iterable[SlurmRecord]) -> list[SlurmRecord]:
        """Return the records that the ID means, without the tasks that it leaves out."""
        meant = [record for record in records if record.belongs_to(self.id)]
        return [replace(record, tasks=record.tasks & self.id.tasks) for record in meant] if self.id.tasks else meant

    def _is_newer_than(self, age_s: float) -> bool:
        return self._submission is not None and self._now - self._submission.began <= age_s

    def _obstacle(self, obstacles: Mapping[int, str]) -> str:
        """Return what keeps the job from going on. An array goes on with any task; components only start together."""
        found = [obstacles.get(record.raw_id, "") for record in self._active]
        return "" if self._history.tasks and not all(found) else next(filter(None, found), "")

    def _has_never_started(self) -> bool:
        if self._history.tasks or self._awaited or not self.records:
            return False
        record = self._deciding_record()
        return record.outcome in (JobOutcome.FAILED, JobOutcome.CANCELLED) and not (record.nodes or record.restarts)

    def _deciding_record(self) -> SlurmRecord:
        failed = [record for record in (self._first, *self.records) if record.outcome is JobOutcome.FAILED]
        return (self._active or failed or [self._first])[0]

    def _may_lack_tasks(self) -> bool:
        """Return whether Slurm may already have purged tasks of an array that is seen for the first time."""
        tasks = self._history.tasks
        if self.id.tasks:
            return len(tasks) < len(self.id.tasks) and self._now - self._history.first_submitted > FRESH_S
        if all(record.raw_id != record.job for record in self.records):  # that record has the last task
            return True
        has_submit_time = not all(record.restarts for record in self.records)  # a requeue resets it
        is_fresh = has_submit_time and self._now - self._history.first_submitted <= FRESH_S
        return not is_fresh and len(tasks) <= max(tasks)  # unless they count up from 0 without a gap

    def _dropped_tasks(self, runs: Sequence[SlurmRecord]) -> list[SlurmRecord]:
        """Make up a record for the pending tasks that accounting lacks although it has their array.

        If only some of the pending tasks are cancelled, Slurm removes them from the array and records nothing.
        """
        if self.id.task is not None:
            pending = {self.id.task} if self._last.state == "PENDING" else set()
        elif self.id.tasks or all(run.outcome for run in runs):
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

    def _job_status(self, obstacle: str, release: tuple[int, int] | None) -> JobStatus:
        """Describe a job, a single task or a heterogeneous job."""
        first, record = self._first, self._deciding_record()
        notes = ["it never started"] if self._has_never_started() else []
        if record.component != first.component:
            notes.append(f"component {record.component}")
        if record.restarts:
            notes.append("requeued once" if record.restarts == 1 else f"requeued {record.restarts} times")
        exit_status, signal = _command_result(record)
        if exit_status and _may_be_offset(record) and not (release and release >= SACCT_EXACT_SINCE):
            notes.append(
                f"the exit status may be {exit_status + SACCT_STATUS_OFFSET}, which sacct shows as {exit_status}"
            )
        reason = obstacle or record.reason
        if (
            reason not in OBVIOUS_REASONS
            and not (exit_status or signal)
            and record.outcome in (None, JobOutcome.FAILED)
        ):
            notes.append(f"reason: {reason}")
        status = JobStatus(self._last.id, record.state, record.outcome, first.name, detail="; ".join(notes))
        if record.outcome is None:
            return status
        return replace(status, exit_status=exit_status, signal=signal, duration_s=record.duration_s)

    def _lost_status(self) -> JobStatus:
        return replace(self._last, state="", outcome=JobOutcome.UNKNOWN, detail=self._explain_loss())

    def _explain_loss(self) -> str:
        if self._submission and self._is_newer_than(FRESH_S):
            text = f"this cluster has no new job {self.id} of yours; it probably went to another cluster"
            if self._other and self._other.uid == self._submission.uid:
                return f"{text}, unless the clocks differ: your job of that number here was submitted at another time"
            return text if self._is_newer_than(JUST_NOW_S) else f"{text}, unless it has ended and been purged already"
        if not (self.is_found or self._submission or self._awaited):
            return "Slurm has no such job: the ID is wrong, or the job was purged and has no accounting record"
        if self._other:
            what = "another job has its ID now"
        elif self.id.task is not None and self._last.state == "PENDING":
            what = "Slurm has purged the task, or it was cancelled before it started"
        else:
            what = "Slurm has purged the job"
        accounting = f"accounting did not help: {self._awaited}" if self._awaited else "it has no accounting record"
        seen = f"; last seen {self._last.state}" if self._last.state else ""
        return f"{what}, and {accounting}{seen}"

    def _array_status(self, obstacle: str) -> JobStatus:
        history = self._history
        live = frozenset[int]().union(*(record.tasks for record in self._active))
        groups: dict[str, list[int]] = {}
        for task, state in history.tasks.items():
            groups.setdefault(state if state in OUTCOMES or task in live else LOST, []).append(task)
        states = sorted(groups, key=lambda state: (WORST_FIRST.index(_outcome(state)), -len(groups[state]), state))
        counts = ", ".join(_count(state, groups[state]) for state in states)
        notes = [f"{len(history.tasks)} task{'s' * (len(history.tasks) != 1)}: {counts}"]
        if self.id.tasks:
            notes.append("any other tasks of the array are not followed")
        status = replace(self._last, outcome=None, name=self.records[0].name if self.records else self._last.name)
        if self._active:
            record = min(self._active, key=lambda record: (record.state != "RUNNING", record.state == "PENDING"))
            notes += [f"reason: {obstacle or record.reason}"] if obstacle or record.reason else []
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


def unanswered(last: JobStatus, why: str) -> JobStatus:
    """Return the status of a job whose cluster gave no answer, while other clusters did."""
    errors = last.detail.partition(ERROR_FILE)[2]
    return replace(last, detail=_with_error_file(f"its cluster did not answer: {why}", errors))


def _with_error_file(detail: str, path: str) -> str:
    return "; ".join(filter(None, (detail, path and ERROR_FILE + path)))


def _command_result(record: SlurmRecord) -> tuple[int | None, int | None]:
    """Return the exit status and the signal of a job's command, where they are real. Only a success has status 0."""
    if record.outcome is JobOutcome.SUCCEEDED:
        return record.exit_status, None
    is_launch_failure = (record.reason, record.signal) == ("JobLaunchFailure", 1)  # any signal can give this reason
    if record.state not in SIGNALLED_STATES or not record.nodes or is_launch_failure or record.signal > MAX_SIGNAL:
        return None, None
    return record.exit_status or None, record.signal or None


def _may_be_offset(record: SlurmRecord) -> bool:
    return record.is_accounted and 0 < record.exit_status < SACCT_STATUS_OFFSET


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
