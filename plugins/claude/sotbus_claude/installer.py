"""Installs sotbus into Claude Code: the plugin with its background hooks, and the permission rules."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping, Sequence
from typing import Any

from sotbus.api import Installer, MarketplaceInstaller, Rules, SotbusError
from sotbus_claude.setting_files import PROJECT_SETTINGS, managed_files
from sotbus_claude.shell_calls import SHELL_TOOLS, SUBAGENT_GATE

NAME, PLUGIN = MarketplaceInstaller.PLUGIN_NAME, MarketplaceInstaller.PLUGIN_ID

IN_BACKGROUND = ("blocked",)
"""Events that print nothing, so that Claude Code can go on meanwhile."""

WATCHED = ("start", "prompt", "turn-end", "turn-abort")
"""Events that start a watcher. A wake uses one up, and Esc ends a turn without a hook, so a prompt starts one too."""

WAITS = {"asyncRewake": True, "timeout": 24 * 86_400, "rewakeSummary": "sotbus mail", "rewakeMessage": "sotbus:"}
"""Claude Code goes on meanwhile, and a status of 2 begins a turn. A JavaScript timer overflows after 24.8 days."""

PLUGINS_VARIABLE = "CLAUDE_CODE_PLUGIN_CACHE_DIR"
"""Moves the profile's whole ``plugins`` folder, not only the cache."""


class ClaudeInstaller(MarketplaceInstaller):
    EDITOR_PROGRAM = "anthropic.claude-code-*/resources/native-binary/claude"
    MCP_REASON = ""
    PROFILE_FILE = "settings.json"
    MARKETPLACE_KEYS = ("extraKnownMarketplaces", NAME)
    ENABLED_KEYS = ("enabledPlugins", PLUGIN)

    @property
    def plugins_folder(self) -> str:
        return os.path.expanduser(self.environ.get(PLUGINS_VARIABLE) or super().plugins_folder)

    def share_plugins(self, temporary: str) -> Mapping[str, str]:
        return {PLUGINS_VARIABLE: self.plugins_folder}

    def check_settings(self, settings: Mapping[str, Any]) -> None:
        for path in managed_files():
            managed = self.load(path) if os.access(path, os.R_OK) else {}
            is_approved = self.setting(managed, self.ENABLED_KEYS) is True  # exempt from allowManagedHooksOnly
            for key in ("disableAllHooks",) if is_approved else ("disableAllHooks", "allowManagedHooksOnly"):
                if managed.get(key) is True:
                    raise self._hooks_off(key, path, "ask your administrator to allow the hooks of sotbus")
        if settings.get("disableAllHooks") is True:
            raise self._hooks_off("disableAllHooks", self.settings_file, "delete that setting")
        for path in PROJECT_SETTINGS:
            if os.access(path, os.R_OK) and self.load(path).get("disableAllHooks") is True:
                raise self._hooks_off("disableAllHooks", os.path.abspath(path), "delete that setting")

    def _hooks_off(self, key: str, path: str, hint: str) -> SotbusError:
        return SotbusError(f'{self.title} does not run the hooks, because "{key}" is true in {path}', hint=hint)

    def hook(self, event: str) -> dict[str, Any]:
        hook = super().hook(event)
        if event == "tool":
            hook["command"] = self.tool_gate(self.harness.variables[0]) + hook["command"]
        return hook | ({"async": True} if event in IN_BACKGROUND else {})

    def hook_groups(self, event: str) -> list[dict[str, Any]]:
        if event == "subagent-tool":
            hook = {**self.hook(event), "command": SUBAGENT_GATE + self.hook_command(event)}
            return [*super().hook_groups(event), {"matcher": "|".join(SHELL_TOOLS), "hooks": [hook]}]
        watcher = {"hooks": [{**self.hook(event), **WAITS, "command": self.hook_command("wait")}]}
        return [*super().hook_groups(event), *([watcher] if event in WATCHED else [])]

    def mcp_server(self, command: Sequence[str]) -> dict[str, Any]:
        return {"type": "stdio", **super().mcp_server(command)}

    def mcp_settings(self, command: Sequence[str]) -> str:
        return json.dumps({"mcpServers": {NAME: self.mcp_server(command)}}, indent=2)

    def rules(self) -> Rules:
        tools = () if self.is_shell_only else self.MAIL_TOOLS
        names = (
            *(f"Bash(sotbus {command}:*)" for command in self.MAIL_COMMANDS),
            "Bash(comm-poll.sh:*)",
            *(f"mcp__plugin_{NAME}_{NAME}__{tool}" for tool in tools),
            f"Skill({NAME}:{NAME})",
        )
        summary = [f"sotbus {', '.join(self.MAIL_COMMANDS)}", "comm-poll.sh, and the sotbus skill"]
        if tools:
            summary.append(f"the MCP tools {', '.join(tools)}")
        return Rules(self.settings_file, names, summary, _allow, _disallow)

    def allowed_commands(self, projects: Sequence[str]) -> Sequence[tuple[str, str]]:
        of_projects = (f"{project}/{name}" for project in projects for name in PROJECT_SETTINGS)
        return [
            (f"{path} allows {rule}", re.sub(r":\*$", " *", found[1]))  # an older spelling of the same
            for path in (*managed_files(), self.settings_file, *of_projects)
            for rule in self._allow_rules(path)
            if (found := re.fullmatch(r"Bash\((.*)\)", str(rule), re.DOTALL))
        ]

    def _allow_rules(self, path: str) -> list[object]:
        try:
            rules = self.setting(self.load(path), ("permissions", "allow"))
        except (SotbusError, OSError):
            return []
        return rules if isinstance(rules, list) else []


def _allow(settings: Any, rule: str) -> bool:
    allowed = settings.setdefault("permissions", {}).setdefault("allow", [])
    if rule in allowed:
        return False
    allowed.append(rule)
    return True


def _disallow(settings: Any, rule: str) -> None:
    allowed = settings.get("permissions", {}).get("allow", [])
    if rule in allowed:
        allowed.remove(rule)
        Installer.delete(settings, ("permissions", "allow"), [])
