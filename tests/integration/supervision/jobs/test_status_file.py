"""The status file, in which a supervisor tells the node about its command."""

import json
import os
import time

import pytest
from support.agent_world import conversation
from support.world import until

from sotbus.bus.jobs import folder, supervisor


@pytest.fixture
def job(desk, gated):
    """A job whose node has stopped, so that its status file stays."""
    job = gated(desk.claude(conversation(1)))
    desk.node.end()
    return job


def status_with(job, key):
    path = job.log.with_suffix(".json")
    return until(lambda: path.exists() and key in (status := json.loads(path.read_text())) and status)


def test_node_and_supervisor_agree_on_the_snapshot_signal():
    assert folder.SNAPSHOT == supervisor.SNAPSHOT


@pytest.mark.quick
def test_snapshot_has_the_output_so_far_and_never_replaces_the_result(job):
    job.log.write_text("epoch 1\n")
    asked = time.time()
    os.kill(job.supervisor, folder.SNAPSHOT)
    snapshot = status_with(job, "output")
    assert (snapshot.keys(), snapshot["output"]) == ({"pid", "start", "output", "output_at"}, "epoch 1\n")
    job.finish(f"(for n in $(seq 5000); do kill -URG {job.supervisor}; done 2>&- &); exit 3")
    job.until_supervisor_exits()
    result = status_with(job, "returncode")
    assert (result["returncode"], result["pid"]) == (3, job.pid)
    assert result["began"] < asked < snapshot["output_at"] < result["ended"] < time.time()


def test_result_has_the_whole_lines_about_submissions_from_both_ends_of_a_huge_log(job):
    head = b"Submitted batch job 1\r\nother\n10%\rSUBMITTING \xff, submit\nsubmit" + b"x" * 300 + b"\n"
    cut = b"\nSubmitted batch job 23"
    with job.log.open("wb") as log:
        log.write(head.ljust(supervisor.SCANNED_BYTES - len(cut)) + cut + b"45\n")
        log.seek(10**10)
        log.write(b"\nresubmitted 7")
    job.finish()
    wanted = ["Submitted batch job 1", "SUBMITTING \xff, submit", "submit" + "x" * 194, "resubmitted 7"]
    assert status_with(job, "returncode")["submitted"] == wanted
    job.log.unlink()
