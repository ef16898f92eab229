"""The MCP tools are there when an agent first needs them."""

import re
import sys
from contextlib import suppress
from pathlib import Path

from harness.agents import Claude, Codex
from harness.drivers.hermes import Hermes
from harness.drivers.opencode import Opencode1, Opencode2
from harness.drivers.pi import Pi
from harness.scenario import scenario
from harness.terminal import wait_until

from sotbus.agents.mcp.relay import REST_S
from sotbus.machine.processes import RELAY_SCRIPT, arguments_of, own_pids

REAL = Path(sys.executable).with_name("sotbus")

DELAY_S = 6

CODEX_DELAY_S = 12
"""Longer than Codex waits for a response to ``server/discover``."""


def delay_server(box, kind):
    """Make ``sotbus mcp`` start as slowly as on a busy machine."""
    delay_s = CODEX_DELAY_S if kind is Codex else DELAY_S
    box.replace_command(f'[ "$1" != mcp ] || {{ echo >> {box.home.path}/starts; sleep {delay_s}; }}\nexec {REAL} "$@"')


def begin_first_turn(box, kind, *arguments):
    agent = kind(box, box.terminal(kind.PROGRAM, *arguments))
    if kind is Claude:
        agent.expect_ready()
    else:
        agent.expect_prompt()
    agent.begin_turn()
    return agent


@scenario(Codex, Hermes, own_command=True)
def slow_server_is_awaited(box, kind):
    delay_server(box, kind)
    agent = begin_first_turn(box, kind)
    assert agent.request.offers(agent.tools)
    assert "delivered" in agent.tool("send", to="person", text="hello")


@scenario(Claude, Opencode1, Opencode2, Pi, own_command=True)
def slow_server_is_added_later(box, kind):
    """These wait for a server briefly or not at all, and need none for mail."""
    delay_server(box, kind)
    agent = begin_first_turn(box, kind)
    agent.expect_joined()
    assert box.send(agent.address) in agent.read_mail()
    assert "delivered" in agent.tool("send", to="person", text="hello")


def processes_with(ending):
    found = []
    for pid in own_pids():
        with suppress(OSError):
            if any(word.endswith(ending) for word in arguments_of(pid)):
                found.append(pid)
    return found


@scenario(Claude, Codex, background=True)
def server_rests(box, kind):
    """The agent keeps its tools and its identity through a rest, and through a crash."""
    agent = begin_first_turn(box, kind)
    agent.expect_joined()
    assert "delivered" in agent.tool("send", to="person", text="before the rest")
    relays = processes_with(RELAY_SCRIPT)
    assert relays
    agent.end_turn()
    wait_until(lambda: not processes_with("--relayed"), "the server rests", bound_s=REST_S + 60, interval_s=3)
    agent.begin_turn()
    text = box.send(agent.address)
    assert text in agent.tool("inbox")
    assert "delivered" in agent.tool("send", to="person", text="after the rest")
    box.run("kill", "-KILL", *map(str, processes_with("--relayed")))
    assert "delivered" in agent.tool("send", to="person", text="after the crash")
    assert processes_with(RELAY_SCRIPT) == relays


@scenario(own_command=True)
def setup_makes_codex_wait(box):
    """An older installation gets the settings from setup, and its hooks need no new review."""
    box.start(Codex, "--no-daemon").quit()
    box.run("sed", "-i", "/^mcp_optional_startup_grace_ms/d", box.home.path / ".codex/config.toml")
    (servers,) = box.home.path.glob(".local/share/sotbus/plugins/codex/*/.mcp.json")
    servers.write_text(servers.read_text().replace("startup_timeout_sec", "tool_timeout_sec"))
    box.run("sotbus", "setup", "--yes")
    delay_server(box, Codex)
    agent = begin_first_turn(box, Codex)
    agent.expect_tools()
    assert (box.home.path / "starts").read_text() == "\n", "Codex started the server again"
    agent.expect_joined()


@scenario(own_command=True)
def missed_start_is_remembered(box):
    """Claude Code skips a server that failed once. The remedy that doctor prints brings the tools back."""

    def follow_doctor(agent, problem):
        diagnosis = box.diagnosis("agents")
        assert problem in diagnosis["text"]
        agent.terminal.enter(re.search("'(/mcp .*?)'", diagnosis["remedy"])[1])
        agent.terminal.expect("Reconnected")
        agent.check_reply(with_tools=True)

    box.home.set_claude(sandbox={"enabled": True})
    box.replace_command(f'[ "$1" != mcp ] || exec sleep 100\nexec {REAL} "$@"')
    first = box.start(Claude)
    wait_until(lambda: "30 s" in box.diagnosis("agents")["text"], "doctor reports the failure", interval_s=3)
    box.replace_command(f'exec {REAL} "$@"')
    later = box.start(Claude)
    later.take_turn()
    assert not later.request.offers(later.tools)
    follow_doctor(later, "30 s")
    follow_doctor(first, f"(pid {first.pid()}) has neither")
    assert box.diagnosis("agents")["status"] == "ok"
    box.start(Claude).check_reply(with_tools=True)
