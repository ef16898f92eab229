"""An installer for Claude Code's plugin format, which Codex reads too.

It writes a marketplace (a local catalogue of plugins) into sotbus's own folder. The marketplace has one plugin, with
hooks, a skill and tools.

The agent's own ``plugin`` commands install that plugin. They would reformat the user's settings file, and fail if it is
read-only. So they are run with a temporary settings folder, but with the user's real plugin folder. They write two
settings, which register the marketplace and enable the plugin. The installer copies these into the user's settings
file.
"""

from __future__ import annotations

import copy
import json
import os
import shlex
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

from sotbus.errors import SotbusError
from sotbus.plugin.base_harness import BaseHarness
from sotbus.plugin.installer import Installer

NAME = "sotbus"
"""The name of both the plugin and its marketplace."""

PLUGIN = f"{NAME}@{NAME}"

MARKETPLACE_FILE = ".claude-plugin/marketplace.json"

MCP_FILE = f"{NAME}/.mcp.json"

DESCRIPTION = "Messages between the sessions on this machine and the machines linked to it"

END_TIMEOUT_S = 3
"""The longest that Codex waits for the hook at an interrupt or at a session's end, in seconds."""

OWN_TOOLS = "mcp__.*sotbus.*"
"""A pattern for sotbus's MCP tools. Before each call to one, a hook tells the node which subagent is calling."""


