"""Installs the extension and the skill into each profile of hermes, and enables it in ``config.yaml``."""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Mapping, Sequence
from functools import cache
from importlib import resources
from pathlib import Path
from typing import Any, Self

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
    """Edits ``config.yaml`` itself, because ``hermes plugins enable`` rewrites that file without its comments."""

    MCP_REASON = ""
    PROFILE_FILE = f"plugins/{NAME}/plugin.yaml"

    def __init__(self, name: str, title: str, environ: Mapping[str, str]) -> None:
        super().__init__(name, title, environ)
        self.profile_folder = os.path.abspath(environ.get("HERMES_HOME", "").strip() or f"{self.home}/.hermes")

    def all_profiles(self) -> Sequence[Self]:
        """Include the unconnected profiles of this home too: ``hermes -p`` selects them without any variable."""
        family = _family(self.profile_folder)
        self.consider_profiles(family)
        connected = [profile.profile_folder for profile in super().all_profiles()]
        return [self.for_profile(folder) for folder in dict.fromkeys((*family, *connected))]

    def files(self) -> Mapping[str, str]:
        sources = resources.files("sotbus_hermes.extension").iterdir()
        modules = (source for source in sources if source.name.endswith(".py"))
        plugin = {module.name: f"# {self.NOTICE}\n{module.read_text('utf-8')}" for module in modules}
        plugin["plugin.yaml"] = MANIFEST.format(version=self.sotbus_version)
        settings = {"command": self.command, "tools": _tools(tuple(self.mcp_command)) if self.mcp_command else []}
        plugin["settings.json"] = json.dumps({"notice": self.NOTICE, **settings}, indent=2) + "\n"
        texts = {f"plugins/{NAME}/{name}": text for name, text in plugin.items()}
        texts[f"skills/{NAME}/SKILL.md"] = self.skill
        return {f"{self.profile_folder}/{path}": text for path, text in texts.items()}

    def describe(self) -> Sequence[str]:
        files = f"write plugins/{NAME} and skills/{NAME} in {self.profile_folder}"
        return [files, f"add {NAME} to plugins.enabled in {self._config}"]

    def obstacle(self) -> str:
        found = re.search(r"Hermes Agent v(\d+)\.(\d+)", self.version())
        if found is None:  # a JavaScript engine has the same name
            return f"'{self.program} --version' did not print a Hermes Agent version"
        return "" if tuple(map(int, found.groups())) >= OLDEST else f"it is older than {OLDEST[0]}.{OLDEST[1]}"

    def install(self) -> bool:
        problem = self._why_not_enabled()  # an invalid file stops the installation before any change
        changed = super().install()
        if problem:
            self.edit_reversibly(self._config, _enable)
        return changed or bool(problem)

    def disconnect(self) -> None:
        self.edit_reversibly(self._config, _forget)
        shutil.rmtree(f"{self.profile_folder}/plugins/{NAME}/__pycache__", ignore_errors=True)
        super().disconnect()

    def check(self) -> None:
        super().check()
        if problem := self._why_not_enabled():
            raise SotbusError(f"the plugin is not enabled: {problem} in {self._config}", hint="run 'sotbus setup'")

    def mcp_settings(self, command: Sequence[str]) -> str:
        """YAML for ``config.yaml``. hermes passes on only the variables that are named there."""
        variables = {name: self.environ[name] for name in self.MAIL_VARIABLES if self.environ.get(name)}
        server = {"command": command[0], "args": list(command[1:]), **({"env": variables} if variables else {})}
        lines = (f"    {key}: {json.dumps(value, ensure_ascii=False)}" for key, value in server.items())
        return "\n".join(("mcp_servers:", f"  {NAME}:", *lines))

    @property
    def _config(self) -> str:
        return f"{self.profile_folder}/config.yaml"

    def _why_not_enabled(self) -> str:
        settings = self.load(self._config)
        if _lists(settings, "disabled"):
            return f"{NAME} is listed under plugins.disabled"
        return "" if _lists(settings, "enabled") else f"{NAME} is missing from plugins.enabled"


@cache
def _tools(mcp_command: Sequence[str]) -> list[dict[str, Any]]:
    """List the MCP tools now, so that hermes need not wait for a server when it starts."""
    try:
        tools = request(list(mcp_command), "tools/list", {})["tools"]
    except McpError as error:
        raise SotbusError(f"cannot list the MCP tools: {error}") from error
    return [{key: tool[key] for key in ("name", "description", "inputSchema")} for tool in tools]


def _family(folder: str) -> list[str]:
    """Return the profiles of the hermes home that one of them belongs to, the default profile first."""
    root = Path(folder).parent.parent if Path(folder).parent.name == "profiles" else Path(folder)
    return [str(root), *sorted(str(path) for path in root.glob("profiles/[a-z0-9]*") if path.is_dir())]


def _lists(settings: Mapping[str, Any], key: str) -> bool:
    """Whether one of hermes's lists of plugins names ours."""
    plugins = settings.get("plugins")
    return isinstance(plugins, dict) and isinstance(plugins.get(key), list) and NAME in plugins[key]


def _enable(settings: Any) -> None:
    if not _lists(settings, "enabled"):
        plugins = settings["plugins"] = settings.get("plugins") or {}
        plugins["enabled"] = plugins.get("enabled") or []
        plugins["enabled"].append(NAME)
    _unlist(settings, "disabled")


def _forget(settings: Any) -> None:
    _unlist(settings, "enabled")
    _unlist(settings, "disabled")
    Installer.discard(settings, ("plugins", "entries", NAME))  # from 'hermes plugins enable'


def _unlist(settings: Any, key: str) -> None:
    if _lists(settings, key):
        settings["plugins"][key] = [name for name in settings["plugins"][key] if name != NAME]
        Installer.delete(settings, ("plugins", key), [])
