"""``sotbus jobs log`` for the jobs of a real Slurm, on its login node and from a laptop."""

import json

import pytest
from support.remote_cluster import laptop_session, remote_cluster
from support.slurm_agent import slurm_agent
from support.slurm_cluster import USERS, Machine, wait_for
from support.slurm_session import SlurmSession, open_shell

pytestmark = pytest.mark.lab

LAPTOP_CONFIG = 'plugins = ["filesystem", "slurm"]\n[plugin.slurm]\ninterval_s = 0.5\nclusters = ["hpc-tcsh"]\n'

HOSTILE = "$(touch ran) `touch ran`;'\"!! *.out"


@pytest.fixture(scope="module")
def remote():
    with remote_cluster() as remote:
        yield remote


@pytest.fixture(scope="module")
def on_login(remote):
    with open_shell(remote.cluster) as shell:
        try:
            yield SlurmSession(remote.cluster, shell)
        finally:
            shell.kill()


@pytest.fixture(scope="module")
def on_laptop(remote):
    with laptop_session(remote, LAPTOP_CONFIG) as session:
        yield session


class Place:
    """A session that tracks the jobs of one user of the cluster."""

    def __init__(self, cluster, session, user, suffix):
        self.cluster = cluster
        self.session = session
        self.user = user
        self._suffix = suffix

    def track(self, script, *options):
        """Submit and track a job. Return its number, and its ID in Slurm."""
        slurm_id = self.cluster.submit(script, *options, user=self.user)
        tracked = self.session.sotbus("track", "--json", f"slurm:{slurm_id}{self._suffix}")
        return str(json.loads(tracked.stdout)["id"]), slurm_id

    def log(self, *words):
        return self.session.sotbus("jobs", "log", *words, check=False)


@pytest.fixture(params=["on_login", "on_laptop"])
def place(request, remote):
    session = request.getfixturevalue(request.param)
    if request.param == "on_login":
        return Place(remote.cluster, session, "ann", "")
    return Place(remote.cluster, session, "bob", "@hpc-tcsh")


def test_a_log_is_awaited_and_followed_until_the_job_ends(place):
    job, slurm_id = place.track("echo first; until [ -e go ]; do sleep 0.2; done; printf last", "--hold", "-o", HOSTILE)
    early = place.log(job)
    assert (early.returncode, early.stdout, "--follow" in early.stderr) == (1, "", True)
    place.session.run(f"sotbus jobs log {job} --follow > copy & reader=$!")
    place.cluster.run("scontrol", "release", slurm_id, user="root")
    wait_for(lambda: place.session.run("cat copy").stdout == "first\n", "the first line")
    place.cluster.run("touch", "go", user=place.user)
    assert place.session.run("wait $reader && cat copy").stdout == place.log(job).stdout == "first\nlast"
    assert place.cluster.run("test", "-e", "ran", user=place.user, check=False).returncode == 1

    place.cluster.run("chmod", "0", HOSTILE, user=place.user)
    assert "permission denied" in place.log(job).stderr.lower()
    place.cluster.run("rm", "-f", HOSTILE, user=place.user)
    assert "does not exist" in place.log(job).stderr


def test_an_array_has_a_log_for_each_task(place):
    job, _ = place.track("echo task $SLURM_ARRAY_TASK_ID", "--array=3,12")
    assert place.log(job, "--task", "12", "--follow").stdout == "task 12\n"
    assert place.log(job, "--task", "3").stdout == "task 3\n"
    for options in ((), ("--task", "4"), ("--task", "../3")):
        refused = place.log(job, *options)
        assert (refused.returncode, refused.stdout, "3,12" in refused.stderr) == (1, "", True), refused


def test_an_agent_cannot_name_a_file_as_the_log_of_its_job(remote):
    remote.cluster.run("sh", "-c", "echo confidential > secret", user="bob")
    with slurm_agent(Machine(remote.cluster.pid, {"bob": USERS["bob"]})) as agent:
        agent.sbatch("reader", "true", "--hold", "--output=secret")
        refused = agent.sotbus("jobs", "log", "1", check=False)
    assert (refused.returncode, refused.stdout, "/run/home/bob/secret" in refused.stderr) == (1, "", True)
