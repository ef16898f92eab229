"""A colleague's mail between separate Unix users: its sender's name, its limits, mutes and a moved inbox."""

import json
import re

import pytest
from layouts.layouts import SETUP, People
from layouts.matrix import Matrix
from netns.boxes import wait_until
from netns.ssh_boxes import Network
from support.paths import TESTS

pytestmark = [pytest.mark.lab, pytest.mark.usefixtures("tools")]

MAX_UNREAD = 10

SET_UP_WITH_LIMIT = (
    rf"{SETUP} && printf '[mail]\nmax_unread = {MAX_UNREAD}\n' >>$(sotbus config path) && sotbus node restart"
)

LAYOUT = People(
    "colleague_mail",
    {"fs": "server", "old": "nfs3", "laptop": "disk", "gpu": "disk"},
    hubs=("ann.fs", "bob.fs"),
    steps=(
        ("ann.fs", SET_UP_WITH_LIMIT),
        ("ann.laptop", SET_UP_WITH_LIMIT),
        ("ann.old", SETUP),
        ("ann.laptop", "sotbus link fs --via ssh --roaming --inbox --yes"),
        ("bob.fs", SETUP),
        ("bob.gpu", SETUP),
        ("bob.gpu", "sotbus link fs --yes"),
    ),
)


@pytest.fixture(scope="module")
def boxes(tmp_path_factory):
    with Network(tmp_path_factory.mktemp(LAYOUT.name)) as network:
        for host, home in LAYOUT.hosts.items():
            network.box(host, home)
        with Matrix(LAYOUT, LAYOUT.open_shells(network)) as matrix:
            yield matrix.boxes


def send(session, to, text="text"):
    return json.loads(session.run("send", "--json", to, text, status=None))


def count_accepted(session, to):
    codes = [send(session, to).get("error") for _ in range(MAX_UNREAD + 1)]
    assert codes[-1] == "mailbox_full", codes
    return codes.count(None)


@pytest.mark.parametrize("name", ["ann.fs", "ann.old", "ann.laptop"])
def test_a_hook_names_a_colleagues_node(boxes, name):
    agent = boxes[name].agent
    boxes["bob.gpu"].terminal.run("human", "send", f"{agent.handle}@{name}", "in person")
    assert "from human@bob.gpu " in agent.hook("turn-end")
    assert agent.read("in person").sender == "human@bob.gpu"


@pytest.mark.parametrize("name", ["ann.fs", "ann.old", "ann.laptop"])
def test_a_handles_inbox_limits_only_a_colleague(boxes, name):
    reader = boxes[name].terminal
    assert count_accepted(boxes["bob.gpu"].terminal, f"{reader.handle}@{name}") == MAX_UNREAD
    for own in ("ann.fs", "ann.old", "ann.laptop"):
        boxes[own].agent.run("send", f"{reader.handle}@{name}", "own", says="delivered")
    reader.run("poll")
    assert send(boxes["bob.gpu"].terminal, f"{reader.handle}@{name}")["outcome"] == "delivered"


def test_a_colleague_reaches_the_moved_inbox(boxes):
    bob, laptop = boxes["bob.gpu"].terminal, boxes["ann.laptop"]
    sent = send(bob, "human@ann.fs", "question")
    assert "@bob.gpu" in laptop.terminal.run("human")
    laptop.terminal.run("human", "reply", sent["id"], "answer")
    assert bob.read("answer").sender == "human@ann.laptop"

    laptop.stop_node()
    assert send(bob, "human@ann.fs", "while away")["outcome"] == "held"
    laptop.start_node()
    wait_until(lambda: "while away" in laptop.terminal.run("human"), "the held message", 90)

    assert count_accepted(bob, "human@ann.fs") == 9
    boxes["ann.fs"].agent.run("send", "human", "own", says="delivered")


def test_the_remedy_for_a_pattern_silences_a_colleague(boxes):
    ann, bob = boxes["ann.laptop"].agent, boxes["bob.gpu"].terminal
    remedy = re.search(r"'(sotbus keys trust .*?)'", ann.run("mute", "*@bob.gpu", status=1))[1]
    command = remedy.replace("USER.HUB", "bob.fs")
    assert command in (TESTS.parent / "docs" / "trust.md").read_text()
    hub = boxes["ann.fs"].shell
    for step in (command, "sotbus link --accept-file ~/lab.txt --all-boxes --yes"):
        hub.run(step)
        for to in ("human@ann.fs", "agent-fs@ann.fs", "agent-old@ann.old", "agent-laptop@ann.laptop"):
            assert send(bob, to).get("error") == "op_denied", (step, to)
    ann.run("send", f"{bob.handle}@bob.gpu", "still there?")
    bob.run("reply", bob.read("still there?").id, "yes", says="delivered")
