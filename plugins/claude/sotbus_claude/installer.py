"""Installs sotbus into Claude Code: the plugin with its background hooks, and the permission rules."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from sotbus.api import Installer, Rules
from sotbus_claude.marketplace import NAME, PLUGIN, MarketplaceInstaller

IN_BACKGROUND = ("prompt", "blocked")
"""Events that print nothing, so that Claude Code can go on meanwhile."""

WATCHED = ("start", "prompt", "turn-end", "turn-abort")
"""Events that start a watcher. A wake uses one up, and Esc ends a turn without a hook, so a prompt starts one too."""

WAITS = {"asyncRewake": True, "timeout": 24 * 86_400}
"""Claude Code goes on meanwhile, and a status of 2 begins a turn. A JavaScript timer overflows after 24.8 days."""


class ClaudeInstaller(MarketplaceInstaller):
    def hook(self, event: str) -> dict[str, Any]:
        hook = super().hook(event)
        if event == "tool":
            hook["command"] = self.tool_gate(self.harness.variables[0]) + hook["command"]
        return hook | ({"async": True} if event in IN_BACKGROUND else {})

    def hook_groups(self, event: str) -> list[dict[str, Any]]:
        watcher = {"hooks": [{**self.hook(event), **WAITS, "command": self.hook_command("wait")}]}
        return [*super().hook_groups(event), *([watcher] if event in WATCHED else [])]

    def mcp_server(self, command: Sequence[str]) -> dict[str, Any]:
        return {"type": "stdio", **super().mcp_server(command)}

    def mcp_settings(self, command: Sequence[str]) -> str:
        return json.dumps({"mcpServers": {NAME: self.mcp_server(command)}}, indent=2)

    def before_update(self) -> None:
        self.run("plugin", self.REMOVE, PLUGIN)  # it would keep its cached copy

    def rules(self) -> Rules:
        names = (
            *(f"Bash(sotbus {command}:*)" for command in self.MAIL_COMMANDS),
            "Bash(comm-poll.sh:*)",
            *(f"mcp__plugin_{NAME}_{NAME}__{tool}" for tool in self.MAIL_TOOLS),
            f"Skill({NAME}:{NAME})",
        )
        summary = (
            f"sotbus {', '.join(self.MAIL_COMMANDS)}",
            "comm-poll.sh, and the sotbus skill",
            f"the MCP tools {', '.join(self.MAIL_TOOLS)}",
        )
        return Rules(f"{self.settings}/settings.json", names, summary, _allow, _disallow)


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
