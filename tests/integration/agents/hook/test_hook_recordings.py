"""What the real programs gave their hooks, through ``sotbus hook`` below a process of their name, with a node."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from support.agents import Agent, Bench
from support.extensions import too_long_for_a_wake
from support.paths import VECTORS

from sotbus.plugin.harnesses import harness_named

RECORDED = sorted((VECTORS / "hooks").glob("*.json"))

OTHER = "7c9e6679-7425-40de-944b-e07fc1f90ae7"


class Replay:
    """Plays recorded hook calls in a folder of the test's."""

    def __init__(self, agent: Agent, path: Path) -> None:
        self.agent = agent
        self.harness = path.stem.partition("-")[0]
        self.events = harness_named(self.harness).events
        self.calls = []
        tools = set()
        for call in json.loads(path.read_text()):
            event, session = self.events.get(call["event"]), call["input"]["session_id"]
            if event is None or (event, session) in tools:
                continue
            if event in ("prompt", "tool", "subagent-tool"):  # each prints nothing, however often it comes
                tools.add((event, session))
            self.calls.append(call)

    def play(self, call: dict[str, Any]) -> str:
        """What the hook prints."""
        text = json.dumps(call).replace("/home/me/project", str(self.agent.folder))
        moved = json.loads(text)
        kept = {name: value for name, value in moved["environ"].items() if name.startswith("CLAUDE")}
        return self.agent.hook(self.events[call["event"]], self.harness, moved["input"], **kept)


@pytest.fixture(params=RECORDED, ids=lambda path: path.stem)
def replay(bench: Bench, request: pytest.FixtureRequest) -> Replay:
    harness = request.param.stem.partition("-")[0]
    return Replay(bench.agent(harness), request.param)


def recipients(agent: Agent) -> dict[str, dict[str, Any]]:
    """Whom the node lists, by ID."""
    status, out, errors = agent.run("recipients", "--json")
    assert status == 0, errors
    return {one["address"].partition("@")[0]: one for one in map(json.loads, out.splitlines())}


@pytest.mark.slow
def test_a_recorded_harness_session_replays_correctly(bench: Bench, replay: Replay) -> None:
    """A session joins, is held once for its mail, has subagents, and goes on as another one."""
    other = bench.agent(folder="other")
    other.join("other", CLAUDE_CODE_SESSION_ID=OTHER)
    held = 0
    for call in replay.calls:
        event, session = replay.events[call["event"]], call["input"]["session_id"]
        if event == "turn-end" and not call["input"]["stop_hook_active"]:
            assert other.run("send", session, too_long_for_a_wake("news"))[0] == 0
        printed = replay.play(call)
        if event == "turn-end":
            is_news = not call["input"]["stop_hook_active"]
            assert printed.startswith('{"decision":"block"') == is_news, (call, printed)
            held += is_news
        elif event == "start":
            assert " on sotbus, a message bus" in printed
            assert recipients(other)[session]["live"]
        else:
            assert printed == ""
        if event == "subagent-start":
            child = f"{session}/{call['input']['agent_id']}"
            assert "the subagent will read it during its turn" in other.run("resolve", child)[1]
    assert held > 2
