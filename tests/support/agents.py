"""Stand-ins for coding agents, which run commands below their own process, and a node for them."""

from __future__ import annotations

import getpass
import json
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from support import fork_server
from support.node_world import NodeWorld
from support.world import ENTRY

U = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"
V = "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f"
NODE = f"{getpass.getuser()}.vm"

OWN = (sys.executable, str(ENTRY))
"""Begins a ``sotbus`` command."""

HARNESS = """\
import json, os, subprocess, sys, threading
from support import fork_server
for line in sys.stdin:
    asked = json.loads(line)
    if "hold" in asked:
        held = [open(path, "a") for path in asked["hold"]]
        print(json.dumps([0, "", ""]), flush=True)
        continue
    if "errors" in asked:
        with open(asked["errors"], "w") as file:
            left = fork_server.Popen(asked["words"], env={**os.environ, **asked["env"]}, cwd=asked["cwd"],
                                    stdin=subprocess.PIPE, stdout=file, stderr=file)
        left.stdin.write(asked["stdin"].encode())
        left.stdin.close()
        threading.Thread(target=lambda left=left, path=asked["ended"]: open(path, "w").write(str(left.wait()))).start()
        print(json.dumps([0, "", ""]), flush=True)
        continue
    done = fork_server.run(asked["words"], env={**os.environ, **asked["env"]}, cwd=asked["cwd"],
                          input=asked.get("stdin", ""), capture_output=True, text=True)
    print(json.dumps([done.returncode, done.stdout, done.stderr]), flush=True)
"""
"""A program that runs commands as an agent harness does: each in a process below its own."""


ASK = """\
import json, sys
from support.raw_client import Wire
with Wire(sys.argv[1]) as wire:
    print(json.dumps(wire.greet().ask(sys.argv[2], json.loads(sys.argv[3]))))
"""
"""A program that makes one request to ``agent.sock``."""


class Agent:
    """A harness under a name of its own, with a folder to work in."""

    def __init__(
        self, nodes: NodeWorld, harness: str, folder: str, inside: Sequence[str] = (), arguments: Sequence[str] = ()
    ) -> None:
        """:param inside: the words that start the harness in a container."""
        self._nodes = nodes
        self.folder = nodes.base / folder
        self.folder.mkdir(exist_ok=True)
        program = nodes.runtime / harness
        if not program.exists():
            program.symlink_to(sys.executable)
        script = nodes.runtime / "harness.py"
        if not script.exists():  # rewriting it would empty it while another agent is starting
            script.write_text(HARNESS)
        environ = nodes.environ({"PYTHONPATH": os.pathsep.join(sys.path)})
        self.process = fork_server.Popen(
            [*inside, str(program), str(script), *arguments],
            env=environ,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def run(self, *words: str, **env: str) -> tuple[int, str, str]:
        """Exit status, output and errors of a ``sotbus`` command."""
        return self.command(sys.executable, str(ENTRY), *words, **env)

    def hold(self, *paths: Path) -> None:
        """Have the harness keep these files open, instead of those that it held before."""
        print(json.dumps({"hold": list(map(str, paths))}), file=self.process.stdin, flush=True)
        self.process.stdout.readline()

    def hook(self, event: str, harness: str, given: object, **env: str) -> str:
        """What a hook prints; it must end with 0."""
        words = (sys.executable, str(ENTRY), "hook", event, "--harness", harness)
        status, out, errors = self.command(*words, stdin=json.dumps(given), **env)
        assert status == 0, errors
        return out

    def command(self, *words: str, stdin: str = "", **env: str) -> tuple[int, str, str]:
        """The same of any command."""
        return self._ask({"words": words, "env": env, "cwd": str(self.folder), "stdin": stdin})

    def _ask(self, asked: dict[str, Any]) -> tuple[int, str, str]:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(json.dumps(asked) + "\n")
        self.process.stdin.flush()
        status, out, err = json.loads(self.process.stdout.readline())
        return status, out, err

    def leave(self, ended: Path, errors: Path, *words: str, **env: str) -> None:
        """Start a ``sotbus`` command and do not wait for it. Its status is in a file once it has ended."""
        self.leave_command(ended, errors, *OWN, *words, **env)

    def leave_command(self, ended: Path, errors: Path, *words: str, stdin: str = "", **env: str) -> None:
        """The same for any command."""
        files = {"ended": str(ended), "errors": str(errors)}
        self._ask({"words": words, "env": env, "cwd": str(self.folder), "stdin": stdin, **files})

    def leave_watcher(self, ended: Path, errors: Path, given: object, **env: str) -> None:
        """Start Claude Code's watcher, which gets the same input as the hook that starts with it."""
        words = (*OWN, "hook", "wait", "--harness", "claude")
        self.leave_command(ended, errors, *words, stdin=json.dumps(given), **env)

    def join(self, name: str, **env: str) -> str:
        """Join as a handle; returns the session's ID."""
        status, _, errors = self.run("join", "--name", name, **env)
        assert status == 0, errors
        instance: str = self._nodes.registry()["agents"][name]["instance"]
        return instance

    def end(self) -> None:
        self.process.kill()
        self.process.communicate()


class Bench:
    """A node, and harnesses that are ended with the test."""

    def __init__(self, nodes: NodeWorld) -> None:
        self.nodes = nodes
        self.node = nodes.serve()
        self.agents: list[Agent] = []

    def agent(self, harness: str = "claude", folder: str = "project") -> Agent:
        made = Agent(self.nodes, harness, folder)
        self.agents.append(made)
        return made

    def mailbox(self, kind: str, key: str) -> list[dict[str, Any]]:
        path = self.nodes.base / "state" / "sotbus" / "mail" / kind / f"{key}.jsonl"
        return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []
