"""A newcomer's first minutes: a fresh clone, the README's first command, and two sessions that wake each other."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.doc_examples import code_blocks, transcript
from support.home_processes import kill_processes_with_home
from support.tmux import end_server
from support.tools import require_module, require_tool
from support.world import until

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text()
PROGRAM = ROOT / "tests/support/prompt_program.py"
CONFIG = 'plugins = ["tmux"]\n\n[wake]\nhook = false\n'


class Newcomer:
    """A person with a clone of the project and a home folder of their own."""

    def __init__(self, home: Path) -> None:
        self.home, self.clone = home, home / "clone"
        path = os.pathsep.join((str(self.clone / ".venv/bin"), os.environ["PATH"]))
        kept = {
            name: value
            for name, value in os.environ.items()
            if name.startswith(("PIP_", "SSL_", "UV_INDEX", "UV_DEFAULT_INDEX"))
        }
        own = {"HOME": str(home), "XDG_RUNTIME_DIR": str(home), "PATH": path, "LC_ALL": "C.UTF-8", "TERM": "xterm"}
        self.environ = {**kept, **own}

    def run(self, *words: str, cwd: Path | None = None) -> str:
        """A command as it is typed; what it prints."""
        done = subprocess.run(
            words, env=self.environ, cwd=cwd or self.home, capture_output=True, text=True, timeout=300, check=False
        )
        assert done.returncode == 0, f"{shlex.join(words)}: {done.stdout}{done.stderr}"
        return done.stdout

    def session(self, name: str, other: str) -> None:
        """A stand-in for Claude Code in tmux, which reads its mail in each turn and writes to the other session."""
        project = self.home / name
        project.mkdir()
        turn = f"sotbus poll >>mail && sotbus send @{other} from {name}"
        variables = {"JOIN": f"sotbus join --name {name}", "TURN": shlex.join(["sh", "-c", turn])}
        own = [f"{key}={value}" for key, value in (variables | {"CLAUDE_CODE_SESSION_ID": str(uuid.uuid4())}).items()]
        program = (str(self.home / "claude"), str(PROGRAM), str(project / "keys"))
        window = ("-d", "-s", name, "-x", "80", "-y", "24", "-c", str(project), "env")
        self.run(
            "tmux", "-S", str(self.home / "tmux"), "-f", "/dev/null", "new-session", *window, "env", *own, *program
        )
        until(lambda: f"@{name} " in self.run("sotbus", "list"))

    def mail(self, name: str) -> str:
        path = self.home / name / "mail"
        return path.read_text() if path.exists() else ""


@pytest.fixture
def newcomer() -> Iterator[Newcomer]:
    require_tool("tmux", "tmux")
    require_tool("git", "git")
    with tempfile.TemporaryDirectory(prefix="new-", dir="/tmp") as home:  # a socket's path is short
        made = Newcomer(Path(home))
        yield made
        end_server(made.home / "tmux")
        kill_processes_with_home(made.home)


@pytest.fixture
def with_uv(newcomer: Newcomer) -> Newcomer:
    """A newcomer who has a clone, uv and the system's programs, but no sotbus."""
    require_module("uv", "uv")
    newcomer.run("git", "clone", "--quiet", str(ROOT), str(newcomer.clone))
    programs = newcomer.home / "bin"
    programs.mkdir()
    (programs / "uv").symlink_to(Path(sys.executable).with_name("uv"))
    newcomer.environ |= {"PATH": f"{programs}:{os.defpath}", "UV_PYTHON": sys.executable}
    return newcomer


def test_the_first_block_of_the_readme_works_when_pasted_at_once(with_uv: Newcomer) -> None:
    with_uv.environ["MAKEFLAGS"] = "--dry-run"  # the last test here runs the demo, and CI runs make test
    tmux = (require_tool("tmux", "tmux"), "-S", str(with_uv.home / "tmux"), "-f", "/dev/null")
    shell = (require_tool("zsh", "zsh"), "--no-rcs", "--err-exit")
    with_uv.run(*tmux, "new-session", "-d", "-c", str(with_uv.clone), *shell, ";", "set", "remain-on-exit", "on")
    with_uv.run(*tmux, "send-keys", "-l", code_blocks(README, "sh")[0] + "touch ~/finished; exit\n")
    until(lambda: with_uv.run(*tmux, "display", "-p", "#{pane_dead}") == "1\n", 300)
    screen = with_uv.run(*tmux, "capture-pane", "-p", "-J", "-S", "-")
    assert (with_uv.home / "finished").exists(), screen
    assert re.search(r"demo/demo\.py.*pytest", screen, re.DOTALL), screen
    with_uv.run(str(with_uv.home / ".local/bin/sotbus"), "node")


def test_the_cluster_recipe_builds_copies_and_installs_a_wheel(with_uv: Newcomer) -> None:
    folders = {"laptop": with_uv.clone, "login1": with_uv.home}
    for step in transcript((ROOT / "docs/cluster.md").read_text()):
        if step.command.startswith(("uv ", "scp ")):
            with_uv.run("sh", "-c", f'scp() {{ cp "$1" ~; }}; {step.command}', cwd=folders[step.who])
    with_uv.run(str(with_uv.home / ".local/bin/sotbus"), "--version")


def test_from_a_clone_to_two_sessions_that_wake_each_other(newcomer: Newcomer) -> None:
    began = time.monotonic()
    newcomer.run("git", "clone", "--quiet", str(ROOT), str(newcomer.clone))
    demo = newcomer.run("make", f"PYTHON={sys.executable}", "demo", cwd=newcomer.clone)
    assert "filed -> @api-vm" in demo
    assert demo.count("nothing can wake it") == demo.count("nothing can wake it: no node runs") == 1
    print(f"the README's first command has ended after {time.monotonic() - began:.0f} s")
    (newcomer.home / "claude").symlink_to(newcomer.clone / ".venv/bin/python")
    config = newcomer.home / ".config/sotbus/config.toml"
    config.parent.mkdir(parents=True)
    config.write_text(CONFIG)
    newcomer.run("sotbus", "join", "--name", "person")
    with (
        (newcomer.home / "log").open("wb") as log,
        subprocess.Popen(["sotbus", "serve"], env=newcomer.environ, cwd=newcomer.home, stdout=log, stderr=log) as node,
    ):
        try:
            until(lambda: b'"started"' in (newcomer.home / "log").read_bytes())
            newcomer.session("left", "right")
            newcomer.session("right", "left")
            newcomer.run("sotbus", "send", "@left", "hello")
            until(lambda: "from right" in newcomer.mail("left") and "from left" in newcomer.mail("right"))
        finally:
            node.terminate()
    print(f"two sessions have woken each other after {time.monotonic() - began:.0f} s")
