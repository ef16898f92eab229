"""The page about agents, whose script runs, and the skill that agents get."""

from __future__ import annotations

import itertools
import json
import os
import re
import shlex
import subprocess
from importlib import resources
from pathlib import Path

import pytest
from support.agents import OWN
from support.paths import ROOT
from support.world import World

from sotbus.plugin.harnesses import harness_named
from sotbus.wire import wording

PAGE = (ROOT / "docs" / "agents.md").read_text()


def test_the_script_runs(world: World, tmp_path: Path) -> None:
    [script] = re.findall(r"```sh\n(.*?)```", PAGE.split("## A script\n")[1], re.DOTALL)
    assert world.sotbus("b", "join").returncode == 0
    command = tmp_path / "bin" / "sotbus"
    command.parent.mkdir()
    command.write_text(f'#!/bin/sh\nexec {shlex.join(OWN)} "$@"\n')
    command.chmod(0o755)
    environ = world.environ({"PATH": f"{command.parent}{os.pathsep}{os.environ['PATH']}"})
    done = subprocess.run(
        ["sh", "-euc", script], env=environ, cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.endswith("Left sot-comm (@nightly removed).\n")
    assert "filed -> @b-vm" in done.stdout
    assert json.loads(world.inbox("b-vm").read_text())["from"] == "nightly"


@pytest.mark.spec("S110", "S111", "S112", "S113")
def test_the_skill_has_the_conventions() -> None:
    skill = resources.files("sotbus.plugin").joinpath("SKILL.md").read_text("utf-8")
    for words in (
        "State your goal, or the problem that you have.",
        "do not dictate the other session's implementation",
        "`[design]`, `[question]`, `[breaks]`, `[challenge]`, `[consensus]`",
        "Write `[consensus]` only after someone has written `[breaks]` in the thread",
        "never an approval",
        "Any answer ends the deadline",
        "report progress only with `send --quiet`",
        "check what was already done",
        "Always give `--expect` for work that could hang",
    ):
        assert words in skill


@pytest.mark.parametrize("name", ["claude", "codex", "hermes"])
def test_the_greeting_and_the_skill_are_short(name):
    usage = harness_named(name).usage or wording.USAGE
    for is_woken, count in itertools.product((True, False), (0, 1, 50)):
        jobs = wording.job_usage(is_woken=is_woken, clusters=tuple(f"hpc{number}" for number in range(count)))
        greeting = wording.greeting("lead", "vm", usage, jobs, "person")
        assert len(greeting.split()) < 100
        assert all(words in greeting for words in ("send to person", "run --expect"))
    assert len(resources.files("sotbus.plugin").joinpath("SKILL.md").read_text("utf-8").split()) < 810
