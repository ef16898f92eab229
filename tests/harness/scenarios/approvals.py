"""Whether Codex asks the user before it calls a tool."""

from harness.agents import Codex, unique
from harness.scenario import scenario

DIALOG = "Allow the sotbus MCP server to run tool"


def sending_calls(box, agent):
    """Yield the name and the arguments of each tool that sends a text."""
    yield "send", {"to": "person", "text": unique("text")}
    yield "ask", {"to": "person", "text": unique("text"), "wait": "1s"}
    question = box.json("send", "--quiet", agent.id, "a question")
    assert "a question" in agent.tool("inbox")
    yield "reply", {"id": question["id"], "text": unique("text")}


@scenario()
def codex_sends_without_asking(box):
    agent = box.start(Codex)
    agent.begin_turn()
    for name, arguments in sending_calls(box, agent):
        agent.tool(name, **arguments)
        assert arguments["text"] in box.sotbus("poll")


@scenario()
def codex_asks_without_the_rules(box):
    box.run("sotbus", "setup", "--yes", "--no-permissions")
    agent = box.start(Codex)
    agent.begin_turn()
    for name, arguments in sending_calls(box, agent):
        agent.respond({"tool": f"{agent.tools}__{name}", "given": arguments})
        agent.terminal.expect(DIALOG)
        assert arguments["text"] not in box.sotbus("poll")
        agent.terminal.answer(DIALOG, "Enter")
        agent.next_request()
        assert arguments["text"] in box.sotbus("poll")
