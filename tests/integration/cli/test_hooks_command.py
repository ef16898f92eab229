"""``sotbus hooks`` asks first, and calls the program's own plugin commands. A stand-in takes its place here."""

from __future__ import annotations

import json
import os
import pty
import subprocess
import sys
import time
from pathlib import Path

import pytest
from support import fork_server
from support.agent_program import install_program
from support.world import ENTRY, World

from sotbus.agents.hook.presence import Presence
from sotbus.api import Installer


class Home:
    """A home with a stand-in for one harness's program."""

    def __init__(self, world: World, harness: str) -> None:
        self.world = world
        self.harness = harness
        install_program(world.base / "bin", harness)
        self.folder = world.base / ".local" / "share" / "sotbus" / "plugins" / harness

    def environ(self, **more: str) -> dict[str, str]:
        return {"PATH": str(self.world.base / "bin"), **more}

    def run(self, *words: str, **more: str) -> subprocess.CompletedProcess[str]:
        return self.world.run("hooks", *words, cwd=self.world.base, env=self.environ(**more))

    def calls(self) -> list[str]:
        path = self.world.base / "calls"
        return path.read_text().splitlines() if path.exists() else []


@pytest.fixture(params=["claude", "codex"])
def home(world: World, request: pytest.FixtureRequest) -> Home:
    return Home(world, request.param)


def test_the_hooks_are_installed_shown_and_removed(home: Home) -> None:
    done = home.run("install", home.harness, "--yes")
    assert done.returncode == 0, done
    added = "install" if home.harness == "claude" else "add"
    assert home.calls()[-2:] == [f"plugin marketplace add {home.folder}", f"plugin {added} sotbus@sotbus"]
    hooks = json.loads((home.folder / "sotbus" / "hooks" / "hooks.json").read_text())["hooks"]
    for several in hooks.values():
        for one in several:
            [call] = one["hooks"]
            assert call["command"].endswith(f" --harness {home.harness}")
            assert call["command"] in done.stdout
    for manifest in (".claude-plugin/marketplace.json", "sotbus/.claude-plugin/plugin.json"):
        assert json.loads((home.folder / manifest).read_text())["name"] == "sotbus"
    status = home.run("status", home.harness).stdout
    assert "9.9.9 (stand-in)" in status
    assert "installed" in status
    assert ("reviewed" in status) == (home.harness == "codex")
    assert home.run("remove", home.harness).returncode == 0
    assert not home.folder.exists()
    assert f"not installed; run 'sotbus hooks install {home.harness}'" in home.run("status").stdout


@pytest.mark.quick
def test_the_command_that_a_held_turn_names_comes_with_the_plugin(home: Home) -> None:
    home.run("install", home.harness, "--yes")
    command = home.folder / "sotbus/bin/comm-poll.sh"
    assert subprocess.check_output([command, "--help"], text=True).startswith("usage: sotbus poll")


@pytest.mark.parametrize(("answer", "installed"), [("y\n", True), ("\n", False), ("\x04", False)], ids=repr)
def test_hook_installation_asks_for_confirmation(home: Home, answer: str, installed: bool) -> None:
    ours, theirs = pty.openpty()
    with fork_server.Popen(
        [sys.executable, str(ENTRY), "hooks", "install", home.harness],
        stdin=theirs,
        stdout=subprocess.PIPE,
        env=home.world.environ(home.environ()),
        cwd=home.world.base,
    ) as process:
        os.close(theirs)
        os.write(ours, answer.encode())
        process.communicate(timeout=60)
    os.close(ours)
    assert (process.returncode == 0) == installed
    assert home.folder.exists() == installed


def test_without_a_terminal_nothing_is_installed_unasked(home: Home) -> None:
    done = home.run("install", home.harness)
    assert (done.returncode, "run the command again with --yes" in done.stderr) == (2, True)
    assert not home.folder.exists()


def test_an_old_agent_gets_settings_to_paste(home: Home) -> None:
    done = home.run("install", home.harness, "--yes", NO_PLUGINS="1")
    assert done.returncode == 1
    assert f"hook turn-end --harness {home.harness}" in done.stdout
    assert "does not support plugins. Add this to /" in done.stderr


def test_the_agent_programs_message_is_passed_on(home: Home) -> None:
    done = home.run("install", home.harness, "--yes", FAILS="sotbus@sotbus")
    assert done.returncode == 1
    assert "failed: no such command" in done.stderr


def test_a_program_that_is_not_there_is_named(world: World) -> None:
    (world.base / "bin").mkdir()
    done = world.run("hooks", "install", "codex", cwd=world.base, env={"PATH": str(world.base / "bin")})
    assert (done.returncode, "command 'codex' not found" in done.stderr) == (1, True)
    assert "command 'claude' not found" in world.run("hooks", "status", cwd=world.base, env={"PATH": "/"}).stdout


def test_the_shell_skips_a_stamp_that_is_not_due_by_itself(tmp_path: Path) -> None:
    environ = {"XDG_CACHE_HOME": str(tmp_path), "SESSION": "abc"}

    def runs() -> bool:
        command = Installer.tool_gate("SESSION") + "echo runs"
        return subprocess.run(["sh", "-c", command], env=environ, capture_output=True, check=False).stdout == b"runs\n"

    presence = Presence(environ, "abc", time.time)
    assert runs()
    presence._save_state()
    assert not runs()
    assert not presence.is_due()
    presence._save_state("blocked")
    assert runs()
    assert presence.is_due()


@pytest.mark.slow_variants
def test_doctor_finds_hooks_that_no_longer_run(home: Home) -> None:
    def found() -> dict[str, str]:
        done = home.world.run("doctor", "--json", cwd=home.world.base, env=home.environ())
        [check] = [check for check in json.loads(done.stdout) if check["name"] == "hooks"]
        return {"status": check["status"], "remedy": check["remedy"]}

    assert found()["status"] == "skipped"
    home.run("install", home.harness, "--yes")
    if home.harness == "codex":
        assert "review the hooks" in found()["remedy"]
        config = home.world.base / ".codex" / "config.toml"
        review = '[hooks.state."sotbus@sotbus:hooks/hooks.json:pre_tool_use:{}:0"]\ntrusted_hash = "sha256:1"\n'
        config.write_text(config.read_text() + review.format(0))
        assert "review the hooks" in found()["remedy"]  # as after an upgrade that added the second one
        config.write_text(config.read_text() + review.format(1))
    assert found()["status"] == "ok"
    (home.world.base / f".{home.harness}/plugins/installed").unlink()
    assert found() == {"status": "fault", "remedy": f"run 'sotbus hooks install {home.harness}'"}
