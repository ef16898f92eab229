"""Contract tests for a plugin's ``Scheduler``, which follows the jobs of a batch system."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial
from pathlib import Path

import pytest

from sotbus.errors import SotbusError
from sotbus.protocols import JobOutcome, JobStatus, Scheduler, Submitter
from sotbus.testing.io_watch import record_io

LONG_S = 120.0
"""Seconds that a trivial job may take from its submission to its end."""

POLL_S = 0.5

Submit = Callable[[int | None], str]


class SchedulerContract:
    """Subclass as ``class TestMine(SchedulerContract)`` and define the first four fixtures.

    The tests submit about ten jobs and query twice a second, so run them on a test cluster.
    """

    @pytest.fixture
    def scheduler(self) -> Scheduler:
        """The ``Scheduler`` implementation under test."""
        pytest.fail(f"{type(self).__name__} must define the fixture `scheduler`: the scheduler to test")

    @pytest.fixture
    def submission(self) -> Sequence[str]:
        """A command line that would submit a job. It is not run."""
        pytest.fail(f"{type(self).__name__} must define the fixture `submission`: a command line that submits a job")

    @pytest.fixture
    def submit(self) -> Submit:
        """A function that submits a job, and returns the standard output of the submission.

        The job exits with the status that is passed. With None, it does not end until it is cancelled.
        """
        pytest.fail(f"{type(self).__name__} must define the fixture `submit`: a function that submits a job")

    @pytest.fixture
    def outage(self) -> AbstractContextManager[object]:
        """A context manager inside which the batch system does not answer."""
        pytest.fail(f"{type(self).__name__} must define the fixture `outage`: a context manager that stops the system")

    @pytest.fixture
    def unused_id(self) -> str:
        """A well-formed ID that no job has."""
        return "987654"

    def test_it_has_the_members_of_a_scheduler(self, scheduler: Scheduler) -> None:
        assert isinstance(scheduler, Scheduler)
        assert re.fullmatch("[a-z0-9]+", scheduler.name)
        assert scheduler.interval_s > 0

    def test_it_is_not_detected_in_an_empty_environment(self, scheduler: Scheduler, tmp_path: Path) -> None:
        assert scheduler.detect({"PATH": str(tmp_path / "empty")}) is None

    def test_it_recognises_submissions_without_io(self, scheduler: Scheduler, submission: Sequence[str]) -> None:
        assert record_io(lambda: scheduler.is_submission(submission)) == (True, [])
        assert not scheduler.is_submission(["python", "train.py"])
        assert not scheduler.is_submission(["echo", *submission])

    def test_other_output_has_no_job_id(self, scheduler: Scheduler) -> None:
        for line in ("", "\n", "warning: 3 of 4 nodes are busy\n"):
            assert record_io(partial(scheduler.submitted_id, line)) == (None, [])

    def test_an_unused_id_is_not_found(self, scheduler: Scheduler, unused_id: str) -> None:
        assert scheduler.find(unused_id) is None

    @pytest.mark.parametrize("job_id", ["", "--help", "1 2", "1\0", "\udcff"], ids=ascii)
    def test_a_malformed_id_is_refused_or_not_found(self, scheduler: Scheduler, job_id: str) -> None:
        with suppress(SotbusError):
            assert scheduler.find(job_id) is None

    def test_a_job_that_the_system_does_not_know_ends_as_unknown(self, scheduler: Scheduler, unused_id: str) -> None:
        [job] = scheduler.query([JobStatus(unused_id)])
        assert (job.id, job.outcome, job.exit_status) == (unused_id, JobOutcome.UNKNOWN, None)
        assert job.detail

    def test_a_query_reports_each_job_in_order(self, scheduler: Scheduler, submit: Submit) -> None:
        good, bad = _submitted(scheduler, submit(0)), _submitted(scheduler, submit(3))
        jobs = _wait(scheduler, [bad, good, bad])
        assert [(job.id, job.outcome, job.exit_status) for job in jobs] == [
            (bad.id, JobOutcome.FAILED, 3),
            (good.id, JobOutcome.SUCCEEDED, 0),
            (bad.id, JobOutcome.FAILED, 3),
        ]
        assert all(job.state and job.duration_s is not None for job in jobs)

    def test_cancel_ends_only_that_job(self, scheduler: Scheduler, submit: Submit) -> None:
        first, second = (_found(scheduler, submit(None)) for _ in range(2))
        assert first.outcome is None
        scheduler.cancel(first)
        [ended] = _wait(scheduler, [first])
        assert ended.outcome is JobOutcome.CANCELLED
        assert ended.exit_status != 0
        assert scheduler.query([second])[0].outcome is None
        scheduler.cancel(second)

    def test_cancel_does_not_change_the_outcome_of_an_ended_job(self, scheduler: Scheduler, submit: Submit) -> None:
        job = _found(scheduler, submit(0))
        _wait(scheduler, [job])
        with suppress(SotbusError):
            scheduler.cancel(job)
        assert scheduler.query([job])[0].outcome is JobOutcome.SUCCEEDED

    def test_a_submission_is_taken_only_for_a_job_of_its_time(self, scheduler: Scheduler, submit: Submit) -> None:
        """Test ``assume`` and ``survey``, if the scheduler has them."""
        began = time.time()
        job_id = _submitted(scheduler, submit(None)).id
        now, earlier = (began, time.time()), (began - 7200, began - 3600)
        if assume := getattr(scheduler, "assume", None):
            ours, io = record_io(lambda: assume(job_id, *now))
            assert (ours.id, io) == (job_id, [])
            new, old = scheduler.query([ours, assume(job_id, *earlier)])
            assert (bool(new.state), new.outcome, old.state) == (True, None, "")
        if survey := getattr(scheduler, "survey", None):
            submitters = [Submitter(*times, ids=(job_id, "--help")) for times in (now, earlier)]
            statuses, found = survey([JobStatus(job_id)], submitters)
            assert [[job.id for job in jobs] for jobs in (statuses, *found)] == [[job_id], [job_id], []]
        scheduler.cancel(JobStatus(job_id))

    def test_an_outage_is_an_error_and_not_an_end(
        self, scheduler: Scheduler, submit: Submit, outage: AbstractContextManager[object]
    ) -> None:
        job = _found(scheduler, submit(None))
        with outage:
            with pytest.raises(SotbusError):
                scheduler.query([job])
            with pytest.raises(SotbusError):
                scheduler.find(job.id)
        assert scheduler.query([job])[0].outcome is None
        scheduler.cancel(job)


def _submitted(scheduler: Scheduler, output: str) -> JobStatus:
    """Return the status that a node has for a job right after its submission."""
    ids = [job_id for line in output.splitlines(keepends=True) if (job_id := scheduler.submitted_id(line))]
    assert len(ids) == 1, f"expected one job ID in {output!r}"
    return JobStatus(ids[0])


def _found(scheduler: Scheduler, output: str) -> JobStatus:
    job_id = _submitted(scheduler, output).id
    job = scheduler.find(job_id)
    assert job is not None
    assert job.id == job_id
    return job


def _wait(scheduler: Scheduler, jobs: Sequence[JobStatus]) -> Sequence[JobStatus]:
    """Query until all jobs have ended."""
    deadline = time.monotonic() + LONG_S
    jobs = scheduler.query(jobs)
    while not all(job.outcome for job in jobs):
        assert time.monotonic() < deadline, f"not ended within {LONG_S:g} s: {jobs}"
        time.sleep(POLL_S)
        jobs = scheduler.query(jobs)
    return jobs
