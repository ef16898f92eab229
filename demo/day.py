"""A day on one node: who comes and goes, and where a text for each of them ends up.

Prints a table, and fails at the first row that is not as docs/addressing.md says. The sessions are stand-ins for agent
harnesses: processes with a harness's name that run ``sotbus`` commands below them.
"""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from demo import environment  # type: ignore[attr-defined]  # demo.py beside this file, which mypy takes for the folder
from sotbus.machine import system

X = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"
OTHER = "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f"

UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")

HARNESS = """\
import json, subprocess, sys
for line in sys.stdin:
    done = subprocess.run(json.loads(line), stdin=subprocess.DEVNULL, capture_output=True, text=True)
    print(json.dumps([done.returncode, done.stdout, done.stderr]), flush=True)
"""

START_S = 30.0


class Session:
    """A session of an agent: a process with its harness's name."""

    def __init__(self, day: Day, harness: str, conversation: str = "", label: str = "", **environ: str) -> None:
        program = day.base / harness
        if not program.exists():
            program.symlink_to(sys.executable)
        self._process = subprocess.Popen(
            [str(program), "-c", "import sys; exec(open(sys.argv[1]).read())", str(day.script)],
            env=day.environ | environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        day.sessions.append(self)
        self.run("register", "--conversation", conversation, "--label", label)

    def run(self, *words: str) -> tuple[int, str, str]:
        """A ``sotbus`` command of this session: its exit status, output and errors."""
        return self.command(sys.executable, "-m", "sotbus", *words)

    def command(self, *words: str) -> tuple[int, str, str]:
        """The same of any command."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps(words) + "\n")
        self._process.stdin.flush()
        status, out, errors = json.loads(self._process.stdout.readline())
        return status, out, errors

    def end(self) -> None:
        self._process.kill()
        self._process.communicate()


class Day:
    """The node, and who is there.

    :param config: the node's config file.
    """

    reader: Session

    def __init__(self, base: Path, config: str = "") -> None:
        self.base = base
        (base / "config" / "sotbus").mkdir(parents=True)
        (base / "config" / "sotbus" / "config.toml").write_text(config)
        system.allow_node(True, home=str(base))
        self.environ = environment(base)
        self.script = base / "harness.py"
        self.script.write_text(HARNESS)
        self.sessions: list[Session] = []
        self.start()

    def start(self) -> None:
        """Start the node."""
        self._node = subprocess.Popen(
            [sys.executable, "-m", "sotbus", "serve"], env=self.environ, stderr=subprocess.DEVNULL
        )
        deadline = time.monotonic() + START_S
        while not self._responds():
            if self._node.poll() is not None or time.monotonic() > deadline:
                sys.exit("the node did not start")
            time.sleep(0.05)

    def _responds(self) -> bool:
        with socket.socket(socket.AF_UNIX) as own:
            return own.connect_ex(str(self.base / "sotbus" / "agent.sock")) == 0

    def kill(self) -> None:
        """End the node as a crash would, and start the next one."""
        self._node.kill()
        self._node.wait()
        self.start()

    def row(self, moment: str, to: str, expected: str) -> None:
        """Send to an address and print what became of it. Ends the program where that is not as expected."""
        resolution = json.loads(self.reader.run("resolve", "--json", to)[1])
        sent: dict[str, Any] = json.loads(self.reader.run("send", "--json", to, "hello")[1])
        outcome = sent.get("outcome") or sent["error"]
        recipient = sent.get("to", {}).get("address", "").partition("@")[0]
        found = f"{outcome} {recipient}".strip()
        print(f"{moment:<44}{short(to):<12}{resolution['steps'][-1]['step']:<13}{short(found)}")
        if found != expected:
            sys.exit(f"this should have been: {expected}")

    def close(self) -> None:
        for session in self.sessions:
            session.end()
        self._node.terminate()
        self._node.wait()


def short(text: str) -> str:
    """A text with ``X`` for the conversation's ID, and the first digits of any other."""
    return UUID.sub(lambda found: "X" if found[0] == X else f"{found[0][:8]}...", text)


def live_through(day: Day) -> None:
    day.reader = Session(day, "claude", OTHER, "reader")
    print(f"{'':<44}{'to':<12}{'decided at':<13}outcome")
    first = Session(day, "claude", X, "design")
    day.row("a conversation of Claude runs", X, f"delivered {X}")
    day.row("its label leads to it", "design", f"delivered {X}")
    second = Session(day, "claude", X, "design")
    day.row("a second process runs the same conversation", X, f"delivered {X}")
    day.row("it is a fork, with an address of its own", f"{X}~2", f"delivered {X}~2")
    day.row("now the label is of two", "design", "ambiguous")
    first.end()
    day.row("the first process ends; the fork is not it", X, "ambiguous")
    second.end()
    day.row("both have ended: the conversation is parked", X, f"queued {X}")
    day.row("its fork is gone for good", f"{X}~2", "gone")

    pi = Session(day, "pi", "ses-pi", "pilot")
    day.row("a session of Pi runs", "pilot", "delivered " + address_of(day, "pilot"))
    known = address_of(day, "pilot")
    pi.end()
    day.row("and exits", known, "gone")
    opencode = Session(day, "opencode", "ses-oc", "editor", OPENCODE_SESSION_ID="ses-oc")
    known = address_of(day, "editor")
    opencode.run("release", "--closed")
    day.row("a session of opencode was closed", known, "gone")

    guard = Session(day, "claude", "", "")
    guard.run("service", "register", "guard")
    day.row("a service is up", "guard", "delivered guard")
    Session(day, "claude", "", "guard")
    Session(day, "claude", "", X)
    day.row("a session calls itself the same", "guard", "delivered guard")
    day.row("another calls itself an ID", X, f"queued {X}")
    guard.end()
    day.row("the service is down, and keeps its name", "guard", "unavailable")
    newcomer = Session(day, "claude", "", "")
    newcomer.run("service", "register", "guard")
    day.row("another process takes the name over", "guard", "delivered guard")
    newcomer.run("service", "release", "guard")
    day.row("it gives it back; now the label counts", "guard", "delivered " + address_of(day, "guard"))
    day.row("nobody has this name", "nobody", "not_found")


def address_of(day: Day, label: str) -> str:
    """The ID of the live session with a label."""
    listed = map(json.loads, day.reader.run("recipients", "--json")[1].splitlines())
    address: str = next(one["address"] for one in listed if one["label"] == label)
    return address.partition("@")[0]


def spend(live_through: Callable[[Day], None], config: str = "") -> None:
    """Live through a day at a node that is there for it alone. :param config: as of :class:`Day`."""
    with tempfile.TemporaryDirectory(prefix="sotbus-day-", dir="/tmp") as base:  # a socket's path is short
        day = Day(Path(base), config)
        try:
            live_through(day)
        finally:
            day.close()


if __name__ == "__main__":
    spend(live_through)
