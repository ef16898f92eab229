"""The fake scheduler under its contract, by itself and behind its guard."""

import pytest
from support.plugins.fake_scheduler import FakeSchedulerContract

from sotbus.api import JobOutcome, JobStatus, Submitter
from sotbus.plugin.guards import GuardedScheduler
from sotbus.testing import FakeScheduler


@pytest.fixture
def fake():
    return FakeScheduler()


class TestFakeScheduler(FakeSchedulerContract):
    pass


class TestGuardedScheduler(FakeSchedulerContract):
    @pytest.fixture
    def scheduler(self, fake):
        return GuardedScheduler("plugin 'fake'", fake, pytest.fail)

    def test_a_submission_is_taken_only_for_a_job_of_its_time(self, scheduler):
        """The guard supplies the optional members that the fake lacks."""
        assert (scheduler.has("assume"), scheduler.assume("7", 1, 2)) == (False, JobStatus("7"))
        assert scheduler.survey([], [Submitter(1, 2, ids=("7",))]) == ([], [[]])


def test_the_fake_tells_a_job_from_a_later_one_with_its_id(fake):
    first = fake.find(fake.submit())
    fake.forget(first.id)
    second = fake.find(fake.submit(job_id=first.id))
    fake.cancel(first)
    assert [job.outcome for job in fake.query([first, second])] == [JobOutcome.UNKNOWN, None]
    assert fake.queries == [[first.id, first.id]]
