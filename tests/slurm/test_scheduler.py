"""The ``slurm`` plugin against real Slurm: the scheduler contract, and Slurm's own kinds of job."""

import os
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from sotbus_slurm.scheduler import SlurmScheduler
from sotbus_slurm.settings import SlurmSettings
from support.slurm_cluster import USERS, slurm_cluster, wait_for

from sotbus.api import JobOutcome, JobStatus, SotbusError, Submitter
from sotbus.testing import SchedulerContract

pytestmark = pytest.mark.lab


@pytest.fixture(scope="module")
def cluster():
    with slurm_cluster("PartitionName=short Nodes=gpu1 MaxTime=5\nPartitionName=both Nodes=gpu[1-2]\n") as cluster:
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
    def scheduler(self, slurm, cluster, monkeypatch):
        as_submitter = SimpleNamespace(**vars(os) | {"getuid": lambda: USERS[cluster.user]})
        monkeypatch.setattr("sotbus_slurm.programs.os", as_submitter)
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
    assert slurm.query([expected]) == [replace(expected, stuck="JobHeldUser")]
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
        assert slurm.query(jobs) == [replace(job, stuck="JobHeldUser") for job in jobs]


def test_a_killed_job_has_a_signal_and_a_job_that_cannot_start_has_a_reason(cluster, slurm):
    killed = cluster.submit("kill -KILL $$")
    blocked = JobStatus(cluster.submit("true", f"--dependency=afterok:{killed}"))
    job = follow(slurm, JobStatus(killed))
    assert (job.state, job.exit_status, job.signal) == ("FAILED", None, 9)
    assert follow(slurm, blocked, lambda job: job.detail == "reason: DependencyNeverSatisfied").outcome is None


def test_a_failure_of_the_user_database_is_not_an_end(cluster, slurm, monkeypatch):
    job = slurm.find(cluster.submit("true", "--hold"))
    monkeypatch.setattr("os.getuid", lambda: USERS["ann"])
    assert slurm.query([job]) == [replace(job, stuck="JobHeldUser")]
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


@pytest.fixture
def ann(slurm, monkeypatch):
    """The scheduler as it runs for ann on the login node."""
    monkeypatch.setattr("os.getuid", lambda: USERS["ann"])
    system, _, *rest = os.uname()
    monkeypatch.setattr("os.uname", lambda: os.uname_result((system, "login1", *rest)))
    return slurm


def run_in_session(cluster, script):
    """Run a script in a Unix session of its own. Return it as a submitter, and the words of its output."""
    began = time.time()
    session, *words = cluster.run("setsid", "--wait", "sh", "-c", f"echo $$; {script}").stdout.split()
    return Submitter(began, time.time(), int(session)), words


def test_a_submission_is_only_a_new_job_of_this_user(cluster, ann):
    now = time.time()
    own, foreign = cluster.submit("true", "--hold"), cluster.submit("true", "--hold", user="bob")
    assumed = [ann.assume(job, now, time.time()) for job in (own, foreign, "987654")]
    earlier = ann.assume(own, now - 60, now - 59)
    found, *lost = ann.query([*assumed, earlier])
    assert (found.state, found.outcome) == ("PENDING", None)
    for job in lost:
        assert job.outcome is JobOutcome.UNKNOWN
        assert f"no new job {job.id} of yours; it probably went to another cluster" in job.detail
    ann.cancel(earlier)
    assert cluster.states(own) == ["PENDING"]
    ann.cancel(assumed[0])
    assert cluster.states(own) == ["CANCELLED"]


def test_a_survey_finds_the_jobs_of_a_session_and_those_that_are_suggested(cluster, ann):
    tracked = ann.find(cluster.submit("true", "--hold", user="bob"))
    script = "for o in -H '-H --array=1-3' '-H : -H -p spare'; do sbatch --parsable $o --wrap true; done"
    submitter, ids = run_in_session(cluster, script)
    other = cluster.submit("true", "--hold")
    hinted = Submitter(submitter.began, time.time(), ids=(other, tracked.id, "987654", "$(id)", f"{ids[1]}_2"))
    earlier = Submitter(submitter.began - 60, submitter.began - 30, submitter.session, (other,))
    statuses, found = ann.survey([tracked], [submitter, hinted, earlier])
    assert [job.id for job in statuses] == [tracked.id]
    assert [[job.id for job in jobs] for jobs in found] == [ids, [*ids, other], []]  # one ID finds its whole session
    assert [job.state for job in ann.query(found[0])] == ["PENDING"] * 3


def test_a_survey_shows_the_results_of_jobs_that_a_command_waited_for(cluster, ann):
    submitter, _ = run_in_session(cluster, "sbatch --wait --wrap true & srun false; wait")
    [found] = ann.survey([], [submitter])[1]
    assert {follow(ann, job).outcome for job in found} == {JobOutcome.SUCCEEDED, JobOutcome.FAILED}


