"""One list of scenarios for Pi, opencode and hermes."""

import os
import signal
import time

from harness.agents import SHELL_TEXT, Claude, Codex, unique
from harness.drivers.hermes import Hermes
from harness.drivers.opencode import Opencode1, Opencode2
from harness.drivers.pi import Pi
from harness.model import steps
from harness.scenario import scenario
from harness.scenarios.mail import MESSAGE_ID, NOTICE
from harness.terminal import wait_until

KINDS = (Pi, Opencode1, Opencode2, Hermes)

QUIET_S = 5
"""How long a scenario watches for a turn that must not start: more than two passes of the node's wake loop."""


def expect_gone(box, agent):
    wait_until(lambda: not box.recipient(agent.id).get("live"), f"{agent.id} ends")
    assert "gone" in box.run("sotbus", "send", "--json", agent.id, "late", status=1, environ=box.person).stdout


def expect_no_turn(box):
    time.sleep(QUIET_S)
    assert not box.model.pending


@scenario(*KINDS)
def wake(box, kind):
    agent = box.start(kind)
    agent.check_wake()
    agent.check_wake(agent.id)
    box.sotbus("node", "restart")
    agent.check_wake(f"@{agent.handle}")
    box.sotbus("doctor")
    agent.quit()
    expect_gone(box, agent)
    wait_until(lambda: not box.live_handles(), "it releases its handle")


def expect_read(box, agent):
    wait_until(lambda: not box.overview(agent).get("unread"), "the mail is marked as read")


def expect_watcher(box):
    """Wait until the hooks of the last turn have finished, so that new mail is a wake."""
    wait_until(lambda: box.json("node")["watchers"], "the agent waits for mail")


@scenario(*KINDS)
def question_and_reply(box, kind):
    """A question to an idle agent and its reply cost two model requests, and no poll."""
    agent, answer = box.start(kind), unique("answer")
    expect_watcher(box)
    text = box.send(agent.address, start=SHELL_TEXT)
    agent.expect_wake(0)  # the first request
    mail = agent.given_mail()
    assert text in mail
    agent.terminal.expect(f"Mail from person: {text[:13]}")
    assert "Mail from person:" not in agent.request.everything
    assert box.overview(agent)["unread"] == 1
    agent.run(f"sotbus reply {MESSAGE_ID.search(mail)[0]} {answer}")  # the second
    agent.end_turn()
    assert answer in box.sotbus("poll")
    expect_read(box, agent)
    expect_no_turn(box)
    assert box.wakes() == 1


@scenario(*KINDS)
def unanswered_wakes(box, kind):
    """Mail stays unread after an interrupt. Wakes spend the budget, and only the person restores it."""
    box.reconfigure("[wake]\ntext = true\nbudget = 2")
    agent, texts = box.start(kind), []
    agent.take_turn()
    for _ in range(2):
        expect_watcher(box)
        texts.append(box.send(agent.address))
        wake = agent.next_request("a wake").text()
        assert texts[-1] in wake or (kind is Hermes and len(texts) > 1)  # it drops the text of an unfinished turn
        wait_until(lambda: not agent.is_idle(), "the screen shows the turn")
        agent.interrupt()
    expect_watcher(box)
    texts.append(box.send(agent.address))
    expect_no_turn(box)
    assert (box.overview(agent)["state"], box.overview(agent)["unread"]) == ("paused", 3)
    agent.given_mail()
    agent.begin_turn()
    agent.respond("done")
    agent.next_request("a turn for the unread mail")
    mail = agent.given_mail()
    assert all(text in mail for text in texts)
    agent.end_turn()
    expect_read(box, agent)


@scenario(*KINDS)
def greeting(box, kind):
    agent = kind(box, box.terminal(kind.PROGRAM))
    agent.expect_prompt()
    agent.begin_turn()
    agent.expect_joined()
    agent.run("true")
    assert f"Your address is {agent.address}" in agent.request.everything


@scenario(*KINDS)
def ask_and_reply(box, kind):
    """One asks with the MCP tool, and the other replies with the command."""
    asker, other = box.start(kind), box.start(kind)
    question, answer = unique("question"), unique("answer")
    asker.begin_turn()
    asker.expect_tools()
    other.expect_idle()
    asker.respond(asker.tool_step("ask", {"to": other.address, "text": question}))
    other.expect_wake(0)
    mail = other.read_mail()
    assert question in mail
    assert asker.id in mail
    other.run(f"sotbus reply {MESSAGE_ID.search(mail)[0]} {answer}")
    other.end_turn()
    assert answer in asker.next_request().text("tool")


@scenario(*KINDS)
def new_conversation(box, kind):
    agent = box.start(kind)
    agent.take_turn()
    old = agent.id
    private = box.json("send", "--quiet", old, "for the old conversation")
    assert private["outcome"] == "delivered"
    agent.new_conversation()
    assert agent.id != old
    assert "for the old conversation" not in agent.check_wake(agent.id)
    agent.begin_turn()
    assert "for the old conversation" not in agent.tool("inbox")
    agent.tool("send", to="person", text="by tool")
    agent.run("sotbus send person 'by command'")
    assert box.sotbus("poll").count(f"{agent.id}@") == 2


