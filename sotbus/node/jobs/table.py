"""The stored jobs. A job's end and its notice are committed together."""

from __future__ import annotations

import json
import threading
import time
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any

from sotbus.errors import Refused
from sotbus.machine.processes import ProcessId
from sotbus.node.jobs.job import RUN, TrackedJob, notice_fields, notice_text
from sotbus.node.store.database import read_only
from sotbus.plugin.protocols import JobOutcome, JobStatus
from sotbus.resolve.errors import NotFound

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable

    from sotbus.jobs.folder import JobFolder
    from sotbus.node.notices import Notices
    from sotbus.node.store.store import Store

MAX_JOBS = 1000
"""Maximum number of unfinished jobs. The same number of ended jobs is kept."""

_COLUMNS = "id, kind, name, owner, owner_name, recipient, pid, start, pidns, boot, status, started, ended, notice"


class JobTable:
    """The table of jobs. Thread-safe; its methods block on the disk, except :meth:`unfinished` and :meth:`check_room`.

    *Durability*: a change is synced when its method returns.
    *Errors*: StoreError; nothing has changed.
    """

    def __init__(self, store: Store, notices: Notices, folder: JobFolder) -> None:
        self._folder = folder
        self._store = store
        self._notices = notices
        self._mutex = threading.Lock()
        self._unfinished: dict[int, TrackedJob] = {}
        self._last_id = 0

    def load(self) -> None:
        """Load the unfinished jobs. *Errors*: StoreError, FolderError."""
        self._unfinished = {job.id: job for job in self._select("ended = 0")}
        stored = self._store.read("SELECT seq FROM sqlite_sequence WHERE name = 'jobs'")
        self._last_id = max([0, *self._folder.ids(), *(last for (last,) in stored)])  # logs can outlive the store

    def unfinished(self, *kinds: str) -> list[TrackedJob]:
        """Return the jobs that have not ended, oldest first; only those of ``kinds`` if any are given."""
        return [job for job in list(self._unfinished.values()) if not kinds or job.kind in kinds]

    def page(self, skip: int, count: int) -> list[TrackedJob]:
        """Return up to ``count`` jobs, oldest first, leaving out the first ``skip``. A count of -1 means all."""
        return self._select("1 ORDER BY id LIMIT ? OFFSET ?", count, skip)

    def get(self, job_id: int) -> TrackedJob:
        """Return a job. *Errors*: NotFound."""
        for job in self._select("id = ?", job_id) if 0 < job_id <= self._last_id else ():
            return job
        raise NotFound(f"unknown job {job_id}", hint="run 'sotbus jobs' to list jobs")

    def awaiting(self) -> set[str]:
        """Return the recipients that are still due a notice."""
        rows = self._store.read("SELECT DISTINCT recipient FROM jobs WHERE ended = 0")
        return {self._notices.target_for(recipient) for (recipient,) in rows} | self._notices.pending_targets()

    def check_room(self) -> None:
        """Check that another job can be added. *Errors*: Refused."""
        if len(self._unfinished) >= MAX_JOBS:
            raise Refused(
                f"this node already tracks {MAX_JOBS} unfinished jobs, which is the limit",
                "too_many_jobs",
                hint="wait for some to end, run 'sotbus jobs forget ID', or submit an array, which counts as one job",
            )

    def add(self, job: TrackedJob) -> TrackedJob:
        """Store a job under a new ID, and return it. If the same recipient already awaits it, return that job instead.

        *Errors*: Refused if there are too many jobs.
        """
        with self._mutex:
            for known in self.unfinished(job.kind):
                is_same = (known.process, known.status.id) == (job.process, job.status.id)
                if is_same and self._notices.target_for(known.recipient) == self._notices.target_for(job.recipient):
                    return known
            self.check_room()
            job = replace(job, id=self._last_id + 1)
            if job.kind == RUN:
                job = replace(job, status=replace(job.status, log=self._folder.log(job.id)))
            self._store.change(lambda database: _write(database, job))
            self._last_id, self._unfinished[job.id] = job.id, job
            return job

    def update(self, statuses: Iterable[tuple[int, JobStatus]], output: str = "") -> None:
        """Store the new status of each job, by ID, with a notice for each job that has ended.

        A job that has already ended or was forgotten is skipped.

        :param output: the last lines of output, for the notice.
        """

        def write(database: sqlite3.Connection) -> None:
            for job in changed:
                if job.ended and job.recipient:
                    text, fields = notice_text(job, output), notice_fields(job)
                    job = replace(job, notice=self._notices.add(database, job.recipient, text, fields))
                _write(database, job)

        with self._mutex:
            now = time.time()
            changed = [
                replace(job, status=status, ended=now if status.outcome else 0.0)
                for job_id, status in statuses
                if (job := self._unfinished.get(job_id)) is not None and (status != job.status or status.outcome)
            ]
            if changed:
                self._store.change(write)
            for job in changed:
                if job.ended:
                    del self._unfinished[job.id]
                else:
                    self._unfinished[job.id] = job

    def forget(self, job_id: int) -> TrackedJob:
        """Delete a job, and its notice if that is not filed yet. Return the job. *Errors*: NotFound."""

        def delete(database: sqlite3.Connection) -> None:
            database.execute("DELETE FROM jobs WHERE id = ?", (job_id,))
            self._notices.discard(database, job.notice)

        with self._mutex:
            job = self.get(job_id)
            self._store.change(delete)
            self._unfinished.pop(job_id, None)
            return job

    def expire(self, before_s: float) -> None:
        """Delete the jobs that ended before ``before_s`` (seconds since the epoch), and all but the latest others."""
        latest = "SELECT id FROM jobs WHERE ended > 0 AND ended >= ? ORDER BY ended DESC LIMIT ?"
        sql = f"DELETE FROM jobs WHERE ended > 0 AND id NOT IN ({latest})"
        self._store.change(lambda database: database.execute(sql, (before_s, MAX_JOBS)))

    def _select(self, where: str, *values: object) -> list[TrackedJob]:
        return list(map(_from_row, self._store.read(f"SELECT {_COLUMNS} FROM jobs WHERE {where}", values)))


def count_unfinished(path: str) -> int:
    """Count the unfinished jobs in the store at ``path``, for use while no node runs. *Errors*: StoreError."""
    with read_only(path) as database:
        if not database.execute("SELECT 1 FROM sqlite_master WHERE name = 'jobs'").fetchone():
            return 0
        return int(database.execute("SELECT count(*) FROM jobs WHERE ended = 0").fetchone()[0])


def _write(database: sqlite3.Connection, job: TrackedJob) -> None:
    status = asdict(job.status) | {"outcome": job.status.outcome and job.status.outcome.value}
    names = (job.id, job.kind, job.name, job.owner, job.owner_name, job.recipient)
    values = (*names, *(job.process or (0, 0, "", "")), json.dumps(status), job.started, job.ended, job.notice)
    database.execute(f"INSERT OR REPLACE INTO jobs ({_COLUMNS}) VALUES ({', '.join('?' * len(values))})", values)


def _from_row(row: tuple[Any, ...]) -> TrackedJob:
    job_id, kind, name, owner, owner_name, recipient, *process, stored, started, ended, notice = row
    fields = json.loads(stored)
    status = JobStatus(**fields | {"outcome": fields["outcome"] and JobOutcome(fields["outcome"])})
    process_id = ProcessId(*process) if process[0] else None
    return TrackedJob(job_id, kind, name, owner, owner_name, recipient, process_id, status, started, ended, notice)
