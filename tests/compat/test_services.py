"""A service beside a node of another version, and one that is upgraded or downgraded while requests wait."""

import signal
import subprocess
from contextlib import contextmanager

import pytest
from compat.machine import Session
from compat.releases import WORKING_TREE
from support.world import WAIT_S, until

pytestmark = [pytest.mark.since("a83383a"), pytest.mark.never_rerun]

SERVICE = """\
import signal, threading, sotbus

def handle(request):
    sys.stdout.write(f"{request.text}\\n")
    sys.stdout.flush()
    if request.text in sys.argv[1:]:
        threading.Event().wait()
    return request.text.upper()

signal.signal(signal.SIGINT, signal.default_int_handler)
with sotbus.sync.open_bus("stage") as bus:
    print("ready", flush=True)
    bus.serve(handle, workers=2)
"""
"""It prints each request that it begins, and never finishes those that its arguments name."""


@pytest.fixture(params=["handle", "registered"])
def serving(request, machine):
    launcher = ["sotbus", "service", "run", "stage", "--"] if request.param == "registered" else []

    @contextmanager
    def serve(*unfinished, end=signal.SIGKILL):
        process = machine.start([*launcher, "python-with-sotbus", SERVICE, *unfinished], stdout=subprocess.PIPE)
        assert process.stdout.readline() == "ready\n"
        yield process
        process.send_signal(end)
        process.wait(WAIT_S)

    return serve


@pytest.fixture
def client(machine):
    session = Session(machine, "client")
    session("join")
    return session


def ask(client, text):
    return client.json("ask", "stage", text)[-1]["msg"]


def test_a_running_service_of_the_release_answers_through_the_new_node(machine, serving, client):
    machine.serve()
    with serving():
        assert ask(client, "before") == "BEFORE"
        machine.upgrade("new node")
        assert ask(client, "after") == "AFTER"


def test_a_service_of_the_release_starts_beside_the_new_node(release, machine, serving, client):
    machine.upgrade("new node")
    with serving():
        assert ask(client, "new") == "NEW"
    machine.install(release)
    with serving():
        assert ask(client, "old") == "OLD"


def test_a_new_service_repeats_no_finished_request_beside_an_old_node(machine, serving, client):
    machine.serve()
    machine.upgrade("old node")
    with serving("long", end=signal.SIGINT):
        client("send", "stage", "long")
        assert ask(client, "quick") == "QUICK"
    with serving() as service:
        assert ask(client, "next") == "NEXT"
    assert sorted(service.stdout.read().split()) == ["long", "next"]


@pytest.mark.parametrize("end", [signal.SIGINT, signal.SIGKILL], ids=["stopped", "killed"])
@pytest.mark.parametrize("direction", ["upgrade", "downgrade"])
def test_a_change_of_version_loses_no_waiting_request(release, machine, serving, client, direction, end):
    first, second = (release, WORKING_TREE) if direction == "upgrade" else (WORKING_TREE, release)
    machine.install(first)
    machine.serve()
    with serving("long", "longer", end=end) as service:
        client("send", "stage", "long")
        assert ask(client, "quick") == "QUICK"
        client("send", "stage", "longer")
        client("send", "stage", "waiting")
        while service.stdout.readline() != "longer\n":
            pass
    machine.upgrade("new node" if direction == "upgrade" else "old node", second)  # no node opens a later one's store
    replies = set()

    def is_answered():
        replies.update(message["msg"] for message in client.json("poll"))
        return replies >= {"LONG", "LONGER", "WAITING"}

    with serving():
        until(is_answered)


RESOLVED_AND_LISTED = """\
import sotbus

with sotbus.sync.open_bus("stage") as bus:
    listed = bus.recipients()
    print(bus.resolve("stage") in listed, bus.resolve("stage") in set(listed))
"""


def run_comparison(machine):
    program = machine.start(["python-with-sotbus", RESOLVED_AND_LISTED], stdout=subprocess.PIPE)
    return program.communicate(timeout=WAIT_S)[0].split()


def test_a_resolved_recipient_still_equals_the_listed_one(machine):
    machine.serve()
    assert run_comparison(machine) == ["True", "True"]
    machine.upgrade("new node")
    assert run_comparison(machine) == ["True", "True"]
