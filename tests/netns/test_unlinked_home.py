"""Messages to many in a shared home whose boxes have no links, so that only the comm folder connects them."""

import json
from contextlib import ExitStack

import pytest
from layouts.layouts import SETUP
from layouts.mail import Everybody, to_all, to_topic, wake_all
from layouts.sessions import Agent, Box
from netns.boxes import wait_until
from netns.ssh_boxes import Network

pytestmark = [pytest.mark.lab, pytest.mark.never_rerun]

HOSTS = ("ws1", "ws2", "ws3")


class SharedFolder(Everybody):
    def address(self, sender, session):
        """The sender's own node files every copy."""
        return f"{session.handle}@{sender.node}"


def add_ended_agent(box):
    """Start a listener, and end it. Its process stays, so its node takes a moment to notice."""
    agent = Agent(box, f"ended-{box.name}")
    agent.hook("start")
    agent.run("status", "--topics", "cryostat")
    agent.hook("end")
    wait_until(lambda: agent.id not in box.terminal.run("recipients", "--json", "--status", "live"), "its end", 30)


@pytest.fixture(scope="module")
def everybody(tools, tmp_path_factory):
    """The boxes. Each also has an agent that has ended."""
    with Network(tmp_path_factory.mktemp("unlinked")) as network, ExitStack() as stack:
        boxes = []
        for host in HOSTS:
            shell = network.shell(host, home="nfs4")
            shell.run(SETUP)
            box = Box(host, shell, timeout_s=30)
            stack.callback(box.close)
            box.open_sessions()
            assert not box.terminal.run("peers", "--json")
            add_ended_agent(box)
            boxes.append(box)
        yield SharedFolder(boxes, sot_comm=[])


@pytest.mark.parametrize(
    ("exchange", "options"),
    [(to_all, "--all"), (to_topic, "--topic cryostat")],
    ids=["all", "topic"],
)
def test_each_listener_gets_one_copy(everybody, exchange, options):
    exchanges = [exchange(box, everybody, options, f"{exchange.__name__}/{box.name}/") for box in everybody.boxes]
    for _ in zip(*exchanges, strict=True):  # they take turns, as in the matrix
        pass


def test_every_agent_is_woken(everybody):
    list(wake_all(everybody.boxes[0], everybody, "--all", "wake"))


def test_ask_names_the_agents_whose_replies_no_link_carries(everybody):
    sender, *others = everybody.boxes
    asking = sender.terminal.start("ask", "--json", "--all", "where?")
    sender.agent.run("reply", sender.agent.read("where?").id, "here")
    lines = [json.loads(line) for line in asking(75).splitlines() if line.startswith("{")]
    assert [line["msg"] for line in lines if "msg" in line] == ["here"]
    errors = {line["target"]: line["error"] for line in lines if "error" in line}
    assert errors == {everybody.address(sender, box.agent): "no_reply" for box in others}
    for box in others:
        box.agent.read("where?")


def test_pause_fails_for_the_agents_that_no_link_reaches(everybody):
    box, *others = everybody.boxes
    output = box.terminal.run("pause", "--all", status=1)
    box.terminal.run("resume", "--all", status=1)
    assert f"paused {box.agent.handle}\n" in output
    assert f"not paused: {', '.join(other.host for other in others)} " in output
    assert f"run the command on {others[0].host}" in box.terminal.run("pause", others[0].agent.handle, status=1)
