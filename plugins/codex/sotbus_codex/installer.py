"""Installs sotbus into Codex, which takes plugins in Claude Code's format."""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import tomlkit

from sotbus.api import MarketplaceInstaller, Rules, SotbusError, install_hint
from sotbus_codex.dialogs import QUESTION_TOOL
from sotbus_codex.migrations import has_common_grace_mark
from sotbus_codex.rules import allowed_commands

NAME, PLUGIN = MarketplaceInstaller.PLUGIN_NAME, MarketplaceInstaller.PLUGIN_ID

REVIEW = "Codex runs new or changed hooks only after you review them: start {}, and trust the sotbus hooks."

TOOLS = ("plugins", PLUGIN, "mcp_servers", NAME, "tools")

GRACE, GRACE_MS = "mcp_optional_startup_grace_ms", 30_000
"""How long a turn waits for MCP servers that are still starting. The MCP library alone takes the default of 1 s.

The setting applies to all servers. The one for a single server, ``required``, would stop Codex if sotbus were broken.
"""

UNLOAD = "thread_unload_delay_secs"
"""How long Codex keeps an idle conversation that no terminal shows. The default is a minute.

In that time it would keep its handle, and mail would start turns that nobody sees. With 0, it ends at once.
"""

STARTUP_S = 120
"""After this long Codex gives up on the server for the rest of the conversation."""

REVIEWS = ("hooks", "state")
"""Codex keeps a hash of each reviewed hook in this table, under a key like ``PLUGIN:FILE:pre_tool_use:1:0``."""

FEATURES = ("hooks", "codex_hooks", "plugins")
"""The feature flags without which the hooks do not run. The second is an older name of the first."""

SYSTEM_FOLDER = "/etc/codex"
"""Holds the administrator's settings."""


class CodexInstaller(MarketplaceInstaller):
    ADD, REMOVE = "add", "remove"
    EDITOR_PROGRAM = "openai.chatgpt-*/bin/*/codex"
    MCP_REASON = "its sandbox blocks the commands"
    PROFILE_FILE = "config.toml"
    MARKETPLACE_KEYS = ("marketplaces", NAME)
    ENABLED_KEYS = ("plugins", PLUGIN, "enabled")

    def share_plugins(self, temporary: str) -> Mapping[str, str]:
        os.symlink(self.plugins_folder, f"{temporary}/plugins")
        return {}

    def describe(self) -> Sequence[str]:
        wait = f"set {GRACE} in {self.settings_file}, so that the first turn waits for all MCP servers"
        unload = f"set {UNLOAD} in {self.settings_file}, so that a conversation ends when you leave it"
        settings = self.load(self.settings_file)
        steps = list(super().describe())
        if self.mcp_command and GRACE not in settings:
            steps.append(wait)
        if UNLOAD not in settings:
            steps.append(unload)
        return steps

    def add_settings(self, settings: Any) -> None:
        if self.mcp_command and self.put(settings, (GRACE,), GRACE_MS):
            self._mark("grace").touch()
        if self.put(settings, (UNLOAD,), 0):
            self._mark("unload").touch()

    def remove_settings(self, settings: Any) -> None:
        super().remove_settings(settings)
        for name in _reviews(settings):
            self.discard(settings, (*REVIEWS, name))
        for tool in self.MAIL_TOOLS:  # also those that came with a synced config, or that Codex saved
            self.rules().remove(settings, tool)
        if self._mark("grace").exists() or has_common_grace_mark(self.folder):
            self.delete(settings, (GRACE,), GRACE_MS)
        if self._mark("unload").exists():
            self.delete(settings, (UNLOAD,), 0)

    def check_settings(self, settings: Mapping[str, Any]) -> None:
        off = [f"features.{name}" for name in FEATURES if self.setting(settings, ("features", name)) is False]
        off += [
            f'hooks.state."{name}".enabled'
            for name, review in _reviews(settings).items()
            if self.setting(review, ("enabled",)) is False
        ]
        if off:
            text = f"Codex does not run the hooks, because {off[0]} is false in {self.settings_file}"
            raise SotbusError(text, hint="delete that setting")

    def _mark(self, name: str) -> Path:
        """Return the file that exists if sotbus, not the user, added a setting to this profile."""
        digest = hashlib.sha256(os.fsencode(os.path.realpath(self.settings_file))).hexdigest()
        return Path(self.folder, f"{name}-added-{digest[:16]}")

    def hook_groups(self, event: str) -> list[dict[str, Any]]:
        groups = super().hook_groups(event)
        if event == "subagent-tool":  # last, since Codex remembers a review by the hook's position
            groups.append({"matcher": QUESTION_TOOL, "hooks": [self.hook("blocked")]})
        return groups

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
        if UNLOAD not in self.load(self.settings_file):
            raise self.outdated()
        if self._needs_review():
            which = "the new hooks" if self._list_reviewed() else "the hooks"
            hint = f"start {self._typed_program()}, and review the hooks that it shows"
            raise SotbusError(f"Codex does not run {which} in {self.profile_folder} until you review them", hint=hint)

    def status(self) -> Mapping[str, str]:
        found = super().status()
        if not found["hooks"].startswith("installed"):
            return found
        number = len(self._list_reviewed())
        reviewed = f"{number} hooks" if number else "no"
        if self._needs_review():
            reviewed += "; Codex prompts for a review at its next start"
        return {**found, "reviewed": reviewed}

    def notes(self, *, changed: bool) -> Sequence[str]:
        notes = [REVIEW.format(self._typed_program())] if changed or self._needs_review() else []
        return notes if self.mcp_command else [*notes, "Codex needs the MCP tools to read mail."]

    def _typed_program(self) -> str:
        """Return the command that starts Codex in a terminal. An editor's copy may be on the PATH only for setup."""
        bundled = self.editor_program()
        if shutil.which(self.program) == bundled:
            return shlex.join([bundled, "--no-daemon"])  # the daemon needs a complete installation
        return self.program

    def rules(self) -> Rules:
        return Rules(
            self.settings_file,
            self.MAIL_TOOLS,
            [f"the MCP tools {', '.join(self.MAIL_TOOLS)}"],
            lambda settings, tool: self.put(settings, (*TOOLS, tool, "approval_mode"), "approve"),
            lambda settings, tool: self.delete(settings, (*TOOLS, tool, "approval_mode"), "approve"),
        )

    def allowed_commands(self, projects: Sequence[str]) -> Sequence[tuple[str, str]]:
        folders = (SYSTEM_FOLDER, self.profile_folder, *(f"{project}/.codex" for project in projects))
        return [rule for folder in folders for rule in allowed_commands(folder)]

    def _list_reviewed(self) -> list[str]:
        """Return the keys of the plugin's hooks that the user has reviewed."""
        reviews = _reviews(self.load(self.settings_file))
        return [key for key, review in reviews.items() if self.setting(review, ("trusted_hash",)) is not None]

    def _needs_review(self) -> bool:
        """Check whether no hook was reviewed, or an event has gained a hook since its review.

        An event without any review does not count: this version of Codex may not know it, and would never ask.
        """
        reviewed = self._list_reviewed()
        for event, groups in self.hooks().items():
            name = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", event).lower()
            number = sum(f":{name}:" in key for key in reviewed)
            if 0 < number < len(groups):
                return True
        return not reviewed


def _reviews(settings: Mapping[str, Any]) -> dict[str, Any]:
    table = MarketplaceInstaller.setting(settings, REVIEWS)
    reviews = table if isinstance(table, dict) else {}
    return {name: review for name, review in reviews.items() if name.startswith(f"{PLUGIN}:")}
