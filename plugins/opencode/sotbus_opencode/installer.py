"""Installs sotbus into opencode. The same files serve versions 1 and 2, which share a config folder."""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Callable, Mapping, Sequence
from importlib import resources
from pathlib import Path
from typing import Any

from sotbus.api import Installer, SotbusError

OLDEST = (1, 18, 29)
"""The first version that loads a plugin whose default export is an object."""

SERVER_PARTS = ("commands.js", "sessions.js", "version1.js", "version2.js", "server.js")

TERMINAL_PLUGIN = "./plugins/sotbus/tui.js"
"""Version 2 finds this file by itself. Version 1 loads it only if one of ``TERMINAL_SETTINGS`` lists it."""

TERMINAL_SETTINGS = ("tui.jsonc", "tui.json")
"""Version 1 merges both. The first is preferred: version 2 copies the second into its own settings, and version 1 no
longer migrates old settings once the second exists.
"""


class OpencodeInstaller(Installer):
    def __init__(self, name: str, title: str, environ: Mapping[str, str]) -> None:
        super().__init__(name, title, environ)
        usual = os.path.join(environ.get("XDG_CONFIG_HOME") or f"{self.home}/.config", "opencode")
        self.settings = os.path.abspath(environ.get("OPENCODE_CONFIG_DIR") or usual)
        if not shutil.which(self.program) and shutil.which("opencode2"):
            self.program = "opencode2"

    def files(self) -> Mapping[str, str]:
        notice = "// Written by 'sotbus setup', which overwrites any changes.\n"
        return {
            f"{self.settings}/plugins/sotbus.js": self.javascript(_source("protocol.js", *SERVER_PARTS)),
            f"{self.settings}/plugins/sotbus/tui.js": notice + _source("protocol.js", "terminal.js"),
            f"{self.settings}/skills/sotbus/SKILL.md": self.skill,
        }

    def describe(self) -> Sequence[str]:
        path = self._terminal_settings()
        return [*super().describe(), *([f"list {TERMINAL_PLUGIN} in {path}"] if path else [])]

    def obstacle(self) -> str:
        found = re.search(r"(\d+)\.(\d+)\.(\d+)", self.version())
        if not found:
            return f"'{self.program} --version' did not print an opencode version"
        if (0, 0, 0) < tuple(map(int, found.groups())) < OLDEST:  # development builds are 0.0.0
            return f"version {found[0]} is too old; update it to {'.'.join(map(str, OLDEST))} or later"
        return ""

    def install(self) -> bool:
        for folder in self._folders() - {self.settings}:
            _unlist(folder)
        changed = super().install()
        path = None if self._is_listed() else self._terminal_settings()
        if path:
            self.edit(path, _add)
        return changed or bool(path)

    def remove(self) -> bool:
        for folder in self._folders():
            _unlist(folder)
        return super().remove()

    def check(self) -> None:
        super().check()
        if not self._is_listed() and self.version().startswith("1."):
            hint = "run 'sotbus setup'" if self._terminal_settings() else self._manual_step()
            raise SotbusError("opencode 1 does not load sotbus's terminal plugin, so mail cannot wake it", hint=hint)

    def notes(self, *, changed: bool) -> Sequence[str]:
        return [] if self._is_listed() else [f"To let mail wake opencode 1, {self._manual_step()}."]

    def mcp_settings(self, command: Sequence[str]) -> str:
        server = {"type": "local", "command": list(command), "environment": {"OPENCODE_SESSION_ID": ""}}
        return json.dumps({"mcp": {"sotbus": server}}, indent=2)

    def _folders(self) -> set[str]:
        """The config folders that hold an installation; the variables may have changed since."""
        ending = "/plugins/sotbus.js"
        return {path.removesuffix(ending) for path in self._written() if path.endswith(ending)}

    def _terminal_settings(self) -> str | None:
        """The file to list the plugin in. One with comments is left alone, since editing would drop them."""
        return next((path for path in _settings_in(self.settings) if _accepts(path, _add)), None)

    def _is_listed(self) -> bool:
        return any(f'"{TERMINAL_PLUGIN}"' in _text(path) for path in _settings_in(self.settings))

    def _manual_step(self) -> str:
        return f'add "{TERMINAL_PLUGIN}" to the list "plugin" in {_settings_in(self.settings)[0]}'


def _source(*names: str) -> str:
    return "\n".join(resources.files("sotbus_opencode").joinpath(name).read_text("utf-8") for name in names)


def _settings_in(folder: str) -> list[str]:
    return [f"{folder}/{name}" for name in TERMINAL_SETTINGS]


def _text(path: str) -> str:
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""


def _accepts(path: str, change: Callable[[Any], object]) -> bool:
    try:
        Installer.edit(path, change, dry_run=True)
    except SotbusError:
        return False
    return True


def _add(settings: Any) -> None:
    settings.setdefault("plugin", []).append(TERMINAL_PLUGIN)


def _drop(settings: Any) -> bool:
    """Return whether the entry was all that the file held."""
    if TERMINAL_PLUGIN not in settings.get("plugin", ()):
        return False
    settings["plugin"].remove(TERMINAL_PLUGIN)
    Installer.delete(settings, ("plugin",), [])
    return not settings


def _unlist(folder: str) -> None:
    for path in _settings_in(folder):
        if not _accepts(path, _drop):
            _cut(Path(path))
        elif Installer.edit(path, _drop) and not os.path.islink(path):
            os.unlink(path)


def _cut(path: Path) -> None:
    """Remove the entry from a file with comments. opencode accepts the trailing comma that this may leave."""
    entry = re.escape(f'"{TERMINAL_PLUGIN}"'.encode())
    if f'"{TERMINAL_PLUGIN}"' in _text(str(path)):
        path.write_bytes(re.sub(entry + rb"(\s*,)?", b"", path.read_bytes()))
