"""Jobs on a real Slurm that purges each record some seconds after its end, and has no accounting."""

import pytest
from support.slurm_cluster import wait_for
from support.slurm_session import slurm_session

pytestmark = pytest.mark.lab


def test_a_purged_result_is_unknown_unless_the_node_has_seen_it():
    with slurm_session("MinJobAge=15\n") as agent:
        cluster = agent.cluster
        script = "case $SLURM_ARRAY_TASK_ID in 2) exit 1;; 3) until [ -e go ]; do sleep 1; done;; esac"
        seen = agent.sbatch("seen", script, "--array=1-3")
        unseen = agent.sbatch("unseen", script, "--array=1,3", "--hold")
        job = agent.sbatch("job", "true", "--hold")
        so_far = "3 tasks: 1 FAILED (2), 1 RUNNING, 1 COMPLETED"
        wait_for(lambda: (jobs := agent.jobs())[seen]["detail"] == so_far and jobs[job]["state"], "the early tasks")

        agent.kill_node()
        cluster.run("scontrol", "release", f"{unseen},{job}")
        cluster.wait_for_state(job)
        for array in (seen, unseen):
            cluster.wait_for_state(array, "RUNNING")
        agent.start_node()
        cluster.run("touch", "go")
        agent.wait_for_notices(3)

        notices = [line["sotbus"]["notice"] for line in agent.mail()]
        assert sorted((notice["name"], notice["outcome"], notice["detail"].split(";")[0]) for notice in notices) == [
            ("job", "unknown", "Slurm has purged the job, and it has no accounting record"),
            ("seen", "failed", "3 tasks: 1 FAILED (2), 2 COMPLETED"),
            ("unseen", "unknown", "2 tasks: 1 unknown (1), 1 COMPLETED"),
        ]
        assert "has no job" in agent.sotbus("track", f"slurm:{job}", check=False).stderr
