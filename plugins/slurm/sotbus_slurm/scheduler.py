"""The ``Scheduler`` for Slurm: one ``squeue`` for all jobs, then one ``sacct`` for the results that it lacked."""

from __future__ import annotations

import os
import re
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from sotbus.api import JobStatus, SotbusError
from sotbus_slurm import programs
from sotbus_slurm.history import JobHistory
from sotbus_slurm.ids import SlurmId
from sotbus_slurm.records import SlurmRecord
from sotbus_slurm.settings import SlurmSettings
from sotbus_slurm.tracking import SlurmJobUpdate

FIND_S = 18.0
"""The time limit of :meth:`SlurmScheduler.find`, for which a user waits."""

PROGRAM_S = 60.0
"""The time limit of any other call of a program. A busy controller can take tens of seconds."""

_SUBMITTED = re.compile(r"Submitted batch job ([0-9]+)(?: on cluster (\S+))?|([0-9]+)(?:;(\S+))?")


class SlurmScheduler:
    """The adapter for one Slurm cluster. It keeps no state: what it must remember is in each job's ``memo``."""

    name = "slurm"

    job_variables = ("SLURM_JOB_ID", "SLURM_JOBID")

    job_cgroups = ("/slurm/uid_", "slurmstepd.scope/")
    """The paths with cgroups v1 and v2. They also show a login that pam_slurm_adopt has moved into a job."""

    def __init__(self, settings: SlurmSettings) -> None:
        self.interval_s = settings.interval_s
        self._programs = programs.SlurmPrograms(settings)

    def detect(self, environ: Mapping[str, str]) -> Mapping[str, str] | None:
        return programs.detect(environ)

    def is_submission(self, argv: Sequence[str]) -> bool:
        return bool(argv) and os.path.basename(argv[0]) == "sbatch"

    def submitted_id(self, line: str) -> str | None:
        if not (found := _SUBMITTED.fullmatch(line.strip())):
            return None
        job_id, cluster = found[1] or found[3], found[2] or found[4]
        if cluster:
            raise SotbusError(
                f"job {job_id} was submitted to the cluster {cluster}, but sotbus cannot follow 'sbatch --clusters'",
                hint=f"on a login node of {cluster}, run 'sotbus track slurm:{job_id}'",
            )
        return str(SlurmId.parse(job_id))

    def find(self, job_id: str) -> JobStatus | None:
        wanted, deadline = SlurmId.parse(job_id), time.monotonic() + FIND_S
        queue = self._programs.queue([wanted.job], FIND_S)
        canonical = _canonical(wanted, queue)
        past = [] if canonical else self._programs.accounting([wanted.job], max(1, int(deadline - time.monotonic())))
        if not (canonical := canonical or _canonical(wanted, past or [])):
            return None
        update = SlurmJobUpdate(JobStatus(str(canonical)), JobHistory(), queue, time.time())
        if past:
            update.add_accounting(past)
        elif update.needs_accounting:
            update.await_accounting("the next query will ask it")
        return update.status()

    def query(self, jobs: Sequence[JobStatus]) -> Sequence[JobStatus]:
        if not jobs:
            return []
        histories = [JobHistory.load(job.memo) for job in jobs]
        numbers = [SlurmId.parse(job.id).job for job in jobs]
        all_mine = {history.uid for history in histories} == {os.getuid()}
        queue = _by_job(self._programs.queue(set(numbers), PROGRAM_S, all_mine=all_mine))
        now = time.time()
        updates = [
            SlurmJobUpdate(job, history, queue[number], now)
            for job, history, number in zip(jobs, histories, numbers, strict=True)
        ]
        if incomplete := [update for update in updates if update.needs_accounting]:
            self._ask_accounting(incomplete)
        return [update.status() for update in updates]

    def cancel(self, job: JobStatus) -> None:
        wanted, history = SlurmId.parse(job.id), JobHistory.load(job.memo)
        queue = self._programs.queue([wanted.job], PROGRAM_S)
        if any(record.belongs_to(wanted) and history.owns(record) and not record.outcome for record in queue):
            self._programs.cancel(wanted, PROGRAM_S)

    def _ask_accounting(self, updates: Sequence[SlurmJobUpdate]) -> None:
        try:
            records = self._programs.accounting({update.id.job for update in updates}, PROGRAM_S)
        except SotbusError as error:  # the other jobs' results are still good
            for update in updates:
                update.await_accounting(str(error))
            return
        if records is not None:
            past = _by_job(records)
            for update in updates:
                update.add_accounting(past[update.id.job])


def _canonical(wanted: SlurmId, records: Sequence[SlurmRecord]) -> SlurmId | None:
    """Return the ID under which Slurm lists a job, or None. Inside a task, ``$SLURM_JOB_ID`` is an alias."""
    if any(record.belongs_to(wanted) for record in records):
        return wanted
    for record in records:
        if wanted == SlurmId(record.raw_id):
            return SlurmId(record.job, min(record.tasks, default=None), record.component)
    return None


def _by_job(records: Iterable[SlurmRecord]) -> defaultdict[int, list[SlurmRecord]]:
    groups = defaultdict(list)
    for record in records:
        groups[record.job].append(record)
    return groups
