"""The ``slurm`` plugin against real Slurm: the scheduler contract, and Slurm's own kinds of job."""

import pytest
from sotbus_slurm.scheduler import SlurmScheduler
from sotbus_slurm.settings import SlurmSettings
from support.slurm_cluster import USERS, slurm_cluster, wait_for

from sotbus.api import JobOutcome, JobStatus, SotbusError
from sotbus.testing import SchedulerContract

pytestmark = pytest.mark.lab


@pytest.fixture(scope="module")
def cluster():
    with slurm_cluster() as cluster:
        yield cluster


@pytest.fixture
def slurm(cluster, tmp_path):
    return SlurmScheduler(SlurmSettings(programs=cluster.wrappers(tmp_path)))


def follow(slurm, job, condition=lambda job: job.outcome):
    """Query a job until the condition holds, and return its status."""

    def step():
        nonlocal job
        [job] = slurm.query([job])
        return condition(job)

    wait_for(step, f"job {job.id}")
    return job


class TestSlurm(SchedulerContract):
    @pytest.fixture
    def scheduler(self, slurm):
        return slurm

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


def test_a_name_stays_text_and_cannot_forge_a_record(cluster, slurm):
    victim = cluster.submit("true", "--hold")
    name = f"a|b\n{victim}|{victim}|N/A|N/A|N/A|COMPLETED|0|\x1b[2J\t%j\udcff"
    job = cluster.submit("true", "--hold", "--job-name", name, "--output=%x.out")
    forger, other = slurm.query([JobStatus(job), JobStatus(victim)])
    assert forger.name == name.replace("\udcff", "\ufffd")
    assert forger.log == f"{cluster.home()}/{forger.name}.out"
    assert (other.state, other.outcome) == ("PENDING", None)


def test_the_users_variables_change_nothing(cluster, slurm, monkeypatch):
    job = cluster.submit("true", "--hold", f"--array={','.join(str(n * n) for n in range(60))}")
    expected = slurm.find(job)
    assert expected.detail == "60 tasks: 60 PENDING; reason: JobHeldUser"
    variables = (
        "SQUEUE_FORMAT=%i SQUEUE_FORMAT2=name SQUEUE_STATES=R SQUEUE_USERS=bob SQUEUE_PARTITION=spare SQUEUE_NAMES=x "
        "SLURM_TIME_FORMAT=relative SLURM_BITSTR_LEN=8 SLURM_CLUSTERS=other SCANCEL_STATE=RUNNING SCANCEL_INTERACTIVE=1"
    )
    for variable in variables.split():
        monkeypatch.setenv(*variable.split("="))
    assert slurm.query([expected]) == [expected]
    slurm.cancel(expected)
    assert follow(slurm, expected).outcome is JobOutcome.CANCELLED


def test_a_large_array_that_is_cancelled_has_a_short_summary(cluster, slurm):
    job = slurm.find(cluster.submit("[ $SLURM_ARRAY_TASK_ID -lt 2 ] || sleep 600", "--array=0-19999%2"))
    job = follow(slurm, job, lambda job: "2 RUNNING, 2 COMPLETED" in job.detail)
    assert job.state == "RUNNING"
    slurm.cancel(job)
    job = follow(slurm, job)
    assert (job.outcome, job.detail) == (JobOutcome.CANCELLED, "20000 tasks: 19998 CANCELLED (2-19999), 2 COMPLETED")
    assert len(job.memo) < 500


def test_one_task_is_followed_by_itself(cluster, slurm):
    script = "echo $SLURM_JOB_ID; [ $SLURM_ARRAY_TASK_ID = 1 ] && exit 5; sleep 600"
    array = cluster.submit(script, "--array=1-3", "--hold", "--output=%A-%3a-%N-%u-%%")
    first, second = slurm.find(f"{array}_01"), slurm.find(f"{array}_2")
    assert (first.id, first.state) == (f"{array}_1", "PENDING")
    assert slurm.find(f"{array}_4") is None
    cluster.run("scontrol", "release", array)
    first = follow(slurm, first)
    assert (first.exit_status, first.log) == (5, f"{cluster.home()}/{array}-001-gpu1-ann-%")
    assert slurm.find(cluster.outside(first.log).read_text().strip()).id == first.id

    slurm.cancel(follow(slurm, second, lambda job: job.state == "RUNNING"))
    follow(slurm, slurm.find(array), lambda job: job.detail == "3 tasks: 1 FAILED (1), 1 CANCELLED (2), 1 RUNNING")
    cluster.run("scancel", array)


def test_a_heterogeneous_job_has_the_result_of_its_script(cluster, slurm):
    job = cluster.run("sbatch", "--parsable", "-p", "all", ":", "-p", "spare", "--wrap", "exit 6").stdout.strip()
    assert slurm.find(str(int(job) + 1)).id == f"{job}+1"
    ended = follow(slurm, slurm.find(job))
    assert (ended.state, ended.exit_status, ended.log) == ("FAILED", 6, f"{cluster.home()}/slurm-{job}.out")


def test_jobs_of_other_users_and_hidden_partitions_are_followed(cluster, slurm):
    hidden = slurm.find(cluster.submit("true", "--hold", "--partition=secret"))
    foreign = slurm.find(cluster.submit("true", "--hold", user="bob"))
    with pytest.raises(SotbusError, match="denied"):
        slurm.cancel(foreign)
    for jobs in ([hidden], [foreign], [hidden, foreign]):
        assert slurm.query(jobs) == jobs


def test_a_killed_job_has_a_signal_and_a_job_that_cannot_start_has_a_reason(cluster, slurm):
    killed = cluster.submit("kill -KILL $$")
    blocked = JobStatus(cluster.submit("true", f"--dependency=afterok:{killed}"))
    job = follow(slurm, JobStatus(killed))
    assert (job.state, job.exit_status, job.signal) == ("FAILED", None, 9)
    assert follow(slurm, blocked, lambda job: job.detail == "reason: DependencyNeverSatisfied").outcome is None


def test_a_failure_of_the_user_database_is_not_an_end(cluster, slurm, monkeypatch):
    job = slurm.find(cluster.submit("true", "--hold"))
    monkeypatch.setattr("os.getuid", lambda: USERS["ann"])
    assert slurm.query([job]) == [job]
    cluster.run("sed", "-i.saved", "/^ann:/d", "/etc/passwd", user="root")
    try:
        with pytest.raises(SotbusError, match="Invalid user"):
            slurm.query([job])
    finally:
        cluster.run("mv", "/etc/passwd.saved", "/etc/passwd", user="root")


def test_one_query_covers_a_thousand_jobs(cluster, slurm):
    held = cluster.submit("true", "--hold")
    jobs = slurm.query([JobStatus(held), *(JobStatus(str(60_000_000 + n)) for n in range(999))])
    assert [job.outcome for job in jobs] == [None, *[JobOutcome.UNKNOWN] * 999]
