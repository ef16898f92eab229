"""sotbus setup, its permission rules, and sotbus doctor."""

import os
import re
import signal

from harness.agents import Claude, Codex
from harness.scenario import scenario
from harness.terminal import wait_until

SETTINGS = (".claude/settings.json", ".codex/config.toml")
REVIEW = "[hooks.state."
"""Codex keeps its record of a reviewed hook after the hook is removed."""


def problems(box):
    """The lines of ``sotbus doctor`` that report a fault or a warning."""
    lines = box.sotbus("doctor", status=None).splitlines()
    return "\n".join(line for line in lines if re.match(r"  (?!ok |skipped )\w", line))


@scenario()
def setup_twice(box):
    agents = [box.start(Claude), box.start(Codex)]
    files = [box.config, *(box.home.path / name for name in SETTINGS)]
    before = [path.read_text() for path in files]
    box.run("sotbus", "setup", "--yes")
    assert [path.read_text() for path in files] == before
    for agent in (*agents, box.start(Codex)):
        agent.check_wake()


@scenario()
def setup_remove(box):
    agent = box.start(Codex, "--no-daemon")
    agent.begin_turn()
    agent.tool("send", to="person", text="keep this")
    agent.end_turn()
    agent.quit()
    box.run("sotbus", "setup", "--remove", "--yes")
    for name in ("claude", "codex"):
        assert "sotbus@" not in box.run(name, "plugin", "list", "--json").stdout
    for name in SETTINGS:
        path = box.home.path / name
        lines = path.read_text().splitlines() if path.exists() else []
        assert not [line for line in lines if "sotbus" in line and not line.startswith(REVIEW)], lines
    box.launch(Claude).take_turn()
    assert not box.live_handles()
    assert "keep this" in box.sotbus("poll")
    box.sotbus("node", status=1)


@scenario()
def permission_rules(box):
    """In manual mode, every command that no rule allows opens a dialog."""
    agent = box.start(Claude, "--permission-mode", "manual")
    agent.check_wake()
    agent.begin_turn()
    assert "delivered" in agent.run(f"sotbus send person@{box.node_name} 'by command'")
    assert "delivered" in agent.tool("send", to="person", text="by tool")
    agent.end_turn()
    for command in ("spawn . -- true", "service run guard -- true", "export mail.txt", "keys"):
        agent.begin_turn()
        agent.respond({"run": f"sotbus {command}"})
        agent.terminal.answer("Do you want to proceed?", "Escape")
        agent.expect_idle()


@scenario()
def codex_is_sandboxed(box):
    """Guard the premise of the other scenarios: Codex's shell cannot write to the comm folder."""
    agent = box.start(Codex)
    agent.begin_turn()
    agent.run("touch inside ~/.sot-comm/outside")
    assert (box.home.project / "inside").exists()
    assert not (box.home.path / ".sot-comm/outside").exists()


@scenario()
def doctor_healthy(box):
    agents = [box.start(Claude), box.start(Codex)]
    wait_until(lambda: box.json("node")["watchers"], "the watcher connects")
    assert not problems(box)
    for agent in agents:
        agent.check_wake()


@scenario()
def doctor_missing_node(box):
    box.start(Claude)
    with box.node_down():
        assert "node" in problems(box)


@scenario()
def doctor_missing_watcher(box):
    agent = box.start(Claude)
    wait_until(lambda: box.json("node")["watchers"], "the watcher connects")
    for pid in box.run("pgrep", "-f", "hook wait").stdout.split():  # the sandbox has its own process table
        os.kill(int(pid), signal.SIGKILL)
    wait_until(lambda: not box.json("node")["watchers"], "the watcher disconnects")
    assert agent.handle in problems(box)
    agent.take_turn()
    agent.check_wake()


@scenario()
def doctor_missing_plugin(box):
    box.start(Codex)
    box.reconfigure('plugins = ["claude"]')
    assert "codex" in problems(box)
