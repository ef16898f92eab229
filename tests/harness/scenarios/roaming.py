"""An agent on a laptop gives one on a cluster a job, and the laptop sleeps. The boxes are linked over ssh."""

import os
import re
import signal
import time
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

from harness.agents import MESSAGE_ID, Claude, Codex, unique
from harness.scenario import scenario
from harness.scenarios.extensions import expect_no_turn
from harness.scenarios.jobs import PROMISE, Job
from harness.terminal import wait_until
from support.sshd import Sshd

CLUSTER = {"SOT_SELF_HOST": "cluster"}

WRITTEN = re.compile(r"written\W+(\d{4}-\d\d-\d\dT[\d:]{8}Z)")

ROUNDING_S = 2
"""The stored time of arrival and the time that a message was held are both whole seconds."""


@contextmanager
def linked_laptop(cluster):
    """A second box, which reaches the cluster only by logging in to its sshd."""
    with Sshd(cluster.home.path / "sshd", cluster.environ) as sshd:
        laptop = cluster.another("laptop")
        laptop.environ["PATH"] = f"{sshd.bin}{os.pathsep}{laptop.environ['PATH']}"
        laptop.set_up()
        laptop.sotbus("link", "cluster", "--via", "ssh", "--roaming", "--yes")
        wait_until(lambda: is_linked(laptop) and is_linked(cluster), "the link is up")
        yield laptop


def is_linked(box):
    return box.json("peers")["state"] == "up"


@contextmanager
def asleep(laptop):
    """Freeze the laptop's node and its ssh, so that the cluster sees only silence. The connection does not survive."""
    node = laptop.json("node")["pid"]
    children = [int(pid) for path in Path(f"/proc/{node}/task").glob("*/children") for pid in path.read_text().split()]
    (ssh,) = [pid for pid in children if Path(f"/proc/{pid}/comm").read_text() == "ssh\n"]
    for pid in (node, ssh):
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(ssh, signal.SIGKILL)
        os.kill(node, signal.SIGCONT)


def say(agent, verb, **arguments):
    """Send or reply without a permission dialog: Codex's sandbox hides the node from its shell."""
    if isinstance(agent, Codex):
        return agent.tool(verb, **arguments)
    return agent.run(" ".join(("sotbus", verb, *arguments.values())))


@scenario(Claude, Codex, environ=CLUSTER)
def answer_waits_for_sleeping_laptop(cluster, kind):
    """Both agents are of one kind. The answer is written before the cluster can know that the laptop has gone."""
    with linked_laptop(cluster) as laptop:
        asker, worker = laptop.start(kind), cluster.start(kind)
        job, task, answer = Job(cluster), unique("task"), unique("answer")

        asker.begin_turn()
        worker.expect_idle()
        assert "delivered" in say(asker, "send", to=f"{worker.handle}@cluster", text=task)
        asker.end_turn()
        worker.expect_wake(0)
        assert task in (mail := worker.read_mail())
        assert PROMISE in worker.run_approved(job.command)
        worker.end_turn()

        with asleep(laptop):
            job.finish()
            worker.expect_wake(1)
            assert job.result in worker.read_mail()
            before = time.time()
            assert "held" in say(worker, "reply", id=MESSAGE_ID.search(mail)[0], text=answer)
            after = time.time()
            worker.end_turn()
            wait_until(lambda: not is_linked(cluster), "the cluster notices the silence")
            assert answer in cluster.sotbus("held")
            expect_no_turn(cluster)

        asker.expect_wake(0)
        mail = asker.given_mail()
        assert mail.count(answer) == 1, mail
        written = datetime.fromisoformat(WRITTEN.search(mail)[1]).timestamp()
        assert before - ROUNDING_S <= written <= after + ROUNDING_S, mail
        asker.end_turn()
        wait_until(lambda: answer not in cluster.sotbus("held"), "the cluster holds nothing")
        expect_no_turn(laptop)
        assert (laptop.wakes(), cluster.wakes()) == (1, 2)
