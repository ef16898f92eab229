"""The places of Claude Code's settings outside the user's profile."""

from __future__ import annotations

import os

from sotbus.api import system

PROJECT_SETTINGS = (".claude/settings.local.json", ".claude/settings.json")
"""Relative to the folder in which Claude Code, or doctor, is started."""

MANAGED_FOLDER = "/Library/Application Support/ClaudeCode" if system.NAME == "darwin" else "/etc/claude-code"
"""Holds the administrator's settings, which override the user's."""


def managed_files() -> list[str]:
    """Return the paths of the administrator's settings. The first need not exist."""
    folder = f"{MANAGED_FOLDER}/managed-settings.d"
    try:
        names = sorted(name for name in os.listdir(folder) if name.endswith(".json") and not name.startswith("."))
    except OSError:
        names = []
    return [f"{MANAGED_FOLDER}/managed-settings.json", *(f"{folder}/{name}" for name in names)]
