"""The manual's recipe for taking turns on a GPU, between two real users who each have a node."""

from contextlib import ExitStack

import pytest
from support.doc_examples import code_blocks, page_section
from support.slurm_cluster import USERS, Machine, boot, wait_for
from support.slurm_session import SlurmSession, open_shell

pytestmark = pytest.mark.lab

TRAIN = """\
import os, time
open("began", "w").close()
while not os.path.exists("go"):
    time.sleep(0.05)
"""


@pytest.fixture
def sessions():
    with ExitStack() as afterwards, boot("gpu", USERS, "") as pid:
        machines = [Machine(pid, {user: USERS[user]}) for user in ("ann", "bob")]
        yield [SlurmSession(machine, afterwards.enter_context(open_shell(machine)), "") for machine in machines]


def has_begun(session):
    return session.run("test -e began", check=False).returncode == 0


def is_waiting(session):
    return "-> FLOCK" in session.run("cat /proc/locks").stdout


@pytest.mark.parametrize(("ending", "outcome"), [("touch go", "succeeded"), ("sotbus jobs cancel 1", "cancelled")])
def test_a_users_job_waits_until_that_of_another_has_ended(sessions, ending, outcome):
    """The kernel's ``fs.protected_regular`` has no namespace. It applies only to files, so none may be created."""
    [recipe] = code_blocks(page_section("jobs.md", "Taking turns on a GPU"), "sh")
    ann, bob = sessions
    for session in sessions:
        session.run(f"umask 077; printf %s '{TRAIN}' > train.py")
    ann.run(recipe)
    wait_for(lambda: has_begun(ann), "the first job")
    bob.run(recipe)
    wait_for(lambda: is_waiting(bob), "the second job's wait")
    assert not has_begun(bob)
    assert ann.run("find /var/tmp -type f -user ann").stdout == ""

    ann.run(ending)
    bob.run("touch go")
    notices = [session.wait_for_notices(1)[0]["sotbus"]["notice"] for session in sessions]
    assert [notice["outcome"] for notice in notices] == [outcome, "succeeded"]
