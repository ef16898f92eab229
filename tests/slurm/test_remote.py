"""Slurm over ssh: a node on a laptop follows the jobs of a real cluster behind a real jump host."""

import json
import os
import shlex
import subprocess
import time
from collections import Counter
from contextlib import contextmanager

import pytest
from sotbus_slurm.scheduler import SlurmScheduler
from sotbus_slurm.settings import SlurmSettings
from sotbus_ssh.remote import RemoteShell
from support.doc_examples import code_blocks, page_section
from support.remote_cluster import DESTINATIONS, laptop_session, remote_cluster
from support.slurm_cluster import USERS, wait_for

from sotbus.testing import SchedulerContract

pytestmark = pytest.mark.lab

ROUND_S = 0.5

CONFIG = f"""\
plugins = ["filesystem", "slurm"]
[human]
inbox = "human"
[plugin.slurm]
interval_s = {ROUND_S}
clusters = ["hpc", "hpc-tcsh", "modules-tcsh"]
"""

HOSTILE = "$(touch ran) `touch ran`;touch ran|'\"!! *"


@pytest.fixture(scope="module")
def remote():
    with remote_cluster() as remote, pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{remote.bin}:{os.environ['PATH']}")
        for user in USERS:
            write = r"mkdir exp && printf '#!/bin/sh\necho trained\nexit 3\n' > exp/x.sh"
            remote.cluster.run("sh", "-c", write, user=user)
        yield remote


@pytest.fixture(scope="module")
def agent(remote):
    with laptop_session(remote, CONFIG) as agent:
        yield agent
        assert set(Counter((event(mail)["job"], event(mail)["kind"]) for mail in agent.mail()).values()) <= {1}


def event(mail):
    return mail["sotbus"]["notice"]


def start(agent, *words):
    """Run a command of sotbus that tracks a job, and return that job."""
    return json.loads(agent.sotbus(words[0], "--json", *words[1:]).stdout)


def hold(agent, host, *options):
    """Submit a job that fails with status 3 once it is released."""
    return start(agent, "run", "--", "ssh", host, f"cd exp && sbatch --hold {' '.join(options)} x.sh")


def slurm_id(job):
    return job["source"].removeprefix("slurm:").partition("@")[0]


def finish(remote, job):
    remote.cluster.run("scontrol", "release", slurm_id(job), user="root")
    remote.cluster.wait_for_state(slurm_id(job), "FAILED")


def listed(agent, job):
    return agent.jobs()[job["source"].removeprefix("slurm:")]


def about(job, mails, kind="job"):
    return [mail for mail in mails if (event(mail)["job"], event(mail)["kind"]) == (job["id"], kind)]


def the_notice(agent, job, kind="job"):
    mails = agent.mail()
    while not about(job, mails, kind):
        mails = agent.wait_for_notices(len(mails) + 1)
    [mail] = about(job, mails, kind)
    return mail


def assert_failed(agent, job):
    fields = event(the_notice(agent, job))
    assert (fields["outcome"], fields["state"], fields["exit_status"]) == ("failed", "FAILED", 3)


def cancel(agent, job):
    agent.sotbus("jobs", "cancel", job["source"])
    assert event(the_notice(agent, job))["outcome"] == "cancelled"


@contextmanager
def rounds_on(host, agent, remote):
    """Keep a job on a cluster, and yield a function that waits until the node has begun some more rounds there."""
    job = hold(agent, host)

    def wait(count):
        enough = remote.logins(host) + count
        wait_for(lambda: remote.logins(host) >= enough, f"{count} rounds")

    yield wait
    cancel(agent, job)


@pytest.mark.parametrize("name", DESTINATIONS)
def test_one_login_finds_slurm(remote, name):
    before = remote.logins(name)
    with RemoteShell(name).login(60) as session:
        assert session.uid == USERS[DESTINATIONS[name].user]
        assert session.run(["sinfo", "-h", "-p", "spare", "-o", "%N"], {}, (), 60).stdout == b"gpu2\n"
    assert remote.logins(name) == before + 1


class TestOverSsh(SchedulerContract):
    @pytest.fixture
    def scheduler(self, remote):
        return SlurmScheduler(SlurmSettings(clusters=("modules-tcsh",))).clusters["modules-tcsh"]

    @pytest.fixture
    def submission(self):
        return ["ssh", "modules-tcsh", "cd exp && sbatch x.sh"]

    @pytest.fixture
    def submit(self):
        def submit(status):
            script = "sleep 600" if status is None else f"exit {status}"
            return subprocess.check_output(["ssh", "hpc-tcsh", f"sbatch --wrap '{script}'"], text=True)

        return submit

    @pytest.fixture
    def outage(self, remote):
        return remote.outage()


