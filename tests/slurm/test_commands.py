"""An agent's commands that submit jobs to a real Slurm: wrapper scripts and real submitit."""

import pytest
from support.slurm_agent import slurm_agent
from support.slurm_cluster import slurm_cluster
from support.tools import require_module

pytestmark = pytest.mark.lab

SUBMITIT = """\
import subprocess, submitit
executor = submitit.SlurmExecutor("logs")
executor.update_parameters(time=5)
"""

FILES = {
    "x.sh": "#!/bin/sh\nuntil [ -e go ]; do sleep 0.2; done\nexit 3\n",
    "submit.sh": "#!/bin/sh\nsbatch x.sh\n",
    "chain.sh": """\
#!/bin/sh
prepare=$(sbatch --parsable --job-name=prepare --hold --wrap false)
train=$(sbatch --parsable --job-name=train --dependency=afterok:$prepare x.sh)
sbatch --job-name=evaluate --dependency=afterok:$train x.sh
scontrol release $prepare
""",
    "one.py": SUBMITIT + 'executor.submit(subprocess.check_call, ["./x.sh"])',
    "sweep.py": SUBMITIT + 'executor.map_array(subprocess.check_call, [["./x.sh"], ["true"], ["./x.sh"]])',
    "waits.py": SUBMITIT + "print('result:', executor.submit(pow, 2, 3).result())",
}

COMMANDS = {
    "./submit.sh": "FAILED, exit status 3",
    "env LR=1 sbatch x.sh": "FAILED, exit status 3",
    "bash -lc 'sbatch x.sh'": "FAILED, exit status 3",
    "bash -c 'job=$(sbatch --parsable x.sh)'": "FAILED, exit status 3",
    "sh -c 'echo $(sbatch x.sh) on cluster lab'": '/lab "x.sh" failed',
    "python one.py": "_0_log.err",
    "python sweep.py": "3 tasks: 2 FAILED (0,2), 1 COMPLETED",
}
"""The commands that leave one job behind, and a part of each summary. Only with slurmdbd does sbatch name a cluster."""


@pytest.fixture(scope="module")
def agent():
    require_module("submitit", "submitit")
    with slurm_cluster() as cluster, slurm_agent(cluster) as agent:
        for name, text in FILES.items():
            agent.write(name, text)
        yield agent


@pytest.fixture(scope="module")
def left_behind(agent):
    """The notices of each command, whose job fails only after the first of them."""
    jobs = {command: agent.start(f"-- {command}") for command in COMMANDS}
    for job in jobs.values():
        agent.notice(job)
    agent.run("touch go")
    return dict(zip(jobs, agent.all_notices(*jobs.values()), strict=True))


def kinds(notices):
    return [notice["kind"] for notice in notices]


@pytest.mark.parametrize("command", COMMANDS)
def test_a_job_that_is_left_behind_is_named_and_summed_up_once(left_behind, command):
    ended, summary = left_behind[command]
    assert (ended["outcome"], ended["summary_follows"]) == ("succeeded", True)
    assert (summary["kind"], summary["outcome"], summary["failed"]) == ("job_summary", "failed", 1)
    assert COMMANDS[command] in summary["text"]


def test_submitit_that_waits_for_its_job_gets_one_notice(agent):
    """The job outlives the script by a moment. On an overloaded machine that can be long enough for a summary."""
    for _ in range(10):
        [notices] = agent.all_notices(agent.start("-- python waits.py"))
        assert {notice["outcome"] for notice in notices} == {"succeeded"}
        if len(notices) == 1:
            break
    [ended] = notices
    assert ended["detail"] == ""
    assert ended["text"].endswith("| result: 8")


def test_a_broken_chain_is_reported_once_and_cancelled_as_a_whole(agent):
    job = agent.start("-- ./chain.sh")
    assert "submitted 2 batch jobs that cannot start" in agent.notice(job, "job_stuck")["text"]
    agent.sotbus("jobs", "cancel", str(job))
    [notices] = agent.all_notices(job)
    assert kinds(notices) == ["job", "job_stuck", "job_summary"]
    assert (notices[-1]["failed"], notices[-1]["cancelled"]) == (1, 2)


def test_a_pending_job_that_is_late_has_slurms_reason(agent):
    jobs = [agent.start(f"--expect 2s -- {wrapper} sbatch --begin=now+1day x.sh") for wrapper in ("", "env")]
    for job in jobs:
        agent.notice(job, "job_late")
    agent.notice(jobs[1])
    agent.sotbus("jobs", "cancel", *map(str, jobs))
    direct, wrapped = agent.all_notices(*jobs)
    assert kinds(direct) == ["job_late", "job"]
    assert (direct[0]["state"], direct[0]["detail"]) == ("PENDING", "reason: BeginTime")
    assert direct[1]["outcome"] == "cancelled"
    assert sorted(kinds(wrapped)) == ["job", "job_late", "job_summary"]


def test_sbatch_gets_a_here_document_and_its_notice_names_both_files(agent):
    job = agent.start("-- sbatch --output=x.%j.out --error=x.%J.err <<END\n#!/bin/sh\necho why >&2; exit 4\nEND")
    ended = agent.notice(job)
    errors = ended["log"].removesuffix(".out") + ".err"
    assert (ended["exit_status"], ended["detail"]) == (4, f"error file: {errors}")
    assert agent.cluster.outside(errors).read_text() == "why\n"


def test_a_frozen_controller_holds_up_no_notice_and_leaves_a_submission_in_doubt(agent):
    job = agent.start("-- sh -c 'sbatch --hold --wrap false; touch submitted; until [ -e end ]; do sleep 0.1; done'")
    agent.run("until [ -e submitted ]; do sleep 0.1; done")
    controller = agent.cluster.outside("/run/slurmctld.pid").read_text().strip()
    agent.cluster.run("kill", "-STOP", controller, user="root")
    try:
        unanswered = agent.start("-- ./submit.sh")
        agent.run("touch end")
        ended, timed_out = agent.notice(job), agent.notice(unanswered)
    finally:
        agent.cluster.run("kill", "-CONT", controller, user="root")
    assert "Socket timed out" in timed_out["text"]
    assert "look before submitting again" in timed_out["detail"]
    assert "it only submitted" in ended["detail"]
    agent.cluster.run("scontrol", "release", ended["text"].split()[-1])
    assert agent.notice(job, "job_summary")["failed"] == 1
    agent.run("touch go")
    assert agent.notice(unanswered, "job_summary")["failed"] == 1
