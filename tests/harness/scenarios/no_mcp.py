"""After ``sotbus setup --no-mcp``, agents use the commands without a dialog, and nothing names a tool to them."""

import re

from harness.agents import MESSAGE_ID, SHELL_TEXT, Claude, Codex, unique
from harness.scenario import scenario
from harness.scenarios.extensions import KINDS

TOOL_NAMES = re.compile(r"sotbus tool|sotbus_+(inbox|send|reply)")


def has_server(box):
    return " mcp\n" in box.run("ps", "-eww", "-o", "args").stdout


def converse(box, asker, answerer):
    """Ask a question that needs a poll, and answer it with a text that the wake shows."""
    question = f"<{unique('question')}> {SHELL_TEXT}"
    answer = unique("answer")
    asker.begin_turn()
    assert answerer.handle in asker.run("sotbus recipients")
    wakes = box.wakes()
    asker.run(f"sotbus send --expect 10m {answerer.handle} - <<'EOF'\n{question}\nEOF")
    asker.end_turn()
    answerer.expect_wake(wakes)
    mail = answerer.run("sotbus poll")
    assert question.split()[0] in mail
    wakes = box.wakes()
    answerer.run(f"sotbus reply {MESSAGE_ID.search(mail)[0]} '{answer}'")
    answerer.end_turn()
    asker.expect_wake(wakes)
    assert answer in asker.given_mail()
    asker.end_turn()


@scenario(Claude, *KINDS, needs=[Claude])
def question_without_mcp(box, kind):
    box.run("sotbus", "setup", "--yes", "--no-mcp")
    assert "plugin installed" not in box.run("sotbus", "setup", "--yes").stdout
    first = box.start(Claude, "--permission-mode", "manual")
    second = box.start(kind)
    converse(box, second, first)
    converse(box, first, second)
    for agent in (first, second):
        assert not TOOL_NAMES.search(agent.request.everything)
    assert not has_server(box)
    assert box.diagnosis("agents")["status"] == "ok"


@scenario()
def subagent_without_mcp(box):
    box.run("sotbus", "setup", "--yes", "--no-mcp")
    agent = box.start(Claude)
    agent.begin_turn()
    child = agent.subagent()
    assert "general-purpose" in child.run("sotbus recipients")
    text = box.send(f"{agent.id}/general-purpose", "queued")
    assert text in child.run("sotbus poll")
    child.run("sotbus send person 'from the subagent'")
    assert f"/{child.id}@{box.node_name}] from the subagent" in box.sotbus("poll")
    agent.finish_subagent(child)


@scenario()
def switch_mcp_off_and_on(box):
    earlier = box.start(Claude)
    earlier.expect_server()
    assert "Codex keeps the server" in box.run("sotbus", "setup", "--yes", "--no-mcp").stdout
    earlier.check_reply()
    earlier.check_reply(with_tools=True)
    box.start(Codex).check_reply(with_tools=True)
    plain = box.start(Claude)
    box.sotbus("doctor")
    box.run("sotbus", "setup", "--yes", "--mcp")
    plain.check_reply()
    box.start(Claude).check_reply(with_tools=True)
    box.sotbus("doctor")


@scenario()
def sandbox_without_mcp(box):
    box.run("sotbus", "setup", "--yes", "--no-mcp")
    box.home.set_claude(sandbox={"enabled": True})
    agent = box.start(Claude)
    agent.begin_turn()
    assert "setup --mcp" in agent.call_approved({"run": "sotbus poll"})
    assert not TOOL_NAMES.search(agent.request.everything)
    assert "setup --mcp" in box.diagnosis("agents")["remedy"]
