"""Submissions to a real Slurm that are not a plain ``sbatch`` whose job will run."""

import pytest
from support.slurm_cluster import wait_for
from support.slurm_session import slurm_session

pytestmark = pytest.mark.lab

SECOND_CONTROLLER = """\
mkdir /var/spool/other
sed 's/ClusterName=lab/ClusterName=other\\nSlurmctldPort=7817/; s,spool/ctld,spool/other,; s,slurmctld\\.,other.,
     s/Port=682/Port=782/' /etc/slurm/slurm.conf > /etc/slurm/other.conf
echo FirstJobId=$1 >> /etc/slurm/other.conf
SLURM_CONF=/etc/slurm/other.conf slurmctld
"""


@pytest.fixture(scope="module")
def agent():
    with slurm_session() as agent:
        yield agent


def wait_for_text(agent, *parts):
    wait_for(lambda: any(all(part in line["msg"] for part in parts) for line in agent.mail()), f"mail with {parts}")


def test_a_job_on_another_cluster_is_not_taken_for_a_job_of_that_number_here(agent):
    cluster = agent.cluster
    foreign = cluster.submit("true", user="bob")
    cluster.run("sh", "-ec", SECOND_CONTROLLER, "sh", foreign, user="root")
    other = {"SLURM_CONF": "/etc/slurm/other.conf"}
    wait_for(lambda: cluster.run("squeue", environ=other, check=False).returncode == 0, "the second controller")
    done = agent.run("SLURM_CONF=/etc/slurm/other.conf sotbus run -- sbatch --wrap true", check=False)
    assert (done.returncode, done.stdout) == (1, f"Submitted batch job {foreign}\n")
    assert "it probably went to another cluster" in done.stderr
    assert foreign not in agent.jobs()


def test_the_job_of_a_wrapper_that_prints_nothing_is_followed(agent):
    script = "sbatch --job-name=inner --error=inner.err --wrap 'until [ -e go ]; do sleep 0.2; done; exit 3' >/dev/null"
    agent.sotbus("run", "--expect", "1h", "--name", "wrapper", "--", "sh", "-c", script)
    wait_for_text(agent, '"wrapper"', "slurm:")
    agent.run("touch go")
    wait_for_text(agent, "failed", "inner.err")


def test_a_job_whose_dependency_has_failed_is_reported_and_can_be_cancelled_by_its_id(agent):
    failed = agent.cluster.submit("false")
    done = agent.sotbus("run", "--expect", "1h", "--", "sbatch", f"--dependency=afterok:{failed}", "--wrap", "true")
    job = f"slurm:{done.stdout.split()[3]}"
    wait_for_text(agent, job, "DependencyNeverSatisfied")
    agent.sotbus("jobs", "cancel", job)
    wait_for_text(agent, job, "it never started")


def test_an_array_is_tracked_as_squeue_prints_it(agent):
    array = agent.cluster.submit("true", "--array=1-20%4", "--begin=now+1day")
    agent.run(f"sotbus track slurm:$(squeue --noheader --jobs={array} --format=%i)")
    agent.sotbus("jobs", "cancel", f"slurm:{array}")
    wait_for_text(agent, f"slurm:{array}", "20 tasks: 20 CANCELLED")


def test_a_submission_that_times_out_is_unknown(agent):
    cluster = agent.cluster
    controller = cluster.outside("/run/slurmctld.pid").read_text().strip()
    cluster.run("kill", "-STOP", controller, user="root")
    try:
        done = agent.sotbus("run", "--", "sbatch", "--wrap", "true", check=False)
    finally:
        cluster.run("kill", "-CONT", controller, user="root")
    assert "Socket timed out" in done.stderr
    assert "look before submitting again" in done.stderr
