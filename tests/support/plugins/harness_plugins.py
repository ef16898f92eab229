"""Helpers for the unit and integration tests of the harness plugins."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from sotbus_claude import session_files
from support.paths import TESTS

from sotbus.machine.processes import start_ticks

OLD, NEW = "5f0c1c9e-7a51-4d55-9a6f-0f6f0c7f2a01", "5f0c1c9e-7a51-4d55-9a6f-0f6f0c7f2a02"
RECORDED = json.loads((TESTS / "vectors/sessions/claude-2.1.332.json").read_text())["states"][0]


def state(pid: int, session: str = OLD, **more: object) -> dict[str, Any]:
    """What Claude Code wrote about a session, as if a process that runs here had it."""
    own = {"pid": pid, "sessionId": session, "procStart": start_ticks(pid), "pidDomain": session_files._pid_domain()}
    return {**RECORDED, **own, **more}


class Home:
    """A home with a folder of session files."""

    def __init__(self, path: Path) -> None:
        self.environ = {"HOME": str(path)}
        self.folder = path / ".claude" / "sessions"
        self.folder.mkdir(parents=True)

    def write(self, content: dict[str, Any]) -> None:
        (self.folder / f"{content['pid']}.json").write_text(json.dumps(content))
