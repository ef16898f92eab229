"""Record what Claude Code and Codex give their hooks and shells, into ``tests/vectors``.

``PYTHONPATH=tests python -m harness.record NODE_MODULES``, with both installed by npm. About two minutes; offline.
"""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from harness.home import Home
from harness.model import serve_model, steps
from harness.plain import plain, plain_environ
from harness.sandbox import SCRATCH, sandboxed
from harness.terminal import Terminal, screen, wait_until

HERE = Path(__file__).parent
CHILD = steps({"run": "env > subagent.env"}, "part done")


class Record:
    """The calls of `recorder.py`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._seen = 0
        path.touch()

    def __repr__(self) -> str:
        return f"<Record {self._path}>"

    def all(self) -> list[dict[str, Any]]:
        *complete, _being_written = self._path.read_text().split("\n")
        return [json.loads(line) for line in complete]

    def hold_next(self) -> None:
        """Hold the next turn at its end."""
        self._path.with_suffix(".hold").touch()

    def expect(self, event: str, **fields: object) -> dict[str, Any]:
        """Wait for a call after the one that was expected before; its input."""
        wanted = {"hook_event_name": event, **fields}
        found: dict[str, Any] = {}

        def came() -> bool:
            for number, call in enumerate(self.all()[self._seen :], self._seen + 1):
                if all(call["input"].get(name) == value for name, value in wanted.items()):
                    self._seen = number
                    found.update(call["input"])
                    return True
            return False

        wait_until(came, f"{wanted}")
        return found


def use_claude(home: Home, hooks: Record, environ: dict[str, str]) -> None:
    """All events of Claude Code, in a terminal."""

    def start(*words: str) -> Terminal:
        command = (home.command("claude"), *words)
        terminal = Terminal(home.path / "tmux", command, home.project, environ)
        terminal.expect("❯")
        return terminal

    first = start("--permission-mode", "acceptEdits", "--allowedTools", "Bash")
    session = hooks.expect("SessionStart", source="startup")["session_id"]
    hooks.hold_next()
    first.enter(steps({"run": "env > session.env"}, "done", "read"))
    hooks.expect("Stop", stop_hook_active=True)
    (state,) = (home.path / ".claude/sessions").glob("*.json")
    (home.path / "state.json").write_text(state.read_text())
    first.enter(steps({"child": CHILD}, "started"))
    hooks.expect("SubagentStop")
    hooks.expect("Stop", background_tasks=[], last_assistant_message="ok")
    first.enter("/clear")
    hooks.expect("SessionEnd", reason="clear")
    hooks.expect("SessionStart", source="clear")
    first.enter("/exit")
    hooks.expect("SessionEnd", reason="prompt_input_exit")
    first.expect_end()

    second = start("--permission-mode", "manual", "--resume", session)
    hooks.expect("SessionStart", source="resume")
    second.enter(steps({"run": "touch allowed"}, "done"))
    hooks.expect("PermissionRequest")
    hooks.expect("Notification")
    second.press("Enter")
    hooks.expect("Stop")
    second.enter("/compact")
    hooks.expect("SessionStart", source="compact")
    second.enter("/exit")
    second.expect_end()

    fork = start("--resume", session, "--fork-session")
    hooks.expect("SessionStart")
    fork.enter("/exit")
    fork.expect_end()


def use_codex(home: Home, hooks: Record, environ: dict[str, str]) -> None:
    """All events of Codex, in two terminals with one daemon."""

    def start(name: str, *words: str) -> Terminal:
        return Terminal(home.path / name, (home.command("codex"), *words), home.project, environ)

    first = start("tmux")
    first.trust_hooks()
    first.expect("Ask Codex")
    hooks.hold_next()
    first.enter(steps({"run": "env > session.env"}, "done", "read"))
    hooks.expect("SessionStart", source="startup")
    session = hooks.expect("Stop", stop_hook_active=True)["session_id"]
    first.enter(steps({"child": CHILD}, {"wait": True}, "done"))
    hooks.expect("SubagentStop")
    hooks.expect("Stop")
    escalated = {"sandbox_permissions": "require_escalated", "justification": "Is it allowed?"}
    first.enter(steps({"run": "touch ../allowed", "more": escalated}, "done"))
    hooks.expect("PermissionRequest")
    first.expect("Yes, proceed")
    first.press("y")
    hooks.expect("Stop")
    first.enter("/clear")
    wait_until(lambda: not first.count("Worked for"), "an empty screen")
    first.enter(steps("cleared"))
    hooks.expect("Stop", last_assistant_message="cleared")
    first.enter("/quit")
    first.expect_end()

    second = start("tmux", "resume", session)
    second.expect("Ask Codex")
    second.enter(steps("resumed"))
    hooks.expect("Stop", last_assistant_message="resumed")
    second.enter("/compact")
    hooks.expect("PreCompact")
    second.enter("/quit")
    second.expect_end()

    fork = start("tmux", "fork", session)
    fork.expect("Ask Codex")
    fork.enter(steps({"run": "env > fork.env"}, "forked"))
    hooks.expect("Stop", last_assistant_message="forked")
    fork.enter("/quit")
    fork.expect_end()


def write(home: Home, name: str, calls: list[dict[str, Any]], vectors: Path) -> None:
    """Write the recordings of one agent, whose version is in the files' names."""
    hooks = [
        {"event": call["input"]["hook_event_name"], **call, "environ": plain_environ(call["environ"])} for call in calls
    ]
    shells = {
        who: plain_environ(dict(line.split("=", 1) for line in (home.project / f"{who}.env").read_text().splitlines()))
        for who in ("session", "subagent")
    }
    states = [json.loads(path.read_text()) for path in home.path.glob("state.json")]
    lines = [json.dumps(item) for item in (*hooks, shells, *states)]
    lines = plain("\n".join(lines), home.path).splitlines()
    (vectors / "hooks").mkdir(exist_ok=True)
    (vectors / f"hooks/{name}-{home.version(name)}.json").write_text("[\n" + ",\n".join(lines[: len(hooks)]) + "\n]\n")
    seen = {"shells": json.loads(lines[len(hooks)]), "states": [json.loads(line) for line in lines[len(hooks) + 1 :]]}
    (vectors / "sessions").mkdir(exist_ok=True)
    (vectors / f"sessions/{name}-{home.version(name)}.json").write_text(json.dumps(seen, indent=1) + "\n")


def record(programs: Path, folder: Path, vectors: Path) -> None:
    """Use both agents, each with a home folder of its own in `folder`."""
    with serve_model() as model:
        for name, use in (("claude", use_claude), ("codex", use_codex)):
            home = Home(folder / name, model.url, programs)
            home.make()
            calls = home.path / "calls"
            home.hook(shlex.join((sys.executable, str(HERE / "recorder.py"), str(calls))))
            hooks = Record(calls)
            try:
                use(home, hooks, home.environ(os.environ))
            except TimeoutError:
                print(screen(home.path / "tmux"), calls.read_text(), sep="\n", file=sys.stderr)
                raise
            write(home, name, hooks.all(), vectors)


def main() -> int:
    programs, vectors = Path(sys.argv[1]).resolve(), HERE.parent / "vectors"
    if sys.argv[2:]:
        record(programs, Path(sys.argv[2]), vectors)
        return 0
    with tempfile.TemporaryDirectory(prefix="agents-") as made:
        command = (sys.executable, "-m", "harness.record", programs, SCRATCH)
        return subprocess.call(sandboxed(command, made, (programs, HERE.parents[1])))


if __name__ == "__main__":
    sys.exit(main())
