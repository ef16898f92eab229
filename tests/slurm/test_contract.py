"""The ``slurm`` plugin under the scheduler contract, against real Slurm."""

import pytest
from sotbus_slurm.scheduler import SlurmScheduler
from sotbus_slurm.settings import SlurmSettings
from support.slurm_cluster import slurm_cluster

from sotbus.testing import SchedulerContract

pytestmark = pytest.mark.lab


@pytest.fixture(scope="module")
def cluster():
    with slurm_cluster() as cluster:
        yield cluster


class TestSlurm(SchedulerContract):
    @pytest.fixture
    def scheduler(self, cluster, tmp_path):
        return SlurmScheduler(SlurmSettings(programs=cluster.wrappers(tmp_path)))

    @pytest.fixture
    def submission(self):
        return ["/usr/bin/sbatch", "--array=1-3", "sweep.sh"]

    @pytest.fixture
    def submit(self, cluster):
        return lambda status: (
            cluster.run("sbatch", "--wrap", "sleep 600" if status is None else f"exit {status}").stdout
        )

    @pytest.fixture
    def outage(self, cluster):
        return cluster.outage()
