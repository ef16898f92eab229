"""Tests of the harness plugins that need other processes."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from sotbus_claude.harness import Claude
from support.plugins.harness_plugins import OLD, Home, state

from sotbus.api import harness_named
from sotbus.config.loader import AGENT_PLUGINS
from sotbus.wire.wording import USAGE

pytestmark = pytest.mark.quick


@pytest.fixture
def home(tmp_path: Path) -> Home:
    return Home(tmp_path)


def test_a_file_that_outlived_its_process_is_skipped(home: Home) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        home.write(state(process.pid))
        assert [one.conversation for one in Claude().sessions(home.environ)] == [OLD]
    assert Claude().sessions(home.environ) == []


@pytest.mark.parametrize("name", AGENT_PLUGINS)
def test_a_hook_loads_no_slow_module_for_its_harness(name: str, tmp_path) -> None:
    program = (
        f"import sys; from sotbus.plugin.harnesses import harness_named as n; n({name!r}).words; print(*sys.modules)"
    )
    environ = PATHS | {"XDG_CACHE_HOME": str(tmp_path)}
    for _ in ("fills the cache", "uses it"):
        done = subprocess.run(
            [sys.executable, "-S", "-c", program], capture_output=True, text=True, check=True, env=environ
        )
    assert set(done.stdout.split()).isdisjoint({"trio", "logging"})


PATHS = {"PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}


@pytest.mark.slow_variants
@pytest.mark.parametrize("name", AGENT_PLUGINS)
def test_another_program_may_register_under_the_name_of_a_harness(bench, name):
    program = bench.agent("hermes")
    assert program.run("register", "--harness", name, "--conversation", OLD)[0] == 0
    assert program.run("send", OLD, "to itself")[0] == 0


@pytest.mark.parametrize("name", AGENT_PLUGINS)
def test_every_harness_is_told_the_same_command_and_tool(name):
    harness = harness_named(name)
    for text in (harness.words, harness.wake_words, harness.usage or USAGE):
        assert "inbox" in text
        assert "comm-poll" not in text
    assert "sotbus poll" in harness.words
    assert "sotbus poll" in harness.wake_words
