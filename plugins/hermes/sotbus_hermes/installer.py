"""Installs the extension and the skill into each profile of hermes, and enables it with hermes's own commands."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from importlib import resources
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

from sotbus.api import Installer, SotbusError
from sotbus_hermes.extension.mcp_client import McpError, request

NAME = "sotbus"
OLDEST = (0, 19)

MANIFEST = """\
name: sotbus
version: "{version}"
description: Messages between agent sessions. Written by 'sotbus setup', which overwrites any changes.
"""


class HermesInstaller(Installer):
    @cached_property
    def profiles(self) -> list[Path]:
        """The folder of each profile, the default one first. ``HERMES_HOME`` may name any of them."""
        named = Path(self.environ.get("HERMES_HOME", "").strip() or f"{self.home}/.hermes").absolute()
        root = named.parent.parent if _is_named_profile(named) else named
        return [root, *sorted(path for path in root.glob("profiles/[a-z0-9]*") if path.is_dir())]

    def files(self) -> Mapping[str, str]:
        sources = resources.files("sotbus_hermes.extension").iterdir()
        plugin = {source.name: source.read_text("utf-8") for source in sources if source.name.endswith(".py")}
        plugin["plugin.yaml"] = MANIFEST.format(version=self.sotbus_version)
        plugin["settings.json"] = json.dumps({"command": self.command, "tools": self._tools}, indent=2) + "\n"
        texts = {f"plugins/{NAME}/{name}": text for name, text in plugin.items()}
        texts[f"skills/{NAME}/SKILL.md"] = self.skill
        return {str(profile / path): text for profile in self.profiles for path, text in texts.items()}

    def describe(self) -> Sequence[str]:
        lines = [f"write plugins/{NAME} and skills/{NAME} in {profile}" for profile in self.profiles]
        return [*lines, f"run 'hermes plugins enable {NAME}' (hermes rewrites config.yaml and drops its comments)"]

    def obstacle(self) -> str:
        found = re.search(r"Hermes Agent v(\d+)\.(\d+)", self.version())
        if found is None:  # a JavaScript engine has the same name
            return f"'{self.program} --version' did not print a Hermes Agent version"
        return "" if tuple(map(int, found.groups())) >= OLDEST else f"it is older than {OLDEST[0]}.{OLDEST[1]}"

    def install(self) -> bool:
        for profile in set(self._installed_profiles()) - set(self.profiles):
            self._withdraw(profile)
        changed = super().install()
        for profile in self.profiles:
            if not self._is_enabled(profile):
                self._hermes(profile, "plugins", "enable", NAME, "--no-allow-tool-override")
                changed = True
        return changed

    def remove(self) -> bool:
        for profile in self._installed_profiles():
            self._withdraw(profile)
        return super().remove()

    def check(self) -> None:
        super().check()
        for profile in self.profiles:
            if not self._is_enabled(profile):
                raise SotbusError(f"the plugin is not enabled in {profile}/config.yaml", hint="run 'sotbus setup'")

    def mcp_settings(self, command: Sequence[str]) -> str:
        """YAML for ``config.yaml``. hermes passes on only the variables that are named there."""
        variables = {name: self.environ[name] for name in self.MAIL_VARIABLES if self.environ.get(name)}
        server = {"command": command[0], "args": list(command[1:]), **({"env": variables} if variables else {})}
        lines = (f"    {key}: {json.dumps(value, ensure_ascii=False)}" for key, value in server.items())
        return "\n".join(("mcp_servers:", f"  {NAME}:", *lines))

    @cached_property
    def _tools(self) -> list[dict[str, Any]]:
        """The MCP tools, listed now so that hermes need not wait for a server when it starts."""
        if not self.mcp_command:
            return []
        try:
            tools = request(self.mcp_command, "tools/list", {})["tools"]
        except McpError as error:
            raise SotbusError(f"cannot list the MCP tools: {error}") from error
        return [{key: tool[key] for key in ("name", "description", "inputSchema")} for tool in tools]

    def _installed_profiles(self) -> list[Path]:
        """Where the last installation put the plugin, whatever ``HERMES_HOME`` is now."""
        return [path.parents[2] for path in map(Path, self._written()) if path.name == "plugin.yaml"]

    def _withdraw(self, profile: Path) -> None:
        """Delete the plugin's bytecode and settings. ``hermes plugins disable`` would only move its name."""
        shutil.rmtree(profile / "plugins" / NAME / "__pycache__", ignore_errors=True)
        if not (self.is_there() and (profile / "config.yaml").exists()):
            return
        settings = self._plugin_settings(profile)
        keys = [f"{key}.{settings[key].index(NAME)}" for key in ("enabled", "disabled") if _lists(settings, key)]
        for key in [*keys, f"entries.{NAME}"] if _lists(settings, "entries") else keys:
            self._hermes(profile, "config", "unset", f"plugins.{key}")

    def _is_enabled(self, profile: Path) -> bool:
        settings = self._plugin_settings(profile)
        return _lists(settings, "enabled") and not _lists(settings, "disabled")

    def _plugin_settings(self, profile: Path) -> dict[str, Any]:
        done = self._hermes(profile, "config", "get", "plugins", "--json", check=False)
        if "Failed to parse" in done.stderr:  # enabling the plugin would replace the file with defaults
            raise SotbusError(f"hermes cannot parse {profile}/config.yaml", hint="fix the file, then try again")
        with suppress(ValueError):
            if isinstance(settings := json.loads(done.stdout), dict):
                return settings
        return {}

    def _hermes(self, profile: Path, *words: str, check: bool = True) -> CompletedProcess[str]:
        """Run hermes in a profile. Without ``-p``, ``hermes profile use`` would override ``HERMES_HOME``."""
        name = profile.name if _is_named_profile(profile) else "default"
        env = Installer("env", self.title, self.environ)
        return env.run(f"HERMES_HOME={profile}", self.program, "-p", name, *words, check=check)


def _is_named_profile(folder: Path) -> bool:
    return folder.parent.name == "profiles"


def _lists(settings: Mapping[str, Any], key: str) -> bool:
    """Whether one of hermes's plugin settings names ours."""
    return isinstance(settings.get(key), list | dict) and NAME in settings[key]
