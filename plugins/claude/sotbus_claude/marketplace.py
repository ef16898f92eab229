"""Claude Code's plugin format, which Codex reads too: a marketplace with one plugin that has hooks, a skill and tools.

The folder is sotbus's own. The agent's plugin commands install it, so none of the agent's files is edited.
"""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from sotbus.api import BaseHarness, Installer, SotbusError

NAME = "sotbus"
"""Of the plugin, and of the marketplace that it is in."""

PLUGIN = f"{NAME}@{NAME}"

MCP_FILE = f"{NAME}/.mcp.json"

DESCRIPTION = "Messages between the sessions on this machine and the machines linked to it"

END_TIMEOUT_S = 3
"""The most that Codex waits for the hook of an interrupt or of a session's end."""

OWN_TOOLS = "mcp__.*sotbus.*"
"""The tools before whose use the node must know which subagent calls them."""


class MarketplaceInstaller(Installer):
    """:param hooks_file: in the settings folder; where the user puts the hooks of a version without plugins."""

    ADD, REMOVE = "install", "uninstall"
    """The subcommands of its ``plugin`` command."""

    def __init__(self, harness: BaseHarness, title: str, environ: Mapping[str, str], hooks_file: str) -> None:
        super().__init__(harness.name, title, environ)
        self.harness = harness
        self.settings = os.path.abspath(environ.get(harness.settings_variables[0]) or f"{self.home}/.{self.name}")
        self._hooks_file = hooks_file

    def hook(self, event: str) -> dict[str, Any]:
        timeout = END_TIMEOUT_S if event in ("end", "turn-abort") else self.hook_timeout(event)
        return {"type": "command", "command": self.hook_command(event), "timeout": timeout}

    def hook_groups(self, event: str) -> list[dict[str, Any]]:
        matcher = {"matcher": OWN_TOOLS} if event == "subagent-tool" else {}
        return [{**matcher, "hooks": [self.hook(event)]}]

    def hooks(self) -> dict[str, list[dict[str, Any]]]:
        """The hooks, by the agent's own event names."""
        return {own: self.hook_groups(event) for own, event in self.harness.events.items()}

    def mcp_server(self, command: Sequence[str]) -> dict[str, Any]:
        return {"command": command[0], "args": list(command[1:])}

    def files(self) -> Mapping[str, str]:
        return {f"{self.folder}/{name}": text for name, text in self._contents().items()}

    def _contents(self) -> dict[str, str]:
        about, owner, command = {"name": NAME, "description": DESCRIPTION}, {"name": NAME}, shlex.join(self.command)
        market = {**about, "owner": owner, "plugins": [{**about, "source": f"./{NAME}"}]}
        servers = self.mcp_command and {"mcpServers": {NAME: self.mcp_server(self.mcp_command)}}
        return {
            **({MCP_FILE: _json(servers)} if servers else {}),
            ".claude-plugin/marketplace.json": _json(market),
            f"{NAME}/.claude-plugin/plugin.json": _json({**about, "version": self.sotbus_version, "author": owner}),
            f"{NAME}/hooks/hooks.json": _json({"hooks": self.hooks()}),
            f"{NAME}/bin/sotbus": f'#!/bin/sh\nexec {command} "$@"\n',  # Claude Code puts this folder on the PATH
            f"{NAME}/bin/comm-poll.sh": f'#!/bin/sh\nexec {command} poll "$@"\n',
            f"{NAME}/skills/{NAME}/SKILL.md": self.skill,
        }

    def describe(self) -> Sequence[str]:
        parts = "hooks, skill and MCP tools" if self.mcp_command else "hooks and skill"
        return [f"install the {parts} as a plugin, from {self.folder}"]

    def commands(self) -> Sequence[str]:
        return [f"{own:<18}  {one['hooks'][0]['command']}" for own, groups in self.hooks().items() for one in groups]

    def obstacle(self) -> str:
        fails = self.run("plugin", "marketplace", "add", "--help", check=False).returncode != 0
        return f"'{self.program} plugin' failed" if fails else ""

    def manual_settings(self) -> tuple[str, str]:
        return f"{self.settings}/{self._hooks_file}", json.dumps({"hooks": self.hooks()}, indent=2)

    def install(self) -> bool:
        listed = self._listed()
        if listed and listed.get("enabled") and self._is_current(listed):
            return False
        super().install()
        if not self.mcp_command:
            Path(self.folder, MCP_FILE).unlink(missing_ok=True)
        if listed is not None:
            self.before_update()
        self.run("plugin", "marketplace", "remove", NAME, check=False)  # it may point to another folder
        self.run("plugin", "marketplace", "add", self.folder)
        self.run("plugin", self.ADD, PLUGIN)
        return True

    def before_update(self) -> None:
        """Called if the agent has the plugin already, perhaps under the same version number."""

    def remove(self) -> bool:
        is_listed = self.is_there() and not self.obstacle() and self._listed() is not None
        if is_listed:
            self.run("plugin", self.REMOVE, PLUGIN)
            self.run("plugin", "marketplace", "remove", NAME)
        return super().remove() or is_listed

    def check(self) -> None:
        listed, path = self._listed(), self._installed_program()
        if listed is None:
            raise SotbusError(
                f"the hooks are no longer installed in {self.title}", hint=f"run 'sotbus hooks install {self.name}'"
            )
        if not listed.get("enabled"):
            hint = f"run '{self.program} plugin' and enable sotbus"
            raise SotbusError(f"the hooks are disabled in {self.title}", hint=hint)
        if path is not None and not os.access(path, os.X_OK):
            text = f"the hooks of {self.title} run {path}, which is missing or not executable"
            raise SotbusError(text, hint="run 'sotbus setup'")
        if not self._is_current(listed):
            raise self.outdated()

    def status(self) -> Mapping[str, str]:
        listed = None if self.obstacle() else self._listed()
        if listed is None:
            return {"hooks": f"not installed; run 'sotbus hooks install {self.name}'"}
        return {"hooks": "installed" if listed.get("enabled") else "installed, but disabled by the user"}

    def _listed(self) -> Mapping[str, Any] | None:
        """What the agent says of the plugin; None if it has none of that name."""
        done = self.run("plugin", "list", "--json")
        try:
            found = json.loads(done.stdout)
            listed = found if isinstance(found, list) else found["installed"]
            return next((one for one in listed if PLUGIN in (one.get("id"), one.get("pluginId"))), None)
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise SotbusError(f"'{self.program} plugin list --json' printed unexpected output") from error

    def _is_current(self, listed: Mapping[str, Any]) -> bool:
        """Whether the folder is up to date, and the copy that the agent loads, which is often a cached one."""
        cached = f"{self.settings}/plugins/cache/{NAME}/{NAME}/{listed.get('version')}"
        copy = listed.get("readFromFolder") or listed.get("installPath") or (cached if os.path.isdir(cached) else None)
        own = {name.removeprefix(NAME): text for name, text in self._contents().items() if name.startswith(NAME)}
        return self.has_files(self.files()) and all(
            self.has_files({f"{folder}{name}": text for name, text in own.items()})
            and os.path.exists(f"{folder}{MCP_FILE.removeprefix(NAME)}") == bool(self.mcp_command)
            for folder in filter(None, (f"{self.folder}/{NAME}", copy))
        )

    def _installed_program(self) -> str | None:
        """The program that the installed plugin runs; None if its folder is damaged."""
        try:
            return shlex.split(Path(self.folder, NAME, "bin/comm-poll.sh").read_text("utf-8"))[2]
        except (OSError, ValueError, IndexError):
            return None


def _json(value: object) -> str:
    return json.dumps(value, indent=2, ensure_ascii=False) + "\n"
