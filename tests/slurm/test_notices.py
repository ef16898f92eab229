"""Every way in which a real Slurm job ends gives its session one notice.

Slurm needs over a minute to enforce a time limit, so one fixture runs all jobs at once, and the tests read the mail.
"""

import re
from types import SimpleNamespace

import pytest
from support.doc_examples import check_output, page_section, transcript
from support.slurm_cluster import wait_for
from support.slurm_session import slurm_session

pytestmark = pytest.mark.lab

HOME = "/run/home/ann"
FOREVER = "exec sleep 600"  # Slurm may signal a child first, and its shell would then exit with status 143
UNTIL_GO = "until [ -e go ]; do sleep 1; done"
UNTIL_REQUEUED = f'[ -n "$SLURM_RESTART_COUNT" ] || {FOREVER}'


@pytest.fixture(scope="module")
def agent():
    with slurm_session() as agent:
        yield agent


@pytest.fixture(scope="module")
def ended(agent):
    """The jobs' IDs in Slurm, the notices, and what was seen while the controller was down."""
    cluster, ids = agent.cluster, {}

    def sbatch(name, script, *options):
        ids[name] = agent.sbatch(name, script, *options)

    sbatch("node failure", FOREVER, "--partition=spare", "--no-requeue")
    sbatch("automatic requeue", UNTIL_REQUEUED, "--partition=spare")
    sbatch("requeue", UNTIL_REQUEUED)
    sbatch("cancel running", FOREVER, "--parsable")
    sbatch("cancel pending", "true", "--hold")
    sbatch("outage", f"{UNTIL_GO}; exit 4", "--wait")
    sbatch("success", "echo done", "--output=%x-%j.log")
    sbatch("failure", "exit 3")
    sbatch("array", "case $SLURM_ARRAY_TASK_ID in 3|4|5|11) exit 2;; esac", "--array=1-12%6")
    ids["tracked"] = cluster.submit(UNTIL_GO, "--job-name=tracked", user="bob")
    agent.sotbus("track", f"slurm:{ids['tracked']}")
    sbatch("time limit", f"trap 'exit 0' TERM; {FOREVER} & wait", "--time=1")
    agent.wait_for_notices(3)
    for name in ("time limit", "node failure", "automatic requeue", "requeue", "cancel running", "outage", "tracked"):
        cluster.wait_for_state(ids[name], "RUNNING")

    with cluster.outage():
        for user in ("ann", "bob"):
            cluster.run("touch", "go", user=user)
        refusal = agent.sotbus("track", f"slurm:{ids['success']}", check=False)
        wait_for(lambda: agent.jobs()[ids["outage"]]["trouble"], "a failed query")
        outage = SimpleNamespace(jobs=agent.jobs(), mail=len(agent.mail()), refusal=refusal)

    cluster.fail_node("gpu2")
    cluster.run("scontrol", "requeue", ids["requeue"])
    cluster.run("scancel", ids["cancel pending"])
    agent.sotbus("jobs", "cancel", str(outage.jobs[ids["cancel running"]]["id"]))
    cluster.wait_for_state(ids["node failure"], "NODE_FAIL")
    cluster.wait_for_state(ids["automatic requeue"], "PENDING")
    cluster.run("scontrol", "update", f"JobId={ids['automatic requeue']}", "Partition=all")
    agent.wait_for_notices(len(ids))
    notices = {
        line["sotbus"]["notice"]["name"]: line["sotbus"]["notice"] | {"text": line["msg"]} for line in agent.mail()
    }
    return SimpleNamespace(ids=ids, notices=notices, outage=outage)


