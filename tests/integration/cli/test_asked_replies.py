"""A reply that ``ask`` has shown is not new mail, whatever else is unread."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.agent_world import conversation
from support.mcp_client import use

PROGRAM = "from sotbus.sync import open_bus\nwith open_bus() as bus:\n"
ASK = {
    "command": lambda agent: agent.run("ask", "sender", "question")[1],
    "tool": lambda agent: str(use(agent.agent, ("ask", {"to": "sender", "text": "question"}))),
    "python": lambda agent: python(agent, "print(bus.ask('sender', 'question').text)"),
}


def python(agent, code):
    status, out, errors = agent.agent.command(sys.executable, "-c", f"{PROGRAM} {code}")
    assert status == 0, errors
    return out


@pytest.fixture
def agent(desk):
    """An agent in a turn, with one quiet message unread."""
    made = desk.claude(conversation(1))
    made.agent.conversation = made.conversation
    made.begin_turn()
    desk.sender.run("send", "--quiet", made.conversation, "earlier")
    return made


def ask(desk, agent, interface):
    """Return the ID of the reply."""
    with ThreadPoolExecutor() as threads:
        result = threads.submit(ASK[interface], agent)
        question = json.loads(desk.sender.run("poll", "--json", "--wait", "2m")[1])
        reply = json.loads(desk.sender.run("reply", "--json", question["sotbus"]["id"], "the answer")[1])
        assert "the answer" in result.result()
    return reply["id"]


@pytest.mark.slow
@pytest.mark.parametrize("interface", ASK)
def test_the_reply_is_not_shown_again_and_other_mail_is(desk, agent, interface):
    reply = ask(desk, agent, interface)
    assert desk.sender.run("message", reply)[1].startswith("shown")
    assert json.loads(agent.run("unread", "--json")[1])["unread"] == 1
    assert [line[0] for line in agent.run("log")[1].splitlines()] == ["*", " "]
    assert agent.end_turn() == ""
    rows = json.loads(desk.sender.run("top", "--json")[1])["sessions"]
    assert [(row["unread"], "quiet" in row["why"]) for row in rows if row.get("id") == agent.conversation] == [
        (1, True)
    ]
    desk.send(agent.conversation, "later")
    assert agent.poll() == ["earlier", "later"]
    assert not list(desk.nodes.base.rglob("*.shown"))


@pytest.mark.slow
def test_the_inbox_tool_omits_the_reply(desk, agent):
    ask(desk, agent, "command")
    shown = str(use(agent.agent, ("inbox", {})))
    assert ("earlier" in shown, "the answer" in shown) == (True, False)


@pytest.mark.quick
def test_a_waiting_poll_ignores_the_reply(desk, agent):
    agent.poll()
    ask(desk, agent, "python")
    assert agent.run("poll", "--wait", "0.2s")[:2] == (75, "")


@pytest.mark.slow_variants
@pytest.mark.parametrize("read", ["bus.messages(0)", "bus.poll().__enter__()"])
def test_a_program_still_gets_the_reply_marked_as_read(desk, agent, read):
    ask(desk, agent, "python")
    shown = python(agent, f"print([(m.text, m.unread) for m in {read}])")
    assert shown == "[('earlier', True), ('the answer', False)]\n"
