"""Recordings without the machine that they come from: made-up paths and IDs, the same in each recording."""

from __future__ import annotations

import re
from pathlib import Path

UUID = re.compile(r"\b[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}\b")
CLAUDE_CHILD = re.compile(r"\ba[0-9a-f]{16}\b")
MACHINE = re.compile(r"\blinux:[0-9a-f]{32}\b")
ROLLOUT = re.compile(r"\d{4}/\d\d/\d\d/rollout-\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d")

ENVIRON = {
    *("HOME", "PWD", "TMUX", "TMUX_PANE", "AI_AGENT"),
    *("CLAUDECODE", "CLAUDE_PID", "CLAUDE_PROJECT_DIR", "CLAUDE_CODE_SESSION_ID", "CLAUDE_CODE_CHILD_SESSION"),
    *("CLAUDE_CODE_SESSION_ATTENDED", "CLAUDE_CODE_ENTRYPOINT"),
    *("CODEX_SESSION_ID", "CODEX_THREAD_ID", "CODEX_TOOL_CALL_ID", "CODEX_VERSION", "CODEX_SANDBOX_NETWORK_DISABLED"),
}
"""What may say where a call comes from. The rest is the person's, or a secret."""


def plain_environ(environ: dict[str, str]) -> dict[str, str]:
    """The variables that matter, by name."""
    return {name: environ[name] for name in sorted(ENVIRON & environ.keys())}


def plain(text: str, home: Path) -> str:
    """A recording as JSON text, with ``/home/me`` for the home folder and IDs numbered as they come."""
    folder = re.sub(r"[^a-zA-Z0-9]", "-", str(home))
    text = text.replace(f"{home}/tmux", "/tmp/tmux-1000/default").replace(str(home), "/home/me")
    text = text.replace(folder, "-home-me")
    text = ROLLOUT.sub("2026/01/02/rollout-2026-01-02T03-04-05", text)
    text = MACHINE.sub(f"linux:{'0123456789abcdef' * 2}", text)
    for pattern, made in ((UUID, "{:08}-0000-7000-8000-000000000000"), (CLAUDE_CHILD, "a{:016}")):
        for number, found in enumerate(dict.fromkeys(pattern.findall(text)), 1):
            text = text.replace(found, made.format(number))
    return text
