"""Installs sotbus into the Antigravity CLI as a plugin, of which ``agy plugin install`` makes its own copy.

The real CLI was never run. The location of installed plugins and the form of permission rules are assumptions.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
from collections.abc import Mapping, Sequence
from importlib import resources
from typing import Any

from sotbus.api import BaseHarness, Installer, Rules, SotbusError, read_whole, system

NAME = "sotbus"

DESCRIPTION = "Messages between the sessions on this machine and the machines linked to it"

TIMEOUT_S = 10
"""The relay gives up long before. A fraction here would disable the whole file."""

PLUGIN_FOLDERS = ("config/plugins", "antigravity-cli/plugins")
"""Where ``agy`` keeps its copy, under ``~/.gemini``; early versions use the second."""


class AntigravityInstaller(Installer):
    MCP_REASON = "setup can allow only its tools without a permission prompt"

    def __init__(self, harness: BaseHarness, environ: Mapping[str, str]) -> None:
        super().__init__(harness.name, "Antigravity", environ)
        self.program = "agy"
        self._hooks, self._variable = list(harness.events), harness.variables[0]
        self._settings = f"{self.home}/.gemini"
        self._config = f"{self._settings}/config/config.json"
        self._source = f"{self.folder}/{NAME}"
        self._relay = f"{self.folder}/relay.py"

    def files(self) -> Mapping[str, str]:
        relay = resources.files("sotbus_antigravity").joinpath("relay.py").read_text("utf-8")
        return {
            self._relay: relay,
            f"{self.folder}/system.py": read_whole(system.SOURCE).decode(),
            **self._plugin_in(self._source),
        }

    def _plugin_in(self, folder: str) -> dict[str, str]:
        hooks = {
            hook: [{"type": "command", "command": self._command(hook), "timeout": TIMEOUT_S}] for hook in self._hooks
        }
        return {
            f"{folder}/plugin.json": _json({"name": NAME, "description": DESCRIPTION}),
            f"{folder}/hooks.json": _json({NAME: hooks}),
            f"{folder}/mcp_config.json": self.mcp_settings(self.mcp_command or ()) + "\n",
            f"{folder}/skills/{NAME}/SKILL.md": self.skill,
        }

    def _command(self, hook: str) -> str:
        """A command that answers and succeeds even if sotbus has been deleted.

        sotbus believes the outermost process that names a conversation, so the shell is replaced by one that does not.
        """
        run = f'"$python" {system.SCRIPT_OPTIONS} "$relay" "$0" "$PPID" "$@"'
        script = f"python=$1 relay=$2; shift 2; {run} 2>/dev/null || echo {{}}"
        words = ["sh", "-c", script, hook, self.python, self._relay, *self.command]
        return f"exec env {self._variable}= {shlex.join(words)}"

    def mcp_settings(self, command: Sequence[str]) -> str:
        # A nested agy would pass on the ID of the conversation that started it.
        servers = command and {NAME: {"command": command[0], "args": command[1:], "env": {self._variable: ""}}}
        return json.dumps({"mcpServers": servers or {}}, indent=2, ensure_ascii=False)

    def describe(self) -> Sequence[str]:
        parts = "hooks, skill and MCP tools" if self.mcp_command else "hooks and skill"
        return [f"install the {parts} as a plugin, from {self._source}"]

    def commands(self) -> Sequence[str]:
        return [f"{hook:<18}  {self._command(hook)}" for hook in self._hooks]

    def obstacle(self) -> str:
        """Asks only for help: the editor has a launcher of the same name, which would open other words as files."""
        done = self.run("--help", check=False)
        is_cli = all(word in done.stdout + done.stderr for word in ("-print", "plugin"))
        return "" if is_cli else "this version of 'agy' does not support plugins"

    def install(self) -> bool:
        if not super().install() and self._is_copied():
            return False
        if self._copies():
            self.run("plugin", "uninstall", NAME)  # installing over a copy keeps files that the new version lacks
        self.run("plugin", "install", self._source)
        return True

    def remove(self) -> bool:
        copies = self._copies()
        if copies and self.is_there() and not self.obstacle():
            self.run("plugin", "uninstall", NAME)
        for copy in copies:
            shutil.rmtree(copy, ignore_errors=True)
        return super().remove() or bool(copies)

    def is_connected(self) -> bool:
        return bool(self._copies())

    def check(self) -> None:
        if not self._copies():
            raise SotbusError(
                f"the hooks are no longer installed in {self.title}", hint=f"run 'sotbus hooks install {self.name}'"
            )
        if self._is_disabled():
            text = f"the hooks are disabled in {self.title}: plugins.{NAME}.enabled is false in {self._config}"
            raise SotbusError(text, hint=f"run 'agy plugin enable {NAME}'")
        super().check()
        if not self._is_copied():
            raise self.outdated()

    def status(self) -> Mapping[str, str]:
        if not self._copies():
            return {"hooks": f"not installed; run 'sotbus hooks install {self.name}'"}
        return {"hooks": "installed, but disabled by the user" if self._is_disabled() else "installed"}

    def notes(self, *, changed: bool) -> Sequence[str]:
        return ["An idle Antigravity session is not woken: it is notified of mail in its next turn."] if changed else ()

    def rules(self) -> Rules | None:
        if not self.mcp_command:
            return None
        names = [f"mcp({NAME}_{NAME}/{tool})" for tool in self.MAIL_TOOLS]  # a plugin's server is PLUGIN_SERVER
        summary = [f"the MCP tools {', '.join(self.MAIL_TOOLS)}"]
        return Rules(f"{self._settings}/antigravity-cli/settings.json", names, summary, _allow, _disallow)

    def _copies(self) -> list[str]:
        found = (f"{self._settings}/{folder}/{NAME}" for folder in PLUGIN_FOLDERS)
        return [folder for folder in found if os.path.isdir(folder)]

    def _is_copied(self) -> bool:
        """Whether the copy is current. ``agy`` may reformat the JSON files."""

        def is_same(path: str, text: str) -> bool:
            return _load(path) == json.loads(text) if path.endswith(".json") else self.has_files({path: text})

        return any(all(is_same(*file) for file in self._plugin_in(copy).items()) for copy in self._copies())

    def _is_disabled(self) -> bool:
        try:
            return self.load(self._config, suffix=".jsonc")["plugins"][NAME]["enabled"] is False
        except (KeyError, TypeError):
            return False


def _json(value: object) -> str:
    return json.dumps(value, indent=2, ensure_ascii=False) + "\n"


def _load(path: str) -> Any:
    try:
        return Installer.load(path)
    except SotbusError:
        return None


def _allow(settings: Any, rule: str) -> bool:
    permissions = settings.setdefault("permissions", {})
    if any(rule in permissions.get(verdict, ()) for verdict in ("allow", "ask", "deny")):
        return False
    permissions.setdefault("allow", []).append(rule)
    return True


def _disallow(settings: Any, rule: str) -> None:
    allowed = settings.get("permissions", {}).get("allow", [])
    if rule in allowed:
        allowed.remove(rule)
        Installer.delete(settings, ("permissions", "allow"), [])
