"""The fake scheduler under its contract, by itself and behind its guard."""

import pytest

from sotbus.api import JobOutcome
from sotbus.plugin.guards import GuardedScheduler
from sotbus.testing import FakeScheduler, SchedulerContract


@pytest.fixture
def fake():
    return FakeScheduler()


class TestFakeScheduler(SchedulerContract):
    @pytest.fixture
    def scheduler(self, fake):
        return fake

    @pytest.fixture
    def submission(self):
        return ["/usr/bin/fake-submit", "train.sh"]

    @pytest.fixture
    def submit(self, fake):
        def submit(exit_status):
            job_id = fake.submit()
            if exit_status is not None:
                fake.finish(job_id, exit_status)
            return f"submitted {job_id}\n"

        return submit

    @pytest.fixture
    def outage(self, fake):
        return fake.outage()


class TestGuardedScheduler(TestFakeScheduler):
    @pytest.fixture
    def scheduler(self, fake):
        return GuardedScheduler("plugin 'fake'", fake, pytest.fail)


def test_the_fake_tells_a_job_from_a_later_one_with_its_id(fake):
    first = fake.find(fake.submit())
    fake.forget(first.id)
    second = fake.find(fake.submit(job_id=first.id))
    fake.cancel(first)
    assert [job.outcome for job in fake.query([first, second])] == [JobOutcome.UNKNOWN, None]
    assert fake.queries == [[first.id, first.id]]