@pytest.mark.parametrize("host", ["hpc", "hpc-tcsh"])
def test_a_submission_over_ssh_is_followed(agent, remote, host):
    job = start(agent, "run", "--", "ssh", host, "cd exp && sbatch x.sh")
    assert job["source"] == f"slurm:{slurm_id(job)}@{host}"
    assert_failed(agent, job)
    log = f"{remote.cluster.home(DESTINATIONS[host].user)}/exp/slurm-{slurm_id(job)}.out"
    assert f"\nLog: {host}:{log}" in the_notice(agent, job)["msg"]
    assert remote.cluster.outside(log).read_text() == "trained\n"


def test_a_tracked_job_keeps_its_name_and_path_as_text_and_can_be_cancelled(agent, remote):
    home = remote.cluster.home("bob")
    remote.cluster.run("mkdir", HOSTILE, user="bob")
    options = ("--hold", f"--job-name={HOSTILE}", f"--chdir={home}/{HOSTILE}", "--output=%x.out")
    job = start(agent, "track", f"slurm:{remote.cluster.submit('true', *options, user='bob')}@modules-tcsh")
    assert (job["name"], job["state"]) == (HOSTILE, "PENDING")
    assert job["log"] == f"modules-tcsh:{home}/{HOSTILE}/{HOSTILE}.out"
    cancel(agent, job)
    assert remote.cluster.states(slurm_id(job)) == ["CANCELLED"]
    for machine in (remote.cluster, agent.cluster):
        assert not list(machine.outside("/run/home").rglob("ran"))


def test_the_documented_wrapper_is_followed(agent, remote):
    [wrapper] = code_blocks(page_section("jobs.md", "Permissions and sandboxes"), "bash")
    agent.run(f"printf %s {shlex.quote(wrapper)} > hpc-sbatch && chmod +x hpc-sbatch")
    job = start(agent, "run", "--expect", "2h", "--", "./hpc-sbatch", "exp", "--hold", "-J", HOSTILE, "x.sh")
    assert event(the_notice(agent, job))["summary_follows"]
    [submitted] = (each for each in agent.jobs().values() if each.get("parent") == job["id"])
    finish(remote, submitted)
    summary = the_notice(agent, job, "job_summary")
    assert (event(summary)["outcome"], event(summary)["failed"]) == ("failed", 1)
    assert f'@hpc "{HOSTILE}" failed' in summary["msg"]
    assert "log: hpc:/run/home/ann/exp/slurm-" in summary["msg"]


def test_the_jobs_of_a_script_are_cancelled_together(agent, remote):
    job = start(
        agent, "run", "--expect", "2h", "--", "ssh", "hpc", "for n in 1 2 3; do sbatch -b now+1day exp/x.sh; done"
    )
    wait_for(lambda: sum(each.get("parent") == job["id"] for each in agent.jobs().values()) == 3, "three jobs")
    agent.sotbus("jobs", "cancel", str(job["id"]))
    assert event(the_notice(agent, job, "job_summary"))["cancelled"] == 3


@pytest.mark.parametrize(
    "script",
    [
        "ssh hpc 'a=$(sbatch --parsable {0}); sbatch {0}'",
        "ssh hpc-tcsh 'sbatch --quiet {0}; sbatch {0}'",
        "a=$(ssh hpc sbatch --parsable {0} | tail -n 1); ssh hpc sbatch -d afterok:$a {0}",
        "for n in a b; do echo $n: $(ssh hpc sbatch --parsable {0}); done; echo done",
    ],
)
def test_the_jobs_whose_ids_a_script_hides_or_labels_are_followed_and_no_others(agent, remote, script):
    other = remote.cluster.submit("true", "--hold")
    job = start(agent, "run", "--expect", "2h", "--", "sh", "-c", script.format("-b now+1day exp/x.sh"))
    wait_for(lambda: any(each.get("parent") == job["id"] for each in agent.jobs().values()), "its jobs")
    agent.sotbus("jobs", "cancel", str(job["id"]))
    assert event(the_notice(agent, job, "job_summary"))["cancelled"] == 2
    assert remote.cluster.states(other) == ["PENDING"]


def test_what_ssh_may_have_left_behind_is_not_covered_by_its_success(agent):
    job = start(agent, "run", "--", "ssh", "hpc", "nohup sleep 5 >/dev/null 2>&1 &")
    assert "on the other host, no notice covers that" in the_notice(agent, job)["msg"]


