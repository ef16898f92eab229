"""Installs sotbus into Codex, which takes plugins in Claude Code's format."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import tomli
import tomlkit
from sotbus_claude.marketplace import NAME, PLUGIN, MarketplaceInstaller

from sotbus.api import Rules, SotbusError, install_hint

REVIEW = "Codex runs new or changed hooks only after you review them: start codex, and trust the sotbus hooks."

TOOLS = ("plugins", PLUGIN, "mcp_servers", NAME, "tools")

GRACE, GRACE_MS = "mcp_optional_startup_grace_ms", 30_000
"""How long a turn waits for MCP servers that are still starting. The MCP library alone takes the default of 1 s.

The setting applies to all servers. The one for a single server, ``required``, would stop Codex if sotbus were broken.
"""

STARTUP_S = 120
"""After this long Codex gives up on the server for the rest of the conversation."""


class CodexInstaller(MarketplaceInstaller):
    ADD, REMOVE = "add", "remove"

    @property
    def _config(self) -> str:
        return f"{self.settings}/config.toml"

    @property
    def _grace_mark(self) -> Path:
        """Exists if sotbus, not the user, set ``GRACE``."""
        return Path(self.folder, "grace-added")

    def describe(self) -> Sequence[str]:
        wait = f"set {GRACE} in {self._config}, so that the first turn waits for all MCP servers"
        return [*super().describe(), *([wait] if self._lacks_grace() else [])]

    def install(self) -> bool:
        changed = super().install()
        if not self._lacks_grace():
            return changed
        self._grace_mark.touch()
        return self.edit(self._config, self._add_grace)

    def remove(self) -> bool:
        if self._grace_mark.exists():
            self.edit(self._config, lambda settings: self.delete(settings, (GRACE,), GRACE_MS))
        return super().remove()

    def _lacks_grace(self) -> bool:
        return bool(self.mcp_command) and self.edit(self._config, self._add_grace, dry_run=True)

    def _add_grace(self, settings: Any) -> bool:
        return self.put(settings, (GRACE,), GRACE_MS)

    def mcp_server(self, command: Sequence[str]) -> dict[str, Any]:
        variables = self.MAIL_VARIABLES  # a server gets only these
        return {**super().mcp_server(command), "env_vars": variables, "startup_timeout_sec": STARTUP_S}

    def mcp_settings(self, command: Sequence[str]) -> str:
        return tomlkit.dumps({"mcp_servers": {NAME: self.mcp_server(command)}}).strip()

    def check(self) -> None:
        if not self.mcp_command:
            text = "the extra 'mcp' is not installed, so Codex cannot read mail in its sandbox"
            raise SotbusError(text, hint=f"{install_hint('mcp')} && sotbus setup")
        super().check()
        if not self.reviewed():
            hint = "start codex, and review the hooks that it shows"
            raise SotbusError("Codex does not run hooks until you have reviewed them", hint=hint)

    def status(self) -> Mapping[str, str]:
        found, number = super().status(), self.reviewed()
        reviewed = f"{number} hooks" if number else "no; Codex prompts for a review at its next start"
        return {**found, "reviewed": reviewed} if found["hooks"].startswith("installed") else found

    def notes(self, *, changed: bool) -> Sequence[str]:
        notes = [REVIEW] if changed or not self.reviewed() else []
        return notes if self.mcp_command else [*notes, "Codex needs the MCP tools to read mail."]

    def rules(self) -> Rules:
        return Rules(
            self._config,
            self.MAIL_TOOLS,
            [f"the MCP tools {', '.join(self.MAIL_TOOLS)}"],
            lambda settings, tool: self.put(settings, (*TOOLS, tool, "approval_mode"), "approve"),
            lambda settings, tool: self.delete(settings, (*TOOLS, tool, "approval_mode"), "approve"),
        )

    def reviewed(self) -> int:
        """How many of the plugin's hooks the user has reviewed. Codex keeps a hash of each in its config."""
        try:
            with open(self._config, "rb") as file:
                state = tomli.load(file)["hooks"]["state"]
            return sum(NAME in name and "trusted_hash" in one for name, one in state.items())
        except (OSError, ValueError, KeyError, TypeError, AttributeError):
            return 0
