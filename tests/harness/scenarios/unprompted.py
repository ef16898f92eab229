"""Mail for an agent that is open, but joins only at its first prompt."""

import json

from harness.agents import Codex
from harness.drivers.opencode import Opencode1, Opencode2
from harness.scenario import scenario


def check_first_prompt(box, kind, handle, *arguments):
    agent = kind(box, box.terminal(kind.PROGRAM, *arguments))
    agent.expect_prompt()
    for target in (handle, f"{handle}@{box.node_name}", f"@{handle}"):
        assert "needs a first prompt" in json.loads(box.sotbus("send", "--json", target, "hello", status=1))["hint"]
    assert box.diagnosis("agents")["text"].count("needs a first prompt") == 1
    agent.take_turn()
    agent.expect_joined()
    assert agent.handle == handle
    assert "first prompt" not in box.diagnosis("agents")["text"]
    agent.check_wake()


@scenario(Codex, Opencode1, Opencode2)
def first_prompt(box, kind):
    handle = f"project-{box.json('whoami')['host']}"
    check_first_prompt(box, kind, handle)
    check_first_prompt(box, kind, f"{handle}-2")
    if kind is Codex:
        check_first_prompt(box, kind, f"{handle}-3", "--no-daemon")
