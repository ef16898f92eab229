"""Installs sotbus into opencode. The same files serve versions 1 and 2, which share a config folder."""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Mapping, Sequence
from importlib import resources
from typing import Any

from sotbus.api import Installer, SotbusError, decode_text, read_whole

OLDEST = (1, 18, 29)
"""The first version that loads a plugin whose default export is an object."""

SERVER_PARTS = ("commands.js", "sessions.js", "version1.js", "version2.js", "server.js")

TERMINAL_PLUGIN = "./plugins/sotbus/tui.js"
"""Version 2 finds this file by itself. Version 1 loads it only if one of ``TERMINAL_SETTINGS`` lists it."""

TERMINAL_SETTINGS = ("tui.jsonc", "tui.json")
"""Version 1 merges both. The first is preferred: version 2 copies the second into its own settings, and version 1 no
longer migrates old settings once the second exists.
"""

JSONC = ".jsonc"
"""opencode accepts comments and trailing commas in both."""


class OpencodeInstaller(Installer):
    MCP_REASON = ""
    PROFILE_FILE = "plugins/sotbus.js"

    def __init__(self, name: str, title: str, environ: Mapping[str, str]) -> None:
        super().__init__(name, title, environ)
        usual = os.path.join(environ.get("XDG_CONFIG_HOME") or f"{self.home}/.config", "opencode")
        self.profile_folder = os.path.abspath(environ.get("OPENCODE_CONFIG_DIR") or usual)
        if not shutil.which(self.program) and shutil.which("opencode2"):
            self.program = "opencode2"

    def files(self) -> Mapping[str, str]:
        notice = "// Written by 'sotbus setup', which overwrites any changes.\n"
        return {
            f"{self.profile_folder}/{self.PROFILE_FILE}": self.javascript(_source("protocol.js", *SERVER_PARTS)),
            f"{self.profile_folder}/plugins/sotbus/tui.js": notice + _source("protocol.js", "terminal.js"),
            f"{self.profile_folder}/skills/sotbus/SKILL.md": self.skill,
        }

    def describe(self) -> Sequence[str]:
        entry = [] if self._is_listed() else [f"list {TERMINAL_PLUGIN} in {self._terminal_settings[0]}"]
        return [*super().describe(), *entry]

    def obstacle(self) -> str:
        found = re.search(r"(\d+)\.(\d+)\.(\d+)", self.version())
        if not found:
            return f"'{self.program} --version' did not print an opencode version"
        if (0, 0, 0) < tuple(map(int, found.groups())) < OLDEST:  # development builds are 0.0.0
            return f"version {found[0]} is too old; update it to {'.'.join(map(str, OLDEST))} or later"
        return ""

    def install(self) -> bool:
        is_listed = self._is_listed()
        changed = super().install()
        if not is_listed:
            self.edit_reversibly(self._terminal_settings[0], _add)
        return changed or not is_listed

    def disconnect(self) -> None:
        for path in self._terminal_settings:
            if TERMINAL_PLUGIN in _text(path):
                self.edit_reversibly(path, _drop, suffix=JSONC)
        super().disconnect()

    def check(self) -> None:
        super().check()
        if self._is_listed() or not self.version().startswith("1."):
            return
        problem = f'is missing from the list "plugin" in {self._terminal_settings[0]}'
        for path in self._terminal_settings:
            if TERMINAL_PLUGIN in _text(path):
                problem = f'is commented out, or is outside the list "plugin", in {path}'
        hint = "put it back into that list, or run 'sotbus setup'"
        raise SotbusError(f'mail cannot wake opencode 1, because "{TERMINAL_PLUGIN}" {problem}', hint=hint)

    def mcp_settings(self, command: Sequence[str]) -> str:
        server = {"type": "local", "command": list(command), "environment": {"OPENCODE_SESSION_ID": ""}}
        return json.dumps({"mcp": {"sotbus": server}}, indent=2)

    @property
    def _terminal_settings(self) -> list[str]:
        return [f"{self.profile_folder}/{name}" for name in TERMINAL_SETTINGS]

    def _is_listed(self) -> bool:
        lists = (self.load(path, suffix=JSONC).get("plugin") for path in self._terminal_settings)
        return any(isinstance(plugins, list) and TERMINAL_PLUGIN in plugins for plugins in lists)


def _source(*names: str) -> str:
    return "\n".join(resources.files("sotbus_opencode").joinpath(name).read_text("utf-8") for name in names)


def _text(path: str) -> str:
    """The text of a settings file, comments included."""
    try:
        return decode_text(read_whole(path))
    except (OSError, UnicodeDecodeError):
        return ""


def _add(settings: Any) -> None:
    settings.setdefault("plugin", []).append(TERMINAL_PLUGIN)


def _drop(settings: Any) -> None:
    if TERMINAL_PLUGIN in settings.get("plugin", ()):
        settings["plugin"] = [entry for entry in settings["plugin"] if entry != TERMINAL_PLUGIN]
        Installer.delete(settings, ("plugin",), [])
