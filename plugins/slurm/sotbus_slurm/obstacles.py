"""The pending jobs that waiting will not start (squeue(1), "job reason codes"). No I/O.

A false alarm is worse than none, so a reason that is not listed here counts as temporary.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from sotbus_slurm.records import Listing, SlurmRecord

NEVER_SATISFIED = "DependencyNeverSatisfied"

HELD_STATES = ("REQUEUE_HOLD", "RESV_DEL_HOLD", "SPECIAL_EXIT")

_HOLD = re.compile(r"JobHeld(User|Admin)|JobHoldMaxRequeue|ReservationDeleted|.*requeued[ _](in[ _])?held([ _]state)?")

_LIMIT = re.compile(
    r"Partition(TimeLimit|NodeLimit|Config)|BadConstraints|MaxMemPerLimit|InvalidQOS|(QOS|Account)NotAllowed"
    r"|(QOS|Assoc)Max\w+Per(Job|Node)(Limit)?|QOSMin\w+"
    r"|Job's.(QOS|account).not.permitted.to.use.this.partition.*"
)
"""The limits that a job exceeds by itself. Those for a user, an account or a group also count other jobs."""

BUDGET = re.compile(r"(QOS|Assoc)Grp\w+(?<!Run)Minutes(Limit)?")
"""The limits on a group's total use. ``RunMinutes`` counts only running jobs, and so passes when they end."""

_CONDITION = re.compile(r"(after\w*):([0-9]+)(?:_([0-9]+|\*))?(?:\+[0-9]+)?\((unfulfilled|failed)\)")


def find_obstacles(queue: Listing) -> dict[int, str]:
    """Return the reason for each record that will not start unless somebody acts, by its ``raw_id``."""
    causes = {record.raw_id: (record.job, reason) for record in queue.records if (reason := _own_obstacle(record))}
    obstacles = {raw_id: reason for raw_id, (_, reason) in causes.items()}
    waiting = [record for record in queue.records if (record.state, record.reason) == ("PENDING", "Dependency")]
    waiting.sort(key=lambda record: record.job)  # most jobs depend on earlier ones, so one pass finds a whole chain
    has_grown = bool(causes)
    while has_grown:
        has_grown = False
        for record in waiting:
            if record.raw_id not in causes and (cause := _inherited_cause(record, queue, causes)):
                causes[record.raw_id], has_grown = cause, True
                obstacles[record.raw_id] = f"Dependency on job {cause[0]} ({cause[1]})"
    return obstacles


def _own_obstacle(record: SlurmRecord) -> str:
    reason = record.reason
    if record.state in HELD_STATES:
        return reason or record.state
    if record.state != "PENDING":
        return ""
    if reason == NEVER_SATISFIED or _HOLD.fullmatch(reason):
        return reason
    if "," in record.partition + record.qos and record.priority != 0:
        return ""  # the reason is that of one choice, and the job may be waiting for another
    if reason == "InvalidAccount":  # without accounting, where no job has a QOS, any waiting job may show this
        return reason if record.account and record.qos else ""
    return reason if _LIMIT.fullmatch(reason) or BUDGET.fullmatch(reason) else ""


def _inherited_cause(
    record: SlurmRecord, queue: Listing, causes: Mapping[int, tuple[int, str]]
) -> tuple[int, str] | None:
    """Return the job and the reason that keep a record's dependency from being satisfied, or None."""
    needs_all = "?" not in record.dependency
    found = []
    for condition in re.split("[,?]", record.dependency):
        parsed = _CONDITION.fullmatch(condition)
        if parsed and parsed[4] == "failed":
            continue
        cause = parsed and _condition_cause(parsed, record, queue, causes)
        if cause:
            found.append(cause)
        elif not needs_all:
            return None
    return found[0] if found else None


def _condition_cause(
    condition: re.Match[str], record: SlurmRecord, queue: Listing, causes: Mapping[int, tuple[int, str]]
) -> tuple[int, str] | None:
    kind, job, task, _ = condition.groups()
    stuck = [other for other in queue[int(job)] if other.raw_id in causes]
    if task is None:
        stuck = [other for other in stuck if other.raw_id == int(job)]
    elif task != "*":
        stuck = [other for other in stuck if int(task) in other.tasks]
    elif kind == "aftercorr" and not record.tasks <= frozenset[int]().union(*(other.tasks for other in stuck)):
        return None
    return causes[stuck[0].raw_id] if stuck else None
