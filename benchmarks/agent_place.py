"""A home after ``sotbus setup``, with its node, and stand-ins for Claude Code that call its hooks and run commands."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.harness import END_S

SOTBUS = str(Path(sys.executable).with_name("sotbus"))
PYTHON = (sys.executable, "-c", "pass")

PARENT = """\
import json, resource, subprocess, sys, time
from subprocess import PIPE, STDOUT

used_s = lambda: sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
background = []
try:
    for line in sys.stdin:
        action, words, given, timeout_s = json.loads(line)
        before_s, began, output = used_s(), time.perf_counter(), b""
        if action == "finish":
            process = background.pop(0)
        else:
            process = subprocess.Popen(words, stdin=PIPE, stdout=PIPE, stderr=STDOUT)
        if action == "start":
            background.append(process)
            process.stdin.write(given.encode())
            process.stdin.close()
            process.stdin = None
        else:  # with a timeout, communicate() polls for the exit, which would add to the time
            output = process.communicate(given.encode(), timeout_s if action == "finish" else None)[0]
        wall_s = time.perf_counter() - began
        print(json.dumps([process.returncode, output.decode(), wall_s, used_s() - before_s, process.pid]), flush=True)
finally:
    for process in background:
        process.kill()
        process.wait()
"""
"""Runs and times the commands that it reads. sotbus recognises an agent by the name of this script."""


class Ran(NamedTuple):
    status: int | None
    output: str
    wall_s: float
    cpu_s: float
    pid: int


class Parent:
    """A process that runs commands as its children. :param under: the command that starts it, such as ``unshare``."""

    def __init__(self, script: Path, environ: Mapping[str, str], under: Sequence[str] = ()) -> None:
        script.write_text(PARENT)
        self.process = subprocess.Popen(
            [*under, sys.executable, "-S", script],
            cwd=script.parent,
            env=environ,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def close(self) -> None:
        self.process.communicate(timeout=END_S)

    def run(self, *words: str, given: str = "", expect: str = "") -> Ran:
        """Run a command. Raises RuntimeError unless it succeeds and prints ``expect``."""
        return _checked(self.attempt(*words, given=given), 0, expect)

    def attempt(self, *words: str, given: str = "") -> Ran:
        """Run a command that may fail."""
        return self._ask("run", words, given)

    def start(self, *words: str, given: str = "") -> int:
        """Start a background command, and return its pid."""
        return self._ask("start", words, given).pid

    def finish(self, status: int, expect: str) -> Ran:
        """Wait for the oldest background command. Raises RuntimeError unless it has this status and output."""
        return _checked(self._ask("finish", (), ""), status, expect)

    def _ask(self, action: str, words: Sequence[str], given: str) -> Ran:
        assert self.process.stdout
        print(json.dumps([action, words, given, END_S]), file=self.process.stdin, flush=True)
        if not (line := self.process.stdout.readline()):
            raise RuntimeError(f"could not {action} {' '.join(words) or 'the background command'}")
        return Ran(*json.loads(line))


def _checked(ran: Ran, status: int, expect: str) -> Ran:
    if ran.status != status or expect not in ran.output:
        raise RuntimeError(f"expected status {status} and {expect!r}, got {ran}")
    return ran


class Agent(Parent):
    """A conversation of Claude Code in the project ``name``, registered by its start hook."""

    def __init__(self, home: Home, name: str) -> None:
        self.project, self.conversation = home.path / name, str(uuid.uuid4())
        self.project.mkdir()
        environ = {"CLAUDE_CODE_SESSION_ID": self.conversation, "CLAUDE_PROJECT_DIR": str(self.project)}
        self.transcript = self.project / f"{self.conversation}.jsonl"
        super().__init__(self.project / "claude", home.environ | environ)
        greeting = self.hook("start", source="startup").output
        self.address = greeting.partition("Your address is ")[2].partition(". ")[0]
        self.handle = self.address.partition("@")[0]

    def hook_input(self, **fields: Any) -> str:
        usual = {"session_id": self.conversation, "transcript_path": str(self.transcript), "cwd": str(self.project)}
        return json.dumps(usual | {"background_tasks": []} | fields)

    def hook(self, event: str, **fields: Any) -> Ran:
        """Call a hook. Raises RuntimeError if it logs an error, which its exit status never shows."""
        ran = self.run(SOTBUS, "hook", event, "--harness", "claude", given=self.hook_input(**fields))
        if "sotbus hook:" in ran.output:
            raise RuntimeError(ran.output)
        return ran

    def respond(self, output: str) -> None:
        """Record in the transcript that the model has answered a hook's output, as the next hook checks."""
        response = {"type": "assistant", "message": {"id": str(uuid.uuid4()), "model": "model"}}
        with self.transcript.open("a") as transcript:
            transcript.write(f"{output}{json.dumps(response)}\n")

    def watch(self) -> int:
        """Start the watcher that follows the end of a turn, and return its pid."""
        return self.start(SOTBUS, "hook", "wait", "--harness", "claude", given=self.hook_input())

    def woken(self) -> None:
        """Wait until the watcher reports mail, and begin a turn."""
        self.finish(2, "you have mail")
        self.hook("prompt")


class Home:
    """A home folder below ``base``, with the default settings."""

    def __init__(self, base: Path) -> None:
        self.path = base
        self.comm = base / ".sot-comm"
        (base / "run").mkdir(mode=0o700)
        # No agent is on this PATH, so setup installs nothing into one.
        self.environ = {"HOME": str(base), "XDG_RUNTIME_DIR": str(base / "run"), "PATH": str(base / ".local/bin")}
        self.environ["LANG"] = os.environ.get("LANG", "C.UTF-8")

    def sotbus(self, *words: str) -> str:
        return subprocess.check_output((SOTBUS, *words), env=self.environ, cwd=self.path, text=True)

    @contextmanager
    def running(self) -> Iterator[int]:
        """Run ``sotbus setup``, yield the pid of the node that it starts, and stop the node."""
        try:
            self.sotbus("setup", "--yes", "--no-systemd")
            yield json.loads(self.sotbus("node", "--json"))["pid"]
        finally:
            self.sotbus("node", "stop")

    def agent(self, name: str) -> closing[Agent]:
        return closing(Agent(self, name))
