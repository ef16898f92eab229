"""The jobs and the requests to services that a release left unfinished are finished by the working tree."""

import json
import os
import shutil
import signal
import subprocess
from contextlib import contextmanager

import psutil
import pytest
from compat.machine import Session, kill
from support.world import until

pytestmark = pytest.mark.never_rerun

SERVICE = """\
import sotbus

def handle(request):
    sys.stdout.write(f"{request.text}\\n")
    sys.stdout.flush()
    if request.text in sys.argv[1:]:
        sys.stdin.readline()
    return request.text.upper()

with sotbus.sync.open_bus("stage") as bus:
    print("ready", flush=True)
    bus.serve(handle, workers=2)
"""
"""It prints each request that it begins, and finishes those that its arguments name only after a line of input."""


@contextmanager
def serving(machine, launcher, *unfinished):
    """Run the service, and kill it at the end of the block."""
    words = [*launcher, "python-with-sotbus", SERVICE, *unfinished]
    process = machine.start(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert process.stdout.readline() == "ready\n"
    yield process
    kill(process)


@pytest.fixture
def client(machine):
    machine.serve()
    session = Session(machine, "client")
    session("join")
    return session


def states(session):
    return {row["address"].partition("@")[0]: row["state"] for row in session.json("recipients")}


@pytest.mark.since("eefc4f33")
@pytest.mark.parametrize("launcher", [[], ["sotbus", "service", "run", "stage", "--"]], ids=["named", "registered"])
def test_a_service_reports_its_interrupted_requests_and_runs_only_those_that_waited(machine, client, launcher):
    with serving(machine, launcher, "long", "longer") as service:
        client("send", "stage", "long")
        assert client("ask", "--body", "stage", "quick") == "QUICK\n"
        client("send", "stage", "longer")
        client("send", "stage", "waiting")
        while service.stdout.readline() != "longer\n":
            pass

    machine.upgrade()
    machine.serve()

    until(lambda: states(client)["stage"] == "down")
    replies = []

    def is_answered():
        replies.extend(client.json("poll"))
        return len(replies) >= 3

    with serving(machine, launcher) as service:
        until(is_answered)
    assert len(replies) == 3
    assert [reply["msg"] for reply in replies if not reply["sotbus"].get("error")] == ["WAITING"]
    assert service.stdout.read() == "waiting\n"


@pytest.mark.since("86260d42")
def test_a_stored_result_is_sent_and_its_request_does_not_run_again(machine, client):
    with serving(machine, [], "long") as service:
        [request] = client.json("send", "stage", "long")
        assert service.stdout.readline() == "long\n"
        machine.stop_node()
        print(file=service.stdin, flush=True)
        until(lambda: any("LONG" in path.read_text() for path in machine.base.rglob("sotbus-results-*/*")))

    machine.upgrade()
    machine.serve()

    with serving(machine, []) as service:
        [reply] = until(lambda: client.json("poll"))
    assert (reply["msg"], reply["sotbus"]["re"]) == ("LONG", request["id"])
    assert service.stdout.read() == ""


@pytest.mark.since("86260d42")
def test_a_withdrawn_request_does_not_run(machine, client):
    inbox = machine.base / "comm/inbox/stage.jsonl"
    with serving(machine, [], "long", "longer") as service:
        for text in ("long", "longer"):
            client("send", "stage", text)
            assert service.stdout.readline() == f"{text}\n"
        client.background("echo $$ >asker; exec sotbus ask --wait 1h stage withdrawn")
        until(lambda: "withdrawn" in inbox.read_text())
        os.kill(int((client.folder / "asker").read_text()), signal.SIGINT)
        until(lambda: any(machine.base.rglob("sotbus-withdrawn-*/*.not-run")))

    machine.upgrade()
    machine.serve()

    request = json.loads(inbox.read_text().splitlines()[-1])
    assert client.json("message", request["sotbus"]["id"])[0]["state"] == "will not run"
    with serving(machine, []) as service:
        assert client("ask", "--body", "stage", "later") == "LATER\n"
    assert "withdrawn" not in service.stdout.read()


@pytest.mark.since("ebf5243")
def test_a_job_that_ended_while_no_node_ran_is_reported(machine, client):
    script = "echo $PPID >supervisor; until [ -e gate ]; do sleep 0.1; done; echo diverged; exit 3"
    gate, pid_file = client.folder / "gate", client.folder / "supervisor"
    machine.callback(gate.touch)
    client("run", "--name", "train", "--", "sh", "-c", script)
    supervisor = int(until(lambda: pid_file.exists() and pid_file.read_text()))
    machine.stop_node()
    gate.touch()
    until(lambda: has_ended(supervisor))

    machine.upgrade()
    machine.serve()

    [notice] = until(lambda: client.json("poll"))
    assert notice["sotbus"]["notice"]["exit_status"] == 3
    assert "diverged" in notice["msg"]


def has_ended(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.since("b5dc04f")
@pytest.mark.parametrize("finder", ["old node", "new node"])
def test_a_new_node_reports_the_work_that_an_old_one_lost(machine, finder):
    machine.config.write_text('[human]\ninbox = "human"\n')
    machine.serve()
    session = Session(machine, "admin")
    session("track", "--name", "train", "--to", "human", f"pid:{session.process.pid}")
    session("send", "--from", "ci", "human", "the build is red")
    machine.stop_node()
    database = machine.state_file("node.db")
    shutil.rmtree(database.parent)
    if finder == "old node":
        machine.serve()
        assert database.with_name("lost-work.json").exists()

    machine.upgrade()
    machine.serve()

    stalls = until(lambda: session.json("node")[0]["stalls"])
    assert "1 unfinished job (train), unread mail for human" in json.dumps(stalls)
