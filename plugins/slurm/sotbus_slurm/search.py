"""The rules for finding the jobs that a command has submitted, and those that it has waited for. No I/O."""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress

from sotbus.api import BadRequest, JobOutcome, Submitter
from sotbus_slurm.history import Submission
from sotbus_slurm.ids import SlurmId
from sotbus_slurm.records import SlurmRecord

MAX_SUGGESTED = 5000
"""The maximum number of IDs that are checked for one command. All of them must fit in one argument of ``sacct``."""

MAX_SUGGESTED_CLUSTERS = 4
"""The maximum number of clusters among them. Each costs a call, and any line such as ``12;abc`` suggests one."""

GRACE_S = 1.5
"""The time that Slurm may need to see the end of a job whose result the command has already read, as submitit does."""


def suggested_ids(submitter: Submitter) -> list[SlurmId]:
    """Return the jobs that a command's output suggests, each as a whole."""
    ids = []
    for text in submitter.ids[-MAX_SUGGESTED:]:
        with suppress(BadRequest):
            parsed = SlurmId.parse(text)
            ids.append(SlurmId(parsed.job, cluster=parsed.cluster))
    clusters = list(dict.fromkeys(job.cluster for job in ids if job.cluster))[:MAX_SUGGESTED_CLUSTERS]
    return [job for job in ids if job.cluster in ("", *clusters)]


def session_jobs(session: int, submission: Submission, records: Iterable[SlurmRecord]) -> set[int]:
    """Return the numbers of the jobs that a Unix session of this machine has submitted."""
    return {
        record.job
        for record in records
        if record.submit_session == session and submission.includes(record) and _may_be_here(record.submit_host)
    }


def related_jobs(numbers: set[int], submission: Submission, records: Iterable[SlurmRecord]) -> set[int]:
    """Add to a command's jobs the new ones from the same Unix sessions, and the new ones that they depend on.

    A chain such as ``a=$(sbatch --parsable ...); sbatch -d afterok:$a ...`` prints only its last ID.
    """
    new, found = [record for record in records if submission.includes(record)], set(numbers)
    while True:
        known = [record for record in new if record.job in found]
        sessions = {(record.submit_host, record.submit_session) for record in known if record.submit_session}
        awaited = {int(job) for record in known for job in re.findall(":([0-9]+)", record.dependency)}
        more = {each.job for each in new if (each.submit_host, each.submit_session) in sessions or each.job in awaited}
        if more <= found:
            return found
        found |= more


def is_quietly_done(records: Sequence[SlurmRecord], outcome: JobOutcome | None, submission: Submission) -> bool:
    """Return whether a command has seen a job succeed, although Slurm cannot confirm that. Such a job is no news.

    An epilog, which ``srun`` does not wait for, hides the final state, and an array's first tasks may be purged.
    """
    return outcome in (None, JobOutcome.UNKNOWN) and all(
        _looks_successful(record) and record.ended is not None and record.ended <= submission.ended + GRACE_S
        for record in records
    )


def may_be_ending(records: Sequence[SlurmRecord], submission: Submission) -> bool:
    """Return whether a job that is unfinished may yet turn out to have been waited for."""
    active = [record for record in records if record.outcome is None]
    return bool(active) and all(_ran_beside(record, submission) for record in active)


def _looks_successful(record: SlurmRecord) -> bool:
    has_trouble = record.exit_status or record.signal or record.reason or record.restarts
    return record.state == "COMPLETED" or (record.state == "COMPLETING" and not has_trouble)


def _ran_beside(record: SlurmRecord, submission: Submission) -> bool:
    """Return whether a job had started when the command ended, and the command had stayed on after submitting it."""
    has_started = record.nodes and record.started is not None and record.started <= submission.ended
    return bool(has_started) and record.submitted + 1 <= submission.ended


def _may_be_here(host: str) -> bool:
    """Return whether the controller may mean this machine. It often knows a host by another interface's name."""
    with suppress(ValueError):
        return ipaddress.ip_address(host) is not None
    names = [name.partition(".")[0].lower() for name in (host, os.uname().nodename)]
    if names[0] in ("", "localhost"):
        return True
    numbers = [[int(digits) for digits in re.findall("[0-9]+", name)[:1]] for name in names]
    shorter, longer = sorted(names, key=len)
    return numbers[0] == numbers[1] if all(numbers) else shorter in longer
