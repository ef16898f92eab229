"""The job records that ``squeue`` and ``sacct`` print: the fields to ask for, and their parsers.

Only fields that Slurm 22.05 has are used. ``--json`` is avoided: it needs optional plugins, and its schema changes with
each release.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from sotbus.api import JobOutcome
from sotbus_slurm.ids import SlurmId, parse_tasks

OUTCOMES = {
    "COMPLETED": JobOutcome.SUCCEEDED,
    "CANCELLED": JobOutcome.CANCELLED,
    **dict.fromkeys(
        ("FAILED", "TIMEOUT", "NODE_FAIL", "OUT_OF_MEMORY", "PREEMPTED", "DEADLINE", "BOOT_FAIL"), JobOutcome.FAILED
    ),
}
"""The final states. A job in any other state, even one that a later Slurm adds, is followed until Slurm purges it.

A job that will run again never rests in one of these: it goes from ``COMPLETING`` to ``PENDING``.
"""

QUEUE_FIELDS = (
    *("JobID", "ArrayJobID", "ArrayTaskID", "HetJobID", "HetJobOffset", "State", "exit_code", "SubmitTime"),
    *("StartTime", "EndTime", "TimeUsed", "UserID", "NodeList", "Name", "RestartCnt", "Reason", "UserName"),
    *("BatchFlag", "WorkDir", "STDOUT", "STDERR", "BatchHost", "AllocNodes", "AllocSID"),
    *("Dependency", "Partition", "Account", "QOS", "PriorityLong"),
)

ACCOUNTING_FIELDS = (
    *("JobIDRaw", "JobID", "State", "ExitCode", "Submit", "Start", "End", "Elapsed", "UID", "NodeList", "JobName"),
)

_ABSENT = ("", "N/A", "n/a", "(null)", "None", "None assigned")
_ACCOUNTING_ID = re.compile(r"(?P<job>[0-9]+)(?:_\[?(?P<tasks>[^\]]*)\]?|\+(?P<component>[0-9]+))?")
_DURATION = re.compile(r"(?:(?:([0-9]+)-)?([0-9]+):)?([0-9]+):([0-9]+)")


@dataclass(frozen=True)
class SlurmRecord:
    """One record: a job, a component, an array's task, or several tasks that have not started.

    Times are in seconds since the epoch. The fields from ``reason`` to ``priority`` come only from ``squeue``.

    :param raw_id: the record's own job ID. Each task that starts gets a new one, except the last.
    :param job: the ID of the whole array or heterogeneous job, or else ``raw_id``.
    :param nodes: empty unless the job has started.
    :param output: the pattern of the output file's name, or None if this is not a batch job.
    :param errors: the same for the error file.
    :param batch_host: the node that runs the script.
    :param submit_host, submit_session: the host and the Unix session of the process that submitted the job.
    :param partition, qos: several, separated by commas, if a pending job may use any of them.
    :param priority: 0 if the job is held.
    :param is_accounted: whether the record comes from ``sacct``.
    """

    raw_id: int
    job: int
    tasks: frozenset[int]
    component: int | None
    state: str
    exit_status: int
    signal: int
    submitted: int
    started: int | None
    ended: int | None
    duration_s: int | None
    uid: int
    nodes: str
    name: str
    restarts: int = 0
    reason: str = ""
    user: str = ""
    folder: str = ""
    output: str | None = None
    errors: str = ""
    batch_host: str = ""
    submit_host: str = ""
    submit_session: int | None = None
    dependency: str = ""
    partition: str = ""
    account: str = ""
    qos: str = ""
    priority: int | None = None
    is_accounted: bool = False

    @property
    def outcome(self) -> JobOutcome | None:
        return OUTCOMES.get(self.state)

    def belongs_to(self, wanted: SlurmId) -> bool:
        return (
            self.job == wanted.job
            and (wanted.task is None or wanted.task in self.tasks)
            and not (wanted.tasks and wanted.tasks.isdisjoint(self.tasks))
            and wanted.component in (None, self.component)
        )


class Listing:
    """The records that Slurm has printed for one cluster, by job number."""

    def __init__(self, records: Iterable[SlurmRecord] = ()) -> None:
        self.records = list(records)
        self._by_number: dict[int, list[SlurmRecord]] = {}
        for record in self.records:
            for number in {record.job, record.raw_id}:
                self._by_number.setdefault(number, []).append(record)

    def __getitem__(self, number: int) -> Sequence[SlurmRecord]:
        """Return the records of the job with this number, or of the task or component whose own ID it is."""
        return self._by_number.get(number, ())

    def resolve(self, wanted: SlurmId) -> SlurmId | None:
        """Return the ID under which a job is listed, or None. Inside a task, ``$SLURM_JOB_ID`` is an alias."""
        records = self[wanted.job]
        if any(record.belongs_to(wanted) for record in records):
            return wanted
        if records and wanted == SlurmId(wanted.job, cluster=wanted.cluster):
            record = records[-1]
            return SlurmId(record.job, min(record.tasks, default=None), record.component, cluster=wanted.cluster)
        return None


def parse_queue(output: str, delimiter: str) -> list[SlurmRecord]:
    """Parse the output of ``squeue`` for ``QUEUE_FIELDS``. *Errors*: ValueError."""
    records = []
    for row in _rows(output, delimiter, QUEUE_FIELDS):
        exit_status, signal = _exit_code(row["exit_code"])
        het_job = _number(row["HetJobID"])
        record = SlurmRecord(
            raw_id=int(row["JobID"]),
            job=het_job or _number(row["ArrayJobID"]) or int(row["JobID"]),
            tasks=parse_tasks(row["ArrayTaskID"]) if _text(row["ArrayTaskID"]) else frozenset(),
            component=int(row["HetJobOffset"]) if het_job else None,
            state=row["State"],
            exit_status=exit_status,
            signal=signal,
            submitted=int(row["SubmitTime"]),
            started=_number(row["StartTime"]),
            ended=_number(row["EndTime"]),
            duration_s=_duration(row["TimeUsed"]),
            uid=int(row["UserID"]),
            nodes=_text(row["NodeList"]),
            name=row["Name"],
            restarts=int(row["RestartCnt"]),
            reason=_text(row["Reason"]),
            user=row["UserName"],
            folder=row["WorkDir"],
            output=None if row["BatchFlag"] == "0" else _text(row["STDOUT"]),
            errors=_text(row["STDERR"]),
            batch_host=_text(row["BatchHost"]),
            submit_host=_text(row["AllocNodes"]),
            submit_session=_number(row["AllocSID"]),
            dependency=_text(row["Dependency"]),
            partition=row["Partition"],
            account=_text(row["Account"]),
            qos=_text(row["QOS"]),
            priority=_number(row["PriorityLong"]),
        )
        records.append(record)
    return records


def parse_accounting(output: str, delimiter: str) -> list[SlurmRecord]:
    """Parse the output of ``sacct`` for ``ACCOUNTING_FIELDS``. *Errors*: ValueError."""
    rows = _rows(output, delimiter, ACCOUNTING_FIELDS)
    return [_parse_accounting_row(row) for row in rows if not _is_cut_short(row["JobID"])]


def _is_cut_short(job_id: str) -> bool:
    """Return whether ``sacct`` has cut off the long list of tasks in an ID. The fate of those tasks stays unknown."""
    has_open_bracket = job_id.count("[") != job_id.count("]")
    return "..." in job_id or has_open_bracket


def _parse_accounting_row(row: Mapping[str, str]) -> SlurmRecord:
    """Parse one row of ``sacct``, given by the names in ``ACCOUNTING_FIELDS``. *Errors*: ValueError."""
    job_id = _ACCOUNTING_ID.fullmatch(row["JobID"])
    if job_id is None:
        raise ValueError(f"invalid job ID {row['JobID'][:40]!r}")
    tasks = parse_tasks(job_id["tasks"]) if job_id["tasks"] else frozenset()
    component = int(job_id["component"]) if job_id["component"] else None
    raw_id, _, _ = row["JobIDRaw"].partition("_")
    state, _, _ = row["State"].partition(" ")  # "CANCELLED by 1000"
    exit_status, signal = _exit_code(row["ExitCode"])
    return SlurmRecord(
        raw_id=int(raw_id),
        job=int(job_id["job"]),
        tasks=tasks,
        component=component,
        state=state,
        exit_status=exit_status,
        signal=signal,
        submitted=int(row["Submit"]),
        started=_number(row["Start"]),
        ended=_number(row["End"]),
        duration_s=_duration(row["Elapsed"]),
        uid=int(row["UID"]),
        nodes=_text(row["NodeList"]),
        name=row["JobName"],
        is_accounted=True,
    )


def _rows(output: str, delimiter: str, fields: Sequence[str]) -> Iterator[dict[str, str]]:
    """Split output in which each field ends with the delimiter. Newlines mean nothing, since a name may have some."""
    *values, rest = output.split(delimiter)
    if rest.strip() or len(values) % len(fields):
        raise ValueError(f"unexpected output {output.replace(delimiter, '|')[-80:]!r}")
    for start in range(0, len(values), len(fields)):
        values[start] = values[start].rpartition("\n")[2]
        yield dict(zip(fields, values[start : start + len(fields)], strict=True))


def _text(value: str) -> str:
    return "" if value in _ABSENT else value


def _number(value: str) -> int | None:
    return int(value) if value.isdecimal() else None


def _duration(value: str) -> int | None:
    if not (found := _DURATION.fullmatch(value)):
        return None
    days, hours, minutes, seconds = (int(part or 0) for part in found.groups())
    return ((days * 24 + hours) * 60 + minutes) * 60 + seconds


def _exit_code(value: str) -> tuple[int, int]:
    """Return the exit status and the signal, given ``STATUS:SIGNAL`` or the raw wait status of an older ``squeue``."""
    status, colon, signal = value.partition(":")
    if colon:
        return int(status), int(signal)
    raw = _number(value) or 0
    return (0, raw & 0x7F) if raw & 0x7F else (raw >> 8 & 0xFF, 0)
