"""An agent on a laptop runs jobs on a real Slurm cluster behind a jump host, at the real interval of the queries.

These scenarios need root, Slurm and tcsh, and are skipped without them.
"""

import re
import shlex

from harness.agents import Claude, Codex
from harness.scenario import scenario
from harness.scenarios.extensions import expect_no_turn
from harness.scenarios.job_rules import DIALOGS, add_programs, add_rules, documented, expect_dialog, start
from harness.scenarios.jobs import PROMISE
from harness.terminal import wait_until

ROUNDS_S = 200
"""Long enough for three queries of the cluster."""

TRAIN = '#!/bin/sh\nuntil [ -e "end-$SLURM_JOB_ID" ]; do sleep 0.2; done\necho "$2"\nexit "$1"\n'

ODD = "it's $HOME; `id` !1"


def set_up(box):
    add_programs(box, {"hpc-sbatch": documented("bash")})
    box.run("ssh", "hpc", f"mkdir exp && printf %s {shlex.quote(TRAIN)} > exp/train.sh")
    box.run("sotbus", "setup", "--yes", "--cluster", "hpc")


def next_notice(agent):
    """End the turn, and return the next notice, in the turn that it starts. A fast one may prolong the same turn."""
    agent.respond("done")
    wait_until(lambda: agent.box.model.pending, "a notice", ROUNDS_S)
    agent.next_request()
    return agent.read_mail()


def submit(agent, options, status):
    """Submit a job through the wrapper, and read the wrapper's notice. Return its number and the Slurm ID."""
    said = agent.run(f"sotbus run {options}-- hpc-sbatch exp -J train train.sh {status} {shlex.quote(ODD)}")
    assert PROMISE in said, said
    notice = next_notice(agent)
    assert "One more notice follows when the submitted jobs have ended" in notice, notice
    return re.search(r"started job (\d+)", said)[1], re.search(r"Submitted batch job (\d+)", notice)[1]


@scenario(Claude, Codex, background=True, cluster=True)
def three_slurm_jobs_without_a_dialog(box, kind):
    """Only the first prompt is typed. A dialog would keep a tool call from returning."""
    set_up(box)
    add_rules(box)
    agent = start(box, kind)
    assert "ssh hpc" in agent.request.everything
    for options, status, outcome in (("--expect 2h ", 0, "succeeded"), ("", 3, "failed"), ("", 0, "succeeded")):
        job, number = submit(agent, options, status)
        if status:
            agent.run(f"sotbus track --expect 1s {job}")
            assert "submitted batch jobs that have not all" in (notice := next_notice(agent)), notice
        box.run("ssh", "hpc", f"touch exp/end-{number}")
        notice = next_notice(agent)
        assert f"now ended: 1 {outcome}" in notice, notice
        assert f"slurm:{number}@hpc" in notice, notice
        assert box.run("ssh", "hpc", f"cat exp/slurm-{number}.out").stdout.endswith(f"{ODD}\n")
    assert not agent.terminal.count(DIALOGS[kind])
    agent.end_turn()
    expect_no_turn(box)


@scenario(Claude, Codex, background=True, cluster=True)
def slurm_job_without_the_rule(box, kind):
    """The wrapper needs approval, as does the command that the greeting teaches, which is followed too."""
    set_up(box)
    agent = start(box, kind)
    agent.respond(
        {"run": "sotbus run -- hpc-sbatch exp train.sh 0", "more": {} if kind is Claude else kind.OUTSIDE_SANDBOX}
    )
    agent.terminal.answer(DIALOGS[kind], "Escape")
    agent.expect_idle()
    assert "No jobs" in box.sotbus("jobs")
    agent.begin_turn()
    assert "slurm:4711@hpc" in expect_dialog(agent, "sotbus run -- ssh hpc 'cd exp && sbatch train.sh 0'")
    box.run("ssh", "hpc", "touch exp/end-4711")
    notice = next_notice(agent)
    assert "(slurm:4711@hpc) succeeded" in notice, notice
    assert "hpc:/run/home/ann/exp/slurm-4711.out" in notice, notice
    agent.end_turn()


@scenario(background=True, cluster=True)
def expected_time_covers_the_wrappers_job(box):
    set_up(box)
    agent = start(box, Claude)
    job = re.search(r"started job (\d+)", expect_dialog(agent, "sotbus run --expect 45s -- hpc-sbatch exp train.sh 0"))[
        1
    ]
    assert "Submitted batch job 4711" in next_notice(agent)
    assert "submitted batch jobs that have not all" in next_notice(agent)
    expect_dialog(agent, f"sotbus jobs cancel {job}")
    assert "1 cancelled" in next_notice(agent)
    agent.end_turn()
