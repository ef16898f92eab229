"""A newcomer's first minutes: a fresh clone, the README's first command, and two sessions that wake each other."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.tmux import end_server
from support.tools import require_tool
from support.world import until

pytestmark = pytest.mark.slow  # make versions runs it

ROOT = Path(__file__).parents[2]
PROGRAM = ROOT / "tests/support/prompt_program.py"
CONFIG = 'plugins = ["tmux"]\n\n[wake]\nhook = false\n'


class Newcomer:
    """A person with a clone of the project and a home folder of their own."""

    def __init__(self, home: Path) -> None:
        self.home, self.clone = home, home / "clone"
        path = os.pathsep.join((str(self.clone / ".venv/bin"), os.environ["PATH"]))
        kept = {name: value for name, value in os.environ.items() if name.startswith(("PIP_", "SSL_"))}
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