def test_only_a_job_that_waiting_will_not_start_is_stuck(cluster, slurm):
    held, later = cluster.submit("true", "--hold"), cluster.submit("true", "--begin=now+1day")
    failed, busy = cluster.submit("false"), cluster.submit("sleep 600", "--partition=spare", "--exclusive")
    half = cluster.submit("[ $SLURM_ARRAY_TASK_ID = 1 ]", "--array=1-2")
    orphan = cluster.submit("true", f"--dependency=afterok:{failed}")
    child = cluster.submit("true", f"--dependency=afterany:{orphan}")
    on_orphan = f"Dependency on job {orphan} (DependencyNeverSatisfied)"
    expected = {
        held: "JobHeldUser",
        later: "",
        orphan: "DependencyNeverSatisfied",
        child: on_orphan,
        cluster.submit("true", f"--dependency=afterok:{later}:{child}"): on_orphan,
        cluster.submit("true", f"--dependency=afterok:{later}?afterok:{held}"): "",
        cluster.submit(
            "true", f"--dependency=afterok:{failed}?afterok:{held}"
        ): f"Dependency on job {held} (JobHeldUser)",
        cluster.submit("true", "--array=1-2", f"--dependency=aftercorr:{half}"): "DependencyNeverSatisfied",
        cluster.submit("true", "--partition=short", "--time=60"): "PartitionTimeLimit",
        cluster.submit("true", "--partition=short", "--nodes=2"): "PartitionNodeLimit",
        cluster.submit("true", "--partition=spare"): "",
        cluster.submit("true", "--partition=spare,short", "--time=60"): "",  # it may show PartitionTimeLimit
    }
    for how in ("", "State=SpecialExit"):
        requeued = cluster.submit("sleep 600")
        cluster.wait_for_state(requeued, "RUNNING")
        cluster.run("scontrol", "requeuehold", *how.split(), requeued)
        assert follow(slurm, JobStatus(requeued), lambda job: job.stuck).outcome is None
    jobs = [JobStatus(job) for job in expected]

    def is_settled():
        jobs[:] = slurm.query(jobs)
        assert not any(job.stuck for job in jobs if not expected[job.id])
        return {job.id: job.stuck for job in jobs} == expected

    wait_for(is_settled, "the reasons")
    assert is_settled()
    cluster.run("scontrol", "release", held)
    assert follow(slurm, jobs[0]).stuck == ""
    cluster.run("scancel", busy)


def test_the_paths_are_those_of_the_files_that_slurm_creates(cluster, slurm):
    patterns = ["%J-%j-%A", "%a-%b", "%N-%n-%t-%s", "%u-%x-%%-%%j", "%6J-%3n-%12j-%4s-%4u-%9x", r"\%j-%u", r"a\\b%j"]
    cluster.run("mkdir", "paths")
    jobs = []
    for number, pattern in enumerate(patterns):
        for kind, options in enumerate([["--nodes=2", "--partition=both"], ["--array=13"]]):
            files = [f"--{stream}=paths/{stream}{number}{kind}-{pattern}" for stream in ("output", "error")]
            job = cluster.submit("echo out; echo err >&2", *files, *options)
            jobs.append(JobStatus(f"{job}_13" if kind else job))
    jobs.append(JobStatus(cluster.submit("echo out; echo err >&2", "--error=paths/only-%j")))
    for job in jobs:
        job = follow(slurm, job)
        assert cluster.outside(job.log).read_text() == "out\n"
        assert cluster.outside(job.detail.removeprefix("error file: ")).read_text() == "err\n"


def test_a_list_of_tasks_means_those_tasks_unless_it_is_cut_off(cluster, slurm):
    array = cluster.submit("sleep 600", "--array=1-20%2")
    follow(slurm, JobStatus(array), lambda job: "2 RUNNING" in job.detail)
    for width, job_id in [("", f"{array}_[3-20]"), (str(len(array) + 5), array)]:
        printed = cluster.run("squeue", "-h", "-t", "pending", "-j", array, "-o", f"%{width}i").stdout.strip()
        assert slurm.find(printed).id == slurm.assume(printed).id == job_id
    assert slurm.find(f"{array}_[1-20%2]").id == array
    some = slurm.find(f"{array}_[2-12:2]")
    slurm.cancel(some)
    assert follow(slurm, some).detail.startswith("6 tasks: 1 CANCELLED (2), 5 unknown (4-12:2); any other tasks")
    assert cluster.states(f"{array}_1") == ["RUNNING"]
    cluster.run("scancel", array)
