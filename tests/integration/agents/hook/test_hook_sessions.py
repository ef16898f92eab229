"""Who a node lists after the hooks of several sessions: each conversation as itself, whatever its windows do."""

from __future__ import annotations

import json
import sys
from typing import Any

import pytest
from support.agents import NODE, Agent, Bench, U, V
from support.notes import STATE_NOTE
from support.world import ENTRY, until

OTHER = "7c9e6679-7425-40de-944b-e07fc1f90ae7"
FORK = "5b0f7a52-3c51-4a6e-9f0e-2d8a4c1b7e63"


class Window:
    """A program of a harness, whose hooks name the conversation that it shows."""

    def __init__(self, bench: Bench, harness: str = "claude") -> None:
        self.agent: Agent = bench.agent(harness)
        self.harness = harness

    def hook(self, event: str, conversation: str, **given: object) -> str:
        """What a hook prints."""
        put = {"session_id": conversation, "cwd": str(self.agent.folder), **given}
        named = {"CLAUDE_CODE_SESSION_ID": conversation} if self.harness == "claude" else {}
        return self.agent.hook(event, self.harness, put, **named)


@pytest.fixture
def reader(bench: Bench) -> Agent:
    """Another session, which looks who is there."""
    made = bench.agent(folder="other")
    made.join("other", CLAUDE_CODE_SESSION_ID=OTHER)
    return made


def sessions(reader: Agent) -> dict[str, str]:
    """The conversations that the node lists besides the reader's, each with its label, or that it is parked."""
    status, out, errors = reader.run("recipients", "--json")
    assert status == 0, errors
    listed: list[dict[str, Any]] = [one for one in map(json.loads, out.splitlines()) if one["kind"] == "instance"]
    found = {one["address"].partition("@")[0]: one["label"] if one["live"] else "parked" for one in listed}
    del found[OTHER]
    return found


def test_two_processes_with_one_conversation_are_listed_as_what_they_are(bench: Bench, reader: Agent) -> None:
    first = Window(bench)
    first.hook("start", U, source="startup")
    assert sessions(reader) == {U: "project-vm"}
    second = Window(bench)
    second.hook("start", U, source="resume")
    assert sessions(reader) == {U: "project-vm", f"{U}~2": "project-vm-2"}
    for to in (U, f"{U}~2"):
        assert reader.run("send", to, f"for {to}") == (0, f"delivered -> {to}@{NODE}\n", STATE_NOTE)
    assert "@project-vm-2" in second.hook("turn-end", U)
    assert second.agent.run("poll", CLAUDE_CODE_SESSION_ID=U)[1].count("for ") == 1
    fork = Window(bench)
    fork.hook("start", FORK, source="fork")
    assert sessions(reader) == {U: "project-vm", f"{U}~2": "project-vm-2", FORK: "project-vm-3"}
    first.hook("end", U, reason="clear")
    first.hook("start", V, source="clear")
    assert sessions(reader) == {V: "project-vm", f"{U}~2": "project-vm-2", FORK: "project-vm-3"}
    assert f"use one of: {U}~2@{NODE}" in reader.run("send", U, "who goes on with it?")[2]
    fork.agent.end()  # without an event
    until(lambda: sessions(reader)[FORK] == "parked")
    first.hook("end", V, reason="prompt_input_exit")
    first.agent.end()
    until(lambda: sessions(reader)[V] == "parked")
    assert set(bench.nodes.registry()["agents"]) == {"other", "project-vm-2", "project-vm-3"}


def test_two_conversations_of_one_process_are_listed_as_two(bench: Bench, reader: Agent) -> None:
    codex = Window(bench, "codex")
    codex.hook("start", U, source="startup")
    codex.hook("start", V, source="startup")
    assert sessions(reader) == {U: "project-vm", V: "project-vm-2"}
    assert reader.run("send", V, "for the second")[0] == 0
    assert codex.hook("turn-end", U) == ""
    assert "@project-vm-2" in codex.hook("turn-end", V)
    codex.hook("end", U, reason="other")
    assert set(bench.nodes.registry()["agents"]) == {"other", "project-vm-2"}
    codex.agent.end()
    until(lambda: set(sessions(reader).values()) == {"parked"})


@pytest.mark.quick
def test_a_subagent_and_its_session_that_send_at_once_are_each_shown_as_itself(bench: Bench, reader: Agent) -> None:
    window = Window(bench)
    window.hook("start", U, source="startup")
    window.hook("subagent-start", U, agent_id="a1", agent_type="reviewer")
    both = 'for as in "" "--as reviewer"; do "$0" "$1" send $as "$2" "by ${as:-the session}" & done; wait'
    status, out, errors = window.agent.command("sh", "-c", both, sys.executable, str(ENTRY), OTHER)
    assert (status, out) == (0, f"delivered -> {OTHER}@{NODE}\n" * 2), errors
    mail = reader.run("poll", CLAUDE_CODE_SESSION_ID=OTHER)[1]
    assert f"[project-vm · {U}@{NODE}] by the session\n" in mail
    assert f"[reviewer · {U}/a1@{NODE}] by --as reviewer\n" in mail
