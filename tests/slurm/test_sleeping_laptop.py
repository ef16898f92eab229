"""A laptop that sleeps from just after a submission until the cluster has purged the job. See ``make slurm-slow``.

The node keeps its real intervals, so it has not seen the job when it falls asleep.
"""

import time

import pytest
from sotbus_slurm.tracking import FRESH_S
from support.remote_cluster import laptop, remote_cluster
from support.slurm_accounting import add_accounting
from support.slurm_agent import slurm_agent
from support.slurm_cluster import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.slow]

CONFIG = 'plugins = ["filesystem", "slurm"]\n[plugin.slurm]\nclusters = ["hpc"]\n'


@pytest.mark.parametrize("has_accounting", [True, False])
def test_each_purged_job_ends_in_one_true_notice(has_accounting):
    with remote_cluster("MinJobAge=2\n") as remote, laptop(remote) as machine:
        if has_accounting:
            add_accounting(remote.cluster)
        with slurm_agent(machine, CONFIG) as agent:
            agent.write("submit.sh", "#!/bin/sh\nssh hpc \"sbatch --wrap 'exit 4'\"\n")
            wrapper = agent.start("-- ./submit.sh")
            assert agent.notice(wrapper)["summary_follows"]
            direct = agent.start("-- ssh hpc \"sbatch --wrap 'exit 3'\"")
            array = agent.start("-- ssh hpc \"sbatch --array=0-2 --wrap 'exit \\$SLURM_ARRAY_TASK_ID'\"")
            unnoticed = agent.start("-- sh -c 'until [ -e go ]; do sleep 0.1; done; ./submit.sh'")
            agent.signal_node("STOP")
            machine.run("touch", "go")
            old_at = time.monotonic() + FRESH_S + 10  # a cluster with default settings purges no job sooner
            queue = ("squeue", "--noheader", "--states=all")
            wait_for(lambda: time.monotonic() > old_at and not remote.cluster.run(*queue).stdout, "the purge", 300)
            agent.signal_node("CONT")
            [direct], [array], [_, summary], unnoticed = agent.all_notices(direct, array, wrapper, unnoticed)

    if has_accounting:
        assert (direct["outcome"], direct["exit_status"]) == ("failed", 3)
        assert array["detail"] == "3 tasks: 2 FAILED (1-2), 1 COMPLETED"
        assert summary["outcome"] == "failed"
        assert all("FAILED, exit status 4" in notice["text"] for notice in (summary, unnoticed[-1]))
    else:
        assert {direct["outcome"], array["outcome"], summary["outcome"]} == {"unknown"}
        assert "no result is known" in unnoticed[-1]["text"]
