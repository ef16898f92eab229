"""The outcome that a job's owner is told, for each way in which a local job can end."""

import json
import os
import signal
import time
from contextlib import closing
from pathlib import Path

import pytest
from support.agents import U
from support.job_node import JobNode

from sotbus.bus.jobs.source import JobKind
from sotbus.protocols import JobStatus
from sotbus.supervision.jobs.job import TrackedJob


@pytest.fixture
def node(world):
    with closing(JobNode(world)) as made:
        made.register(U)
        yield made


def add_ended_job(node, kind):
    """Add a job whose process is gone: its pid now has another start time."""
    process = node.processes.named(os.getpid(), 1)
    return node.jobs.add(TrackedJob(0, kind, "train", U, U, U, process, JobStatus("1"), time.time()))


def add_ended_command(node, **status):
    """Add a command whose supervisor has left this status file."""
    path = Path(node.folder.status(add_ended_job(node, JobKind.RUN).id))
    path.parent.mkdir(exist_ok=True)
    path.write_text(json.dumps(status))


def read_result(node):
    """Return the outcome, the exit status and the signal in the owner's only notice."""
    node.serve_until_told(U)
    [line] = node.unread(U)
    notice = line["sotbus"]["notice"]
    return notice["outcome"], notice.get("exit_status"), notice.get("signal")


@pytest.mark.parametrize(
    ("returncode", "cancelled", "result"),
    [
        (0, False, ("succeeded", 0, None)),
        (3, False, ("failed", 3, None)),
        (-signal.SIGKILL, False, ("failed", None, signal.SIGKILL)),
        (-signal.SIGTERM, True, ("cancelled", None, signal.SIGTERM)),
        (0, True, ("cancelled", 0, None)),
    ],
)
def test_a_command_succeeds_only_if_it_exits_with_0_uncancelled(node, returncode, cancelled, result):
    add_ended_command(node, returncode=returncode, cancelled=cancelled, duration_s=1.0, output="")
    assert read_result(node) == result


def test_the_outcome_is_unknown_if_the_supervisor_left_no_result(node):
    add_ended_command(node, pid=os.getpid(), start="1")
    assert read_result(node) == ("unknown", None, None)


def test_the_outcome_of_a_tracked_process_is_unknown(node):
    add_ended_job(node, JobKind.PID)
    assert read_result(node) == ("unknown", None, None)