class MarketplaceInstaller(Installer):
    """An installer for agents that use Claude Code's plugin format.

    A subclass sets ``PROFILE_FILE`` (the agent's settings file), ``MARKETPLACE_KEYS`` and ``ENABLED_KEYS``, and
    implements :meth:`share_plugins`.

    :param harness: the agent's harness. The first of its ``settings_variables`` selects the profile.
    :param hooks_file: the file, relative to the profile, to which the user can add the hooks by hand if this version of
        the agent does not support plugins.
    """

    PLUGIN_NAME, PLUGIN_ID = NAME, PLUGIN
    """The name of both the plugin and its marketplace, and the agent's ID for the plugin, ``NAME@MARKETPLACE``."""

    ADD, REMOVE = "install", "uninstall"
    """The subcommands of the agent's ``plugin`` command that install and uninstall a plugin."""

    MARKETPLACE_KEYS: Sequence[str]
    ENABLED_KEYS: Sequence[str]
    """The key paths of two of the agent's settings: sotbus's marketplace, and the plugin's enabled flag."""

    def __init__(self, harness: BaseHarness, title: str, environ: Mapping[str, str], hooks_file: str) -> None:
        super().__init__(harness.name, title, environ)
        self.harness = harness
        self._variable = harness.settings_variables[0]
        self._default_folder = os.path.abspath(f"{self.home}/.{self.name}")
        self.profile_folder = os.path.abspath(environ.get(self._variable) or self._default_folder)
        self._hooks_file = hooks_file

    @property
    def settings_file(self) -> str:
        return f"{self.profile_folder}/{self.PROFILE_FILE}"

    @property
    def plugins_folder(self) -> str:
        return f"{self.profile_folder}/plugins"

    @staticmethod
    def setting(settings: Any, keys: Sequence[str]) -> Any:
        """Return the value of a nested key, or None."""
        for key in keys:
            settings = settings.get(key) if isinstance(settings, dict) else None
        return settings

    def share_plugins(self, temporary: str) -> Mapping[str, str]:
        """Make a temporary profile (folder of agent settings) use the real profile's ``plugins_folder`` for plugins.

        Return the environment variables that the agent needs for this, if any.
        """
        raise NotImplementedError

    def add_settings(self, settings: Any) -> None:
        """Add any further settings that the plugin needs to the parsed settings file."""

    def remove_settings(self, settings: Any) -> None:
        self.discard(settings, self.MARKETPLACE_KEYS)
        self.discard(settings, self.ENABLED_KEYS)

    def check_settings(self, settings: Mapping[str, Any]) -> None:
        """Raise SotbusError, naming the setting, if one of the user's settings keeps the hooks from running."""

    def hook(self, event: str) -> dict[str, Any]:
        timeout = END_TIMEOUT_S if event in ("end", "turn-abort") else self.hook_timeout(event)
        return {"type": "command", "command": self.hook_command(event), "timeout": timeout}

    def hook_groups(self, event: str) -> list[dict[str, Any]]:
        matcher = {"matcher": OWN_TOOLS} if event == "subagent-tool" else {}
        return [{**matcher, "hooks": [self.hook(event)]}]

    def hooks(self) -> dict[str, list[dict[str, Any]]]:
        """Return the hook definitions, by the agent's own event names."""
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
            MARKETPLACE_FILE: _json(market),
            f"{NAME}/.claude-plugin/plugin.json": _json({**about, "version": self.sotbus_version, "author": owner}),
            f"{NAME}/hooks/hooks.json": _json({"hooks": self.hooks()}),
            f"{NAME}/bin/sotbus": f'#!/bin/sh\nexec {command} "$@"\n',  # Claude Code puts this folder on the PATH
            f"{NAME}/bin/comm-poll.sh": f'#!/bin/sh\nexec {command} poll "$@"\n',
            f"{NAME}/skills/{NAME}/SKILL.md": self.skill,
        }

    def describe(self) -> Sequence[str]:
        parts = "hooks, skill and MCP tools" if self.mcp_command else "hooks and skill"
        return [f"install the {parts} as a plugin in {self.profile_folder}, from {self.folder}"]

    def commands(self) -> Sequence[str]:
        return [
            f"{own:<18}  {group['hooks'][0]['command']}" for own, groups in self.hooks().items() for group in groups
        ]

    def obstacle(self) -> str:
        fails = self.run("plugin", "marketplace", "add", "--help", check=False).returncode != 0
        return f"'{self.program} plugin' failed" if fails else ""

    def manual_settings(self) -> tuple[str, str]:
        return f"{self.profile_folder}/{self._hooks_file}", json.dumps({"hooks": self.hooks()}, indent=2)

    def install(self) -> bool:
        self.load(self.settings_file)  # an invalid file stops the installation before any change
        listed = self._listed() if self.has_files(self.files()) and not self._is_stale() else None
        is_current = bool(listed and listed.get("enabled") and self._is_current(listed))
        super().install()
        if not self.mcp_command:
            Path(self.folder, MCP_FILE).unlink(missing_ok=True)
        written = (
            {} if is_current else self._run_plugin_commands(("marketplace", "add", self.folder), (self.ADD, PLUGIN))
        )

        def change(settings: Any) -> bool:
            before = copy.deepcopy(settings)
            for keys in (self.MARKETPLACE_KEYS, self.ENABLED_KEYS):
                if (value := self.setting(written, keys)) is not None:
                    self.discard(settings, keys)
                    self.put(settings, keys, value)
            self.add_settings(settings)
            return bool(settings != before)

        return self.edit_reversibly(self.settings_file, change) or not is_current

    def all_profiles(self) -> Sequence[Self]:
        """Return an installer for each of the agent's profiles (folders of settings) that setup and doctor must visit.

        The installer's record need not name every profile, so the agent's default profile is checked too.
        That profile is added only if its settings name this installation's plugin marketplace. Otherwise it may belong
        to another installation of sotbus.
        """
        with suppress(SotbusError):
            if self.for_profile(self._default_folder)._names_our_folder():
                self.consider_profiles([self._default_folder])
        return super().all_profiles()

    def is_connected(self) -> bool:
        try:
            settings = self.load(self.settings_file)
        except SotbusError:
            return os.path.isdir(self._cache)
        return any(self.setting(settings, keys) is not None for keys in (self.MARKETPLACE_KEYS, self.ENABLED_KEYS))

    def disconnect(self) -> None:
        self.edit_reversibly(self.settings_file, self.remove_settings)
        if os.path.isdir(self.plugins_folder) and self.is_there():
            self._run_plugin_commands()
        shutil.rmtree(self._cache, ignore_errors=True)

    def check(self) -> None:
        settings = self.load(self.settings_file)
        self.check_settings(settings)
        if self.setting(settings, self.ENABLED_KEYS) is False:
            key = ".".join(self.ENABLED_KEYS)
            text = f"the hooks are disabled in {self.title}: {key} is false in {self.settings_file}"
            raise SotbusError(text, hint="set it to true, or run 'sotbus setup'")
        if self._is_stale():
            raise self.outdated()
        listed, path = self._listed(), self._installed_program()
        if listed is None:
            text = f"the hooks are not installed in {self.title}'s profile {self.profile_folder}"
            raise SotbusError(text, hint=f"run 'sotbus hooks install {self.name}'")
        if not listed.get("enabled"):
            text = f"the hooks are disabled in {self.title}: {self.settings_file} does not enable the plugin"
            raise SotbusError(text, hint=f"run 'sotbus setup', or enable sotbus with '{self.program} plugin'")
        if path is not None and not os.access(path, os.X_OK):
            text = f"the hooks of {self.title} run {path}, which is missing or not executable"
            raise SotbusError(text, hint="run 'sotbus setup'")
        if not self._is_current(listed):
            raise self.outdated()

    def status(self) -> Mapping[str, str]:
        if self._is_stale():
            return {"hooks": "outdated or incomplete; run 'sotbus setup'"}
        listed = None if self.obstacle() else self._listed()
        if listed is None:
            return {"hooks": f"not installed; run 'sotbus hooks install {self.name}'"}
        return {"hooks": "installed" if listed.get("enabled") else "installed, but disabled by the user"}

    @property
    def _cache(self) -> str:
        return f"{self.plugins_folder}/cache/{NAME}"

    def _run_plugin_commands(self, *commands: Sequence[str]) -> Mapping[str, Any]:
        """Run the agent's ``plugin`` subcommands in a temporary settings folder; return the settings that they wrote.

        sotbus's plugin and marketplace are uninstalled first. Otherwise the agent would keep a cached plugin with the
        same version number, or a marketplace that is registered in another folder.
        """
        os.makedirs(self.plugins_folder, 0o700, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="sotbus-", ignore_cleanup_errors=True) as temporary:
            variables = {self._variable: temporary, **self.share_plugins(temporary)}
            self.run("plugin", self.REMOVE, PLUGIN, check=False, variables=variables)
            self.run("plugin", "marketplace", "remove", NAME, check=False, variables=variables)
            for words in commands:
                self.run("plugin", *words, variables=variables)
            return self.load(f"{temporary}/{self.PROFILE_FILE}")

    def _is_stale(self) -> bool:
        """Return whether the agent's settings point to a sotbus marketplace that is missing or in another folder.

        Codex cannot list its plugins in that state.
        """
        if self.setting(self.load(self.settings_file), self.MARKETPLACE_KEYS) is None:
            return False
        return not (self._names_our_folder() and os.path.exists(f"{self.folder}/{MARKETPLACE_FILE}"))

    def _names_our_folder(self) -> bool:
        source = self.setting(self.load(self.settings_file), (*self.MARKETPLACE_KEYS, "source"))
        path = source.get("path") if isinstance(source, dict) else source
        return isinstance(path, str) and os.path.realpath(path) == os.path.realpath(self.folder)

    def _listed(self) -> Mapping[str, Any] | None:
        """Return the plugin's entry in the agent's ``plugin list``; None if it is not listed."""
        if not os.path.isdir(self.profile_folder):
            return None
        selected: str | None = self.profile_folder
        if selected == self._default_folder and selected != self.environ.get(self._variable):
            selected = None  # if the variable is set, Claude Code creates a second .claude.json
        done = self.run("plugin", "list", "--json", variables={self._variable: selected})
        try:
            found = json.loads(done.stdout)
            listed = found if isinstance(found, list) else found["installed"]
            return next((entry for entry in listed if PLUGIN in (entry.get("id"), entry.get("pluginId"))), None)
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise SotbusError(f"'{self.program} plugin list --json' printed unexpected output") from error

    def _is_current(self, listed: Mapping[str, Any]) -> bool:
        """Return whether the plugin's files are up to date, both in sotbus's folder and where the agent loads them.

        The agent often loads a cached copy.
        """
        cached = f"{self._cache}/{NAME}/{listed.get('version')}"
        loaded = listed.get("readFromFolder") or listed.get("installPath") or (os.path.isdir(cached) and cached)
        own = {name.removeprefix(NAME): text for name, text in self._contents().items() if name.startswith(NAME)}
        return self.has_files(self.files()) and all(
            self.has_files({f"{folder}{name}": text for name, text in own.items()})
            and os.path.exists(f"{folder}{MCP_FILE.removeprefix(NAME)}") == bool(self.mcp_command)
            for folder in filter(None, (f"{self.folder}/{NAME}", loaded))
        )

    def _installed_program(self) -> str | None:
        """Return the program that the installed plugin runs; None if its folder is damaged."""
        try:
            return shlex.split(Path(self.folder, NAME, "bin/comm-poll.sh").read_text("utf-8"))[2]
        except (OSError, ValueError, IndexError):
            return None


def _json(value: object) -> str:
    return json.dumps(value, indent=2, ensure_ascii=False) + "\n"