def test_a_name_without_its_cluster_gets_the_form_with_one(agent):
    for words in (("track",), ("jobs", "cancel")):
        assert "slurm:ID@hpc" in agent.sotbus(*words, "slurm:1", check=False).stderr


def test_an_outage_ends_in_one_true_notice(agent, remote):
    job = hold(agent, "hpc")
    with remote.outage():
        finish(remote, job)
        wait_for(lambda: listed(agent, job)["trouble"], "a failed query")
        assert not about(job, agent.mail())
    assert_failed(agent, job)


def test_a_sleep_ends_in_one_true_notice(agent, remote):
    job, before = hold(agent, "hpc"), remote.logins("hpc")
    wait_for(lambda: remote.logins("hpc") > before, "a round")
    agent.signal_node("STOP")
    try:
        with remote.outage():
            finish(remote, job)
    finally:
        agent.signal_node("CONT")
    assert_failed(agent, job)


def test_a_restart_ends_in_one_true_notice(agent, remote):
    job = hold(agent, "hpc-tcsh")
    agent.kill_node()
    finish(remote, job)
    agent.start_node()
    assert_failed(agent, job)


def test_a_round_is_one_login_and_a_cluster_without_jobs_gets_none(agent, remote):
    job = hold(agent, "hpc")
    with rounds_on("hpc", agent, remote) as wait:
        began, idle = time.monotonic(), remote.logins("hpc-tcsh")
        wait(4)
        assert time.monotonic() - began > 3 * ROUND_S
        assert remote.logins("hpc-tcsh") == idle
    cancel(agent, job)


@pytest.mark.parametrize(
    ("name", "error"),
    [
        ("slurm:1@modules", "is not a configured cluster"),
        ("slurm:1@-oProxyCommand=touch ran", "is not a configured cluster"),
        ("slurm:1;touch ran@hpc", "is not a Slurm job ID"),
        ("slurm:--help@hpc", "is not a Slurm job ID"),
    ],
)
def test_a_bad_name_is_refused_before_ssh_runs(agent, remote, name, error):
    before = remote.logins("jump")
    assert error in agent.sotbus("track", name, check=False).stderr
    assert agent.sotbus("jobs", "cancel", name, check=False).returncode
    assert remote.logins("jump") == before


def test_a_refused_key_is_tried_once_and_reported_to_the_person(agent, remote):
    job, before = hold(agent, "hpc"), remote.refusals("hpc")
    with rounds_on("hpc-tcsh", agent, remote) as wait, remote.refusing("hpc"):
        wait_for(lambda: "Permission denied" in listed(agent, job)["trouble"], "a refused login")
        for words in (("track", "slurm:1@hpc"), ("jobs", "cancel", job["source"])) * 2:
            assert "Permission denied" in agent.sotbus(*words, check=False).stderr
        wait(2)
        wait_for(lambda: "the cluster hpc" in agent.sotbus("human", "log").stdout, "the report of a stall")
        inbox = agent.sotbus("human", "log").stdout
        assert remote.refusals("hpc") == before + 1
    assert "without a prompt" in inbox
    assert "sotbus node restart" in inbox
    finish(remote, job)
    agent.kill_node()
    agent.start_node()
    assert_failed(agent, job)


@pytest.mark.parametrize("first", ["track", "cancel"])
def test_a_key_that_is_refused_between_two_rounds_is_tried_once(remote, first):
    with laptop_session(remote, CONFIG.replace(str(ROUND_S), "3600")) as agent:
        job, before = hold(agent, "hpc"), remote.refusals("hpc")
        with remote.refusing("hpc"):
            requests = [("track", "slurm:1@hpc")] * (first == "track") + [("jobs", "cancel", job["source"])] * 3
            for words in requests:
                assert "Permission denied" in agent.sotbus(*words, check=False).stderr
            wait_for(lambda: remote.refusals("hpc") > before, "the record of the refusal")
        assert remote.refusals("hpc") == before + 1


def test_track_says_when_it_has_not_checked_an_id(remote):
    with laptop_session(remote, CONFIG.replace(str(ROUND_S), "3600")) as agent:
        *checked, last = (agent.sotbus("track", "slurm:99999@hpc", check=False).stderr for _ in range(4))
        assert all("hpc has no job 99999" in errors for errors in checked)
        assert "not checked until the next query of hpc" in last


def test_a_submission_that_needs_a_login_shell_says_so(agent):
    refused = agent.run("sotbus run -- ssh modules-tcsh sbatch exp/x.sh", check=False)
    assert (refused.returncode, "ssh modules-tcsh \"bash -lc 'COMMAND'\"" in refused.stderr) == (1, True)
