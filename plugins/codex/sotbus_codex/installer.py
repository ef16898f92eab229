"""Installs sotbus into Codex, which takes plugins in Claude Code's format."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import tomli
import tomlkit
from sotbus_claude.marketplace import NAME, PLUGIN, MarketplaceInstaller

from sotbus.api import Rules, SotbusError, install_hint

REVIEW = "Codex runs new or changed hooks only after you review them: start codex, and trust the sotbus hooks."

TOOLS = ("plugins", PLUGIN, "mcp_servers", NAME, "tools")


class CodexInstaller(MarketplaceInstaller):
    ADD, REMOVE = "add", "remove"

    def mcp_server(self, command: Sequence[str]) -> dict[str, Any]:
        return {**super().mcp_server(command), "env_vars": self.MAIL_VARIABLES}  # a server gets only these

    def mcp_settings(self, command: Sequence[str]) -> str:
        return tomlkit.dumps({"mcp_servers": {NAME: self.mcp_server(command)}}).strip()

    def check(self) -> None:
        if not self.mcp_command:
            text = "the extra 'mcp' is not installed, so Codex cannot read mail in its sandbox"
            raise SotbusError(text, hint=f"{install_hint('mcp')} && sotbus setup")
        super().check()
        if not self.reviewed():
            hint = "start codex, and review the hooks that it shows"
            raise SotbusError("Codex runs no hook that you have not reviewed", hint=hint)

    def status(self) -> Mapping[str, str]:
        found, number = super().status(), self.reviewed()
        reviewed = f"{number} hooks" if number else "no; codex asks for it at its next start"
        return {**found, "reviewed": reviewed} if found["hooks"].startswith("installed") else found

    def notes(self, *, changed: bool) -> Sequence[str]:
        notes = [REVIEW] if changed or not self.reviewed() else []
        return notes if self.mcp_command else [*notes, "Codex needs the MCP tools to read mail."]

    def rules(self) -> Rules:
        return Rules(
            f"{self.settings}/config.toml",
            self.MAIL_TOOLS,
            [f"the MCP tools {', '.join(self.MAIL_TOOLS)}"],
            lambda settings, tool: self.put(settings, (*TOOLS, tool, "approval_mode"), "approve"),
            lambda settings, tool: self.delete(settings, (*TOOLS, tool, "approval_mode"), "approve"),
        )

    def reviewed(self) -> int:
        """How many of the plugin's hooks the user has reviewed. Codex keeps a hash of each in its config."""
        try:
            with open(f"{self.settings}/config.toml", "rb") as file:
                state = tomli.load(file)["hooks"]["state"]
            return sum(NAME in name and "trusted_hash" in one for name, one in state.items())
        except (OSError, ValueError, KeyError, TypeError, AttributeError):
            return 0
