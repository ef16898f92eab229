"""Agents read and send mail with the permissions that setup gave them."""

import json
import os
import re

from harness.agents import MESSAGE_ID, WAKE_LINE, Claude, Codex, CodexUnlisted, unique
from harness.scenario import scenario

from sotbus.wire.surface import OPERATIONS

NOTICE = re.compile(r"(unread|new) (\S+ )?(message|mail)|mail is waiting", re.IGNORECASE)


@scenario()
def codex_asks_claude(box):
    claude, codex = box.start(Claude), box.start(Codex)
    question, answer = unique("question"), unique("answer")
    codex.begin_turn()
    codex.expect_tools()
    claude.expect_idle()
    codex.respond({"tool": f"{codex.tools}__ask", "given": {"to": claude.address, "text": question}})
    claude.expect_wake(0)
    mail = claude.read_mail()
    assert question in mail
    assert codex.id in mail
    claude.run(f"sotbus reply {MESSAGE_ID.search(mail)[0]} {answer}")
    claude.end_turn()
    assert answer in codex.next_request().text("tool")


@scenario()
def claude_asks_codex(box):
    claude, codex = box.start(Claude), box.start(Codex)
    question, answer = unique("question"), unique("answer")
    claude.begin_turn()
    claude.respond({"run": f"sotbus ask {codex.address} {question}"})
    codex.expect_wake(0)
    mail = codex.read_mail()
    assert question in mail
    codex.tool("reply", id=MESSAGE_ID.search(mail)[0], text=answer)
    codex.end_turn()
    assert answer in claude.next_request().text("tool")


@scenario(Claude, Codex, CodexUnlisted)
def tools(box, kind):
    agent = box.start(kind)
    agent.begin_turn()
    assert "person" in agent.tool("list")
    assert box.send(f"@{agent.handle}") in agent.tool("inbox")
    assert box.json("unread", f"@{agent.handle}")["unread"] == 0
    agent.tool("send", to="person", text="hello")
    assert f"[{agent.handle} · {agent.id}@{box.node_name}] hello" in box.sotbus("poll")


@scenario()
def command_in_wake_line(box):
    agent = box.start(Claude)
    text = box.send(agent.address)
    agent.expect_wake(0)
    command = re.search(rf"{re.escape(WAKE_LINE)}: .*?run (.*?) \(", agent.request.text("user"))[1]
    assert text in agent.run(command)
    assert box.send(agent.address) in agent.run("comm-poll.sh")  # which a typed wake names


@scenario(Claude, Codex)
def turn_is_held(box, kind):
    """Unread mail extends a turn. That is not a wake."""
    agent = box.start(kind)
    agent.begin_turn()
    text = box.send_plain(agent.handle)
    agent.respond("done")
    assert NOTICE.search(agent.next_request().text())
    assert text in agent.read_mail()
    agent.end_turn()
    assert box.wakes() == 0


@scenario(Claude, Codex, CodexUnlisted)
def mid_turn_notice(box, kind):
    def notices():
        # The output of an asynchronous hook can arrive a tool call late.
        count = 0
        for _ in range(4):
            agent.run("sleep 0.5")
            count += bool(NOTICE.search(agent.request.text()))
        return count

    agent = box.start(kind)
    agent.begin_turn()
    assert notices() == 0
    for target in (agent.address, agent.id):
        batch = [box.send(target), box.send(target)]
        assert notices() == 1
        mail = agent.read_mail()
        assert all(text in mail for text in batch)
    assert notices() == 0


@scenario()
def inspector(box):
    """Call every tool with the MCP project's own client."""

    def inspect(*arguments):
        command = ("mcp-inspector", "--cli", "sotbus", "mcp", "--method", *arguments)
        return json.loads(box.run(*command, environ=box.person).stdout)

    listed = inspect("tools/list")["tools"]
    assert {tool["name"] for tool in listed} == set(OPERATIONS)
    values = {"to": "person", "text": "x", "id": box.json("send", "person", "hello")["id"], "wait": "1s"}
    values["job"] = f"pid:{os.getpid()}"
    values["topics"] = "gpu"
    for tool in listed:
        names = tool["inputSchema"]["required"] + {"ask": ["wait"], "send": ["to"]}.get(tool["name"], [])
        arguments = [word for name in names for word in ("--tool-arg", f"{name}={values[name]}")]
        assert not inspect("tools/call", "--tool-name", tool["name"], *arguments).get("isError")
