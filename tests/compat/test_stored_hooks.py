"""The hook commands that a release installed still join, hold a turn and wake after an upgrade."""

import json

import pytest
from compat.machine import Session
from support.world import until

pytestmark = pytest.mark.since("3c96f41")

CONVERSATION = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"

AGENT = '#!/bin/sh\necho "$*" >>"$HOME/calls"\ncase "$*" in *--json*) echo "[]";; esac\n'
"""Stands in for the ``claude`` and ``codex`` commands, and records its arguments."""


class Agent(Session):
    """A coding agent with the hooks that the current version installs."""

    def __init__(self, machine, program):
        super().__init__(machine, "api", program, CONVERSATION)
        machine.add_program(program, AGENT)
        self("hooks", "install", program, "--yes")
        self.plugin = machine.base / ".local/share/sotbus/plugins" / program / "sotbus"
        self.hooks = json.loads((self.plugin / "hooks/hooks.json").read_text())["hooks"]

    def command(self, event, group=0):
        command = self.hooks[event][group]["hooks"][0]["command"]
        assert str(self.machine.bin / "sotbus") in command
        return command

    def fire(self, event, **fields):
        self.begin_hook(self.command(event), hook_event_name=event, **fields)
        return self.output()

    def begin_watcher(self):
        self.begin_hook(self.command("Stop", group=1), hook_event_name="Stop")


@pytest.fixture
def sender(machine):
    session = Session(machine, "sender")
    session("join")
    return session


@pytest.mark.parametrize("program", ["claude", "codex"])
def test_hooks_join_hold_a_turn_wake_and_leave(machine, sender, program):
    agent = Agent(machine, program)
    machine.upgrade()
    machine.serve()
    assert "api-vm" in agent.fire("SessionStart", source="startup")
    agent.fire("UserPromptSubmit", prompt="hello")
    agent.fire("PostToolUse", tool_name="Bash", tool_use_id="t1")
    sender("send", "@api-vm", "during the turn")
    assert json.loads(agent.fire("Stop"))["decision"] == "block"
    agent.begin(str(agent.plugin / "bin/comm-poll.sh"))
    assert "during the turn" in agent.output()
    assert agent.fire("Stop", stop_hook_active=True) == ""
    assert_woken(agent, sender)
    agent.fire("SessionEnd", reason="other")
    assert list(machine.registry()) == ["sender-vm"]


def assert_woken(agent, sender):
    calls = agent.machine.base / "calls"
    calls.write_text("")
    if agent.program == "claude":
        agent.begin_watcher()
    sender("send", CONVERSATION, "wake up")
    if agent.program == "claude":
        status, _, errors = agent.result()
        assert (status, "you have mail" in errors) == (2, True)
    else:
        until(lambda: f"queue --thread {CONVERSATION}" in calls.read_text())


def test_a_new_node_wakes_a_codex_conversation_that_was_idle_during_the_upgrade(machine, sender):
    agent = Agent(machine, "codex")
    machine.serve()
    agent.fire("SessionStart", source="startup")
    agent.fire("UserPromptSubmit", prompt="hello")
    agent.fire("Stop")
    machine.upgrade()
    machine.serve()
    assert_woken(agent, sender)