@scenario(*KINDS)
def two_terminals(box, kind):
    first, second = box.start(kind), box.start(kind)
    assert first.handle != second.handle
    for agent, other in ((second, first), (first, second)):
        box.sotbus("send", "--quiet", other.address, f"only for {other.id}")
        assert f"only for {other.id}" not in agent.check_wake()
        agent.begin_turn()
        assert f"only for {other.id}" not in agent.tool("inbox")
        agent.tool("send", to="person", text="by tool")
        agent.run("sotbus send person 'by command'")
        agent.end_turn()
        assert box.sotbus("poll").count(f"[{agent.handle} · {agent.id}@") == 2
    first.quit()
    expect_gone(box, first)
    second.check_wake()


@scenario(*KINDS)
def crash(box, kind):
    crashed = box.start(kind)
    crashed.kill()
    expect_gone(box, crashed)
    agent = box.start(kind)
    box.run("sotbus", "join", "--name", "bystander")
    assert agent.id != crashed.id
    agent.check_wake()
    agent.check_wake(f"@{agent.handle}")


@scenario(*KINDS)
def draft(box, kind):
    agent = box.start(kind)
    text = agent.type_draft()
    agent.check_wake()
    assert text not in agent.request.everything
    agent.terminal.press("Enter")
    agent.adopt(text)


@scenario(*KINDS)
def mail_during_turn(box, kind):
    """It does not interrupt the turn. The agent gets it after a tool call, or else at the end of the turn."""
    agent = box.start(kind)
    agent.begin_turn()
    first = box.send(agent.address)
    expect_no_turn(box)
    wait_until(lambda: "still-here" in agent.run("echo still-here") and first in agent.given_mail(), "the notice")
    agent.terminal.expect(f"Mail from person: {first}")
    second = box.send(agent.address)
    agent.respond("done")
    agent.next_request("a longer turn")
    mail = agent.given_mail()
    assert second in mail
    assert first not in mail
    agent.end_turn()
    expect_read(box, agent)
    expect_no_turn(box)
    assert box.wakes() == 0


@scenario(*KINDS)
def plain_mail_during_turn(box, kind):
    """The agent is told to poll after a tool call, and again if it ends the turn without doing so."""
    agent = box.start(kind)
    agent.begin_turn()
    text = box.send_plain(agent.handle)
    expect_no_turn(box)

    def told():
        assert "still-here" in agent.run("echo still-here; sleep 0.5")
        return "Mail from person is waiting" in agent.request.text()

    wait_until(told, "the notice")
    agent.respond("done")
    assert NOTICE.search(agent.next_request().text())
    assert text in agent.read_mail()
    agent.end_turn()
    expect_no_turn(box)
    assert box.wakes() == 0


@scenario(*KINDS)
def interrupted_turn(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    agent.interrupt()
    agent.check_wake()


@scenario(*KINDS)
def batch_run(box, kind):
    """It can send, and ends although it has unread mail."""
    own_id = r"""$(sotbus whoami --json | sed -n 's/.*"id": *"\([^"]*\)".*/\1/p')"""
    sent = box.home.path / "sent"
    script = f'(sotbus send person hello; sotbus send "{own_id}" unread) > {sent} 2>&1'
    assert "finished" in box.run(*kind.batch_command(steps(kind.shell_step(script), "finished"))).stdout
    assert sent.read_text().count("delivered") == 2, sent.read_text()
    assert "hello" in box.sotbus("poll")
    wait_until(lambda: not box.live_handles(), "it releases its handle")
    with box.node_down():
        assert "finished" in box.run(*kind.batch_command(steps("finished"))).stdout


FAULTS = {"missing": None, "failing": "echo broken >&2; exit 2", "hanging": "exec sleep 600"}


@scenario(*KINDS, own_command=True)
def broken_sotbus(box, kind):
    for fault, script in FAULTS.items():
        print(f"sotbus is {fault}")
        box.replace_command(script)
        agent = kind(box, box.terminal(kind.PROGRAM))
        agent.expect_prompt()
        for _ in range(2):
            agent.begin_turn()
            assert "works" in agent.run("echo works")
            agent.end_turn()
        agent.quit()
        assert "finished" in box.run(*kind.batch_command(steps(kind.shell_step("true"), "finished"))).stdout


@scenario(*KINDS)
def stopped_node(box, kind):
    agent = box.start(kind)
    node = box.json("node")["pid"]
    os.kill(node, signal.SIGSTOP)
    agent.take_turn()
    os.kill(node, signal.SIGCONT)
    # For a moment it refuses requests, which may have been sent while it was stopped.
    wait_until(lambda: box.run("sotbus", "recipients", status=None).returncode == 0, "the node takes requests again")
    agent.check_wake()


@scenario(*KINDS)
def removal(box, kind):
    box.run("sotbus", "setup", "--remove", "--yes")
    agent = kind(box, box.terminal(kind.PROGRAM))
    agent.expect_prompt()
    agent.begin_turn()
    assert "sotbus" not in agent.request.everything.replace(str(box.home.programs), "")


def relay(box, opencode):
    """One message travels through every agent and back. Each is woken, reads it, and passes it on."""
    agents = [box.start(kind) for kind in (Claude, Codex, Pi, opencode, Hermes)]
    text = unique("baton")
    agents[0].begin_turn()
    for sender, receiver in zip(agents, [*agents[1:], agents[0]], strict=True):
        receiver.expect_idle()
        before = box.wakes()
        sender.tool("send", to=receiver.address, text=text)
        sender.end_turn()
        receiver.expect_wake(before)
        mail = receiver.read_mail()
        assert text in mail
        assert sender.id in mail


scenario(Opencode1, Opencode2, needs=(Claude, Codex, Pi, Hermes))(relay)
