"""The fixtures that put a ``FakeScheduler`` under the scheduler contract."""

import pytest

from sotbus.testing import SchedulerContract


class FakeSchedulerContract(SchedulerContract):
    """The contract for the scheduler that the fixture ``fake`` returns."""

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
