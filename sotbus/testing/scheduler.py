"""A fake batch system, usable without pytest or trio."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace

from sotbus.errors import SotbusError
from sotbus.protocols import JobOutcome, JobStatus


class FakeScheduler:
    """A fake ``Scheduler`` whose jobs are in memory and end when the test says so.

    Its submission command is ``NAME-submit``, which must print ``submitted ID``. :meth:`detect` finds it if the
    environment has ``FAKE_SCHEDULER``.

    ``jobs`` holds the current statuses by ID. ``queries`` holds the IDs of each call of :meth:`query`, including those
    that failed. While ``is_down`` is true, :meth:`find`, :meth:`query` and :meth:`cancel` raise SotbusError.
    """

    def __init__(self, name: str = "fake", *, interval_s: float = 30.0) -> None:
        self.name = name
        self.interval_s = interval_s
        self.jobs: dict[str, JobStatus] = {}
        self.queries: list[list[str]] = []
        self.is_down = False
        self._serials = itertools.count(1)

    def __repr__(self) -> str:
        return f"<FakeScheduler {self.name}: {len(self.jobs)} jobs>"

    def submit(self, name: str = "job", *, job_id: str = "", log: str = "") -> str:
        """Add a running job, and return its ID. Pass the ``job_id`` of an earlier job to reuse that ID."""
        serial = str(next(self._serials))
        job = JobStatus(job_id or serial, "RUNNING", name=name, log=log, memo=serial)
        self.jobs[job.id] = job
        return job.id

    def finish(self, job_id: str, exit_status: int = 0, *, duration_s: float = 1.0) -> None:
        """End a job as if its command had exited. For any other end, replace its entry in ``jobs``."""
        outcome = JobOutcome.FAILED if exit_status else JobOutcome.SUCCEEDED
        self.jobs[job_id] = replace(
            self.jobs[job_id], state=outcome.name, outcome=outcome, exit_status=exit_status, duration_s=duration_s
        )

    def forget(self, job_id: str) -> None:
        """Drop every trace of a job, as a batch system does some time after its end."""
        del self.jobs[job_id]

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Set ``is_down`` inside a ``with`` block."""
        self.is_down = True
        try:
            yield
        finally:
            self.is_down = False

    def detect(self, environ: Mapping[str, str]) -> Mapping[str, str] | None:
        return {} if "FAKE_SCHEDULER" in environ else None

    def is_submission(self, argv: Sequence[str]) -> bool:
        return bool(argv) and os.path.basename(argv[0]) == f"{self.name}-submit"

    def submitted_id(self, line: str) -> str | None:
        words = line.split()
        return words[1] if len(words) == 2 and words[0] == "submitted" else None

    def find(self, job_id: str) -> JobStatus | None:
        self._check_up()
        return self.jobs.get(job_id)

    def query(self, jobs: Sequence[JobStatus]) -> Sequence[JobStatus]:
        self.queries.append([job.id for job in jobs])
        self._check_up()
        return [
            self._current(job) or replace(job, state="", outcome=JobOutcome.UNKNOWN, detail="the job was forgotten")
            for job in jobs
        ]

    def cancel(self, job: JobStatus) -> None:
        self._check_up()
        if (current := self._current(job)) and current.outcome is None:
            self.jobs[job.id] = replace(current, state="CANCELLED", outcome=JobOutcome.CANCELLED)

    def _current(self, job: JobStatus) -> JobStatus | None:
        """Return a job's status, or None if the job was forgotten or its ID was reused."""
        current = self.jobs.get(job.id)
        return current if current and job.memo in ("", current.memo) else None

    def _check_up(self) -> None:
        if self.is_down:
            raise SotbusError(f"the scheduler {self.name} is down")
