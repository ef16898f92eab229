"""``setup --no-mcp`` leaves out the server where the shell works, and those agents then hear of no tool."""

import os
import re
from pathlib import Path

import pytest

from sotbus.admin.setup import mcp_steps
from sotbus.admin.setup.plan import SetupPlan
from sotbus.api import Installer, harness_named
from sotbus.plugin.harnesses import installers
from sotbus.wire import wording

SHELL_AGENTS = {"claude", "pi", "opencode", "hermes"}


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_DATA_HOME", raising=False)
    monkeypatch.delenv("CLAUDE_CONFIG_DIR", raising=False)
    return tmp_path


def agents():
    return [*installers(os.environ).values(), Installer("third-party", "Third party", os.environ)]


def set_up(wanted):
    plan = SetupPlan()
    chosen = agents()
    mcp_steps.choose(plan, chosen, wanted=wanted)
    for step in plan.steps:
        step.apply()
    for agent in chosen:
        mcp_steps.note_installed(agent)
    return plan


def without_server():
    return {agent.name for agent in agents() if not agent.mcp_command}


def texts(name):
    harness = harness_named(name)
    return [
        harness.how_to_read(),
        harness.how_to_read(is_wake=True),
        harness.how_to_use(),
        harness.installer(os.environ).skill,
        wording.greeting_without_node("a", "no node", is_shell_only=harness.is_shell_only()),
        *harness.spawn_arguments([], has_task=True, has_node=False),
    ]


def test_the_default_adds_no_step_and_no_file(home):
    assert set_up(None).steps == []
    assert list(home.iterdir()) == []


def test_a_plan_changes_nothing(home):
    mcp_steps.choose(SetupPlan(), agents(), wanted=False)
    assert list(home.iterdir()) == []


def test_the_choice_is_remembered_until_it_is_reversed():
    for wanted, expected in ((False, SHELL_AGENTS), (None, SHELL_AGENTS), (True, set()), (None, set())):
        set_up(wanted)
        assert without_server() == expected


def test_a_sandbox_in_any_profile_keeps_the_server(home):
    set_up(False)
    profile = harness_named("claude").installer({**os.environ, "CLAUDE_CONFIG_DIR": str(home)})
    Installer.install(profile)
    Path(profile.settings_file).write_text('{"sandbox": {"enabled": true}}')
    (step,) = set_up(None).steps
    assert without_server() == SHELL_AGENTS - {"claude"}
    assert any(profile.settings_file in line for line in step.details)


@pytest.mark.parametrize("name", sorted(SHELL_AGENTS))
def test_no_text_names_a_missing_tool(name):
    usual = texts(name)
    set_up(False)
    assert not re.search(r"tool|MCP|sotbus_|idempotency_key|[`']inbox[`']", "\n".join(texts(name)))
    set_up(True)
    assert texts(name) == usual


@pytest.mark.parametrize("name", ["codex", "antigravity"])
def test_an_agent_that_keeps_the_server_keeps_its_texts(name):
    usual = texts(name)
    set_up(False)
    assert texts(name) == usual
