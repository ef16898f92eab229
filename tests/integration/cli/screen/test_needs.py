"""What ``top`` and ``human`` say about the user's other boxes."""

import base64
import json
import os
import signal
from types import SimpleNamespace

import pytest
from support.federation import TALK
from support.jobs import until_notice
from support.world import until

from sotbus.admin.link.remote_command import Call

pytestmark = pytest.mark.slow


@pytest.fixture
def lab(federation):
    """A laptop, its hub, and another spoke."""
    laptop, hub, gpu = sites = [federation.site(f"ann.{host}") for host in ("laptop", "hub", "gpu")]
    federation.star(hub, laptop, gpu)
    federation.start()
    return sites


def overview(site):
    return json.loads(site.command("top", "--json").stdout)


def until_noted(site, command, words):
    """Repeat a command until its notes have these words. On a busy machine, a box may answer too late."""
    return until(lambda: words in (done := site.command(command)).stderr and done)


def test_work_on_another_spoke_is_shown_without_its_text_until_it_is_read(lab, gated):
    laptop, _, gpu = lab
    train = gpu.agent("train")
    gated(train, "--name", "fit").finish("echo secret; exit 3")
    gated(train, "--name", "sweep")
    train.send("human", "secret")
    until_notice(train, 1, "unread")

    found = overview(laptop)
    assert [(need["box"], need["text"], need["command"]) for need in found["needs"]] == [
        ("gpu", 'job 1 "fit" failed: exit status 3', "sotbus jobs log gpu:1"),
        ("gpu", "1 unread message in your inbox", "sotbus on gpu human"),
    ]
    (row,) = (row for row in found["sessions"] if row.get("handle") == "train")
    assert (row["unread"], [job["name"] for job in row["jobs"]]) == (1, ["sweep"])
    assert "secret" not in json.dumps(found)

    done = until_noted(laptop, "human", "\n    sotbus on gpu human\n")
    assert (done.returncode, done.stdout) == (0, "No new messages for human@ann.laptop.\n")
    done = laptop.command("human", "--json")
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")

    train.mail()
    gpu.command("human")
    assert laptop.command("top").stdout.startswith("Nothing needs you on your 3 boxes.\n")
    train.end()
    (row,) = until(lambda: [row for row in overview(laptop)["sessions"] if row["state"] == "parked"])
    assert (row["box"], row["job_count"], row["hint"]) == ("gpu", 1, f"sotbus on gpu spawn --resume {train.id}")


@pytest.mark.parametrize("inbox", ["human", "human@ann.laptop"])
def test_a_job_that_no_session_has_is_shown_below_the_person(federation, gated, inbox):
    laptop, gpu = map(federation.site, ("ann.laptop", "ann.gpu"))
    federation.star(gpu, laptop)
    gpu.more_config += f'[human]\ninbox = "{inbox}"\n'
    federation.start()

    def start_as(person, name):
        """Start a job as ``sotbus on gpu run`` does for the person at this address, or for a script."""

        def run(*words):
            call = Call(words=list(words), name="gpu", program="", may_hop=False, person=person)
            done = gpu.command("on", "--encoded", "gpu", base64.urlsafe_b64encode(json.dumps(call).encode()).decode())
            return done.returncode, done.stdout, done.stderr

        return gated(SimpleNamespace(run=run), "--name", name)

    def list_jobs(site):
        rows = (row for row in overview(site)["sessions"] if row.get("jobs"))
        return {row["address"]: [job["name"] for job in row["jobs"]] for row in rows}

    jobs = [start_as("human@ann.laptop", "fit"), start_as("", "sweep")]
    train = gpu.agent("train")
    gated(train, "--name", "own")
    for site in (gpu, laptop):
        assert list_jobs(site) == {"human@ann.gpu": ["fit", "sweep"], train.address: ["own"]}
        assert "#1 fit" in site.command("top", "--once").stdout
    for job in jobs:
        job.finish()
    until(lambda: list_jobs(laptop) == {train.address: ["own"]})


@pytest.mark.real_timeouts
def test_a_box_that_does_not_tell_is_named_and_never_counted_as_zero(lab):
    laptop, hub, gpu = lab

    def title():
        return laptop.command("top").stdout.partition("\n")[0]

    os.kill(pid := gpu.state()["pid"], signal.SIGSTOP)
    try:
        assert until_noted(laptop, "human", "not checked: unreachable").returncode == 0
    finally:
        os.kill(pid, signal.SIGCONT)
    gpu.agent("train")
    gpu.trust(hub, role="hub", allow=(*TALK, "relayed"), same_user=True, default_route=True, targets=("@train",))
    assert title() == "Needs you: nothing known; not checked: gpu"
    assert ["unread" in row for row in overview(laptop)["sessions"] if row["box"] == "gpu"] == [False]
    hub.process.end()
    laptop.until_links(up=False)
    assert title() == "Needs you: nothing known; not checked: gpu, hub"
    advice = {need["box"]: need["advice"] for need in overview(laptop)["needs"]}
    assert f"'sotbus unlink {hub.name} --local'" in advice["hub"]
