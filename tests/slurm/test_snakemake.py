"""Real Snakemake with its Slurm executor, which needs a real slurmdbd. ``make slurm-slow`` runs this."""

import os

import pytest
from support.slurm_accounting import add_accounting
from support.slurm_agent import slurm_agent
from support.slurm_cluster import slurm_cluster, wait_for
from support.tools import skip_or_fail

pytestmark = [pytest.mark.lab, pytest.mark.slow]

SNAKEMAKE = os.environ.get("SOTBUS_TEST_SNAKEMAKE", "")
"""The virtual environment that has Snakemake."""

SNAKEFILE = """\
rule all:
    input: "a.txt", "b.txt"
rule make:
    output: "{name}.txt"
    shell: "%s; touch {output}"
"""

OPTIONS = "--executor slurm --jobs 2 --slurm-init-seconds-before-status-checks 2 --seconds-between-status-checks 2"


@pytest.fixture(scope="module")
def agent():
    if not SNAKEMAKE:
        skip_or_fail("needs Snakemake: run 'make slurm-slow'")
    with slurm_cluster("", SNAKEMAKE) as cluster:
        add_accounting(cluster)
        with slurm_agent(cluster) as agent:
            yield agent


def start_workflow(agent, folder, rule):
    agent.run(f"mkdir {folder}")
    agent.write(f"{folder}/Snakefile", SNAKEFILE % rule)
    return agent.start(f"-- {SNAKEMAKE}/bin/snakemake --snakefile {folder}/Snakefile --directory {folder} {OPTIONS}")


def test_a_workflow_that_succeeds_gets_one_notice(agent):
    [[ended]] = agent.all_notices(start_workflow(agent, "good", "true"))
    assert (ended["outcome"], ended["detail"]) == ("succeeded", "")


def test_a_workflow_that_fails_gets_one_notice_with_the_rules_log(agent):
    [[ended]] = agent.all_notices(start_workflow(agent, "bad", "test {wildcards.name} = a"))
    assert ended["outcome"] == "failed"
    assert ended["detail"].startswith("it submitted 1 batch job that did not succeed")
    assert "; log: /run/home/ann/bad/.snakemake/slurm_logs/rule_make/b/" in ended["text"]


def test_the_jobs_that_outlive_a_cancelled_workflow_are_followed(agent):
    job = start_workflow(agent, "long", "touch {wildcards.name}.runs; sleep 600")
    folder = agent.cluster.outside("/run/home/ann/long")
    wait_for(lambda: len(list(folder.glob("*.runs"))) == 2, "the start of both rules", 300)
    agent.sotbus("jobs", "cancel", str(job))
    ended = agent.notice(job)
    assert ended["outcome"] == "cancelled"
    assert ended["detail"].startswith("it left 2 batch jobs unfinished")
    agent.sotbus("jobs", "cancel", str(job))
    [[_, summary]] = agent.all_notices(job)
    assert summary["cancelled"] == 2
    assert not agent.run("squeue --noheader").stdout