@pytest.mark.parametrize(
    ("name", "outcome", "state", "exit_status", "detail"),
    [
        ("success", "succeeded", "COMPLETED", 0, ""),
        ("failure", "failed", "FAILED", 3, ""),
        ("time limit", "failed", "TIMEOUT", None, ""),
        ("cancel pending", "cancelled", "CANCELLED", None, "it never started"),
        ("cancel running", "cancelled", "CANCELLED", None, ""),
        ("node failure", "failed", "NODE_FAIL", None, "reason: NodeDown"),
        ("requeue", "succeeded", "COMPLETED", 0, "requeued once"),
        ("automatic requeue", "succeeded", "COMPLETED", 0, "requeued once"),
        ("array", "failed", "FAILED", None, "12 tasks: 4 FAILED (3-5,11), 8 COMPLETED"),
        ("outage", "failed", "FAILED", 4, ""),
        ("tracked", "succeeded", "COMPLETED", 0, ""),
    ],
)
def test_the_notice_has_slurms_result(ended, name, outcome, state, exit_status, detail):
    notice = ended.notices[name]
    expected = {"outcome": outcome, "state": state, "exit_status": exit_status, "detail": detail}
    assert {key: notice[key] for key in expected} == expected
    assert notice["source"] == f"slurm:{ended.ids[name]}"
    assert all(part in notice["text"] for part in (name, state, detail, notice["log"]))


def test_the_notice_has_the_log_the_duration_and_the_signal(agent, ended):
    notices, ids = ended.notices, ended.ids
    assert notices["success"]["log"] == f"{HOME}/success-{ids['success']}.log"
    assert agent.cluster.outside(notices["success"]["log"]).read_text() == "done\n"
    assert notices["array"]["log"] == f"{HOME}/slurm-{ids['array']}_%a.out"
    assert notices["cancel pending"]["log"] == ""
    assert notices["time limit"]["duration_s"] >= 60
    assert notices["cancel running"]["signal"] == 15


def test_no_job_ends_while_the_controller_is_down(ended):
    outage = ended.outage
    assert outage.mail == sum(bool(job["outcome"]) for job in outage.jobs.values()) == 3
    assert outage.jobs[ended.ids["cancel pending"]]["detail"] == "reason: JobHeldUser"
    assert outage.refusal.returncode == 1
    assert "cannot query slurm" in outage.refusal.stderr


def test_bad_ids_and_failed_submissions_are_errors_at_once(agent, ended):
    for words, error in [
        (("track", "slurm:987654"), "slurm has no job 987654"),
        (("track", "slurm:--help"), "is not a Slurm job ID"),
        (("run", "--", "sbatch", "--partition=none", "--wrap=true"), "no job is tracked"),
    ]:
        done = agent.sotbus(*words, check=False)
        assert done.returncode == 1
        assert error in done.stderr
    assert agent.jobs().keys() == set(ended.ids.values())


def test_each_job_has_one_notice_even_after_a_restart_of_the_node(agent, ended):
    agent.kill_node()
    agent.start_node()
    last = agent.sbatch("last", "true")
    agent.wait_for_notices(len(ended.ids) + 1)
    sources = [line["sotbus"]["notice"]["source"] for line in agent.mail()]
    assert sorted(sources) == sorted(f"slurm:{job}" for job in (*ended.ids.values(), last))


def test_the_documented_recipe_prints_what_the_page_shows(agent, ended):
    """It comes last, because the tests above count the session's jobs and mail."""
    agent.run("printf '#!/bin/sh\\ncase $SLURM_ARRAY_TASK_ID in 7|13) exit 1;; esac\\n' > sweep.sh")
    submit, poll = transcript(page_section("jobs.md", "Slurm"))
    outputs = [agent.run(step.command).stdout for step in (submit, poll)]
    slurm_id = re.search(r"slurm:(\d+)", outputs[0])[1]
    for step, output in zip((submit, poll), outputs, strict=True):
        output = re.sub(rf"(?<=slurm[:-]){slurm_id}|(?<=batch job ){slurm_id}", "4711", output)
        output = re.sub(r"(tracking job|Job) \d+", r"\1 1", output)
        check_output(step, output.replace(HOME, "/home/alice").replace("@ann.", "@alice."))
