"""A harness's own program: which version it is, and how it installs and removes the plugin of sotbus."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from dataclasses import dataclass

from sotbus.errors import SotbusError
from sotbus.hook.plugin_folder import NAME

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

PLUGIN = f"{NAME}@{NAME}"
"""The plugin in its marketplace."""

CODEX_REVIEW = "Codex runs new or changed hooks only after you review them: start codex, and trust the sotbus hooks."

WAIT_S = 120.0
"""How long one command of such a program may take, in seconds."""


@dataclass(frozen=True)
class Program:
    """One harness's command.

    :param name: the command, and the harness.
    :param title: what people call it.
    :param add, remove: its words for a plugin.
    :param has_background: whether a hook may run beside the turn.
    :param hooks_file: where a person puts the hooks of a version without plugins.
    :param home_variable: the environment variable that moves its settings folder.
    """

    name: str
    title: str
    add: str
    remove: str
    has_background: bool
    hooks_file: str
    home_variable: str

    def home(self, environ: Mapping[str, str]) -> str:
        """Its settings folder."""
        default = os.path.join(environ.get("HOME") or os.path.expanduser("~"), f".{self.name}")
        return os.path.abspath(environ.get(self.home_variable) or default)

    def loaded_from(self, listed: Mapping[str, Any], environ: Mapping[str, str]) -> str | None:
        """The folder that it loads the plugin from, often a cached copy; None if unknown."""
        cached = f"{self.home(environ)}/plugins/cache/{NAME}/{NAME}/{listed.get('version')}"
        return listed.get("readFromFolder") or listed.get("installPath") or (cached if os.path.isdir(cached) else None)

    def is_there(self) -> bool:
        """Whether it is installed."""
        return shutil.which(self.name) is not None

    def version(self) -> str:
        """What it says of its version, ``""`` where it says nothing."""
        done = self._run(["--version"])
        return done.stdout.strip().splitlines()[0] if done.returncode == 0 and done.stdout.strip() else ""

    def takes_plugins(self) -> bool:
        """Whether it has the commands that an installation calls."""
        return self._run(["plugin", "marketplace", "add", "--help"]).returncode == 0

    def install(self, folder: str, *, replace: bool) -> None:
        """Install the plugin from its folder. *Errors*: SotbusError with the program's own words.

        :param replace: it is installed already, perhaps under the same version number.
        """
        if replace and self.name == "claude":  # Codex refreshes its copy, and would forget the user's tool settings
            self._must(["plugin", self.remove, PLUGIN])
        self._run(["plugin", "marketplace", "remove", NAME])  # it may point to another folder
        self._must(["plugin", "marketplace", "add", folder])
        self._must(["plugin", self.add, PLUGIN])

    def uninstall(self) -> None:
        """Remove the plugin and its marketplace. *Errors*: SotbusError with the program's own words."""
        self._must(["plugin", self.remove, PLUGIN])
        self._must(["plugin", "marketplace", "remove", NAME])

    def installed(self) -> Mapping[str, Any] | None:
        """What it says of the plugin, None where it has none of that name. *Errors*: SotbusError."""
        done = self._must(["plugin", "list", "--json"])
        try:
            found = json.loads(done.stdout)
            listed = found if isinstance(found, list) else found["installed"]
            return next((one for one in listed if PLUGIN in (one.get("id"), one.get("pluginId"))), None)
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise SotbusError(f"'{self.name} plugin list --json' printed something unknown") from error

    def _must(self, words: Sequence[str]) -> subprocess.CompletedProcess[str]:
        done = self._run(words)
        if done.returncode != 0:
            why = (done.stderr or done.stdout).strip().splitlines()
            raise SotbusError(f"'{self.name} {' '.join(words)}' failed: {why[-1] if why else done.returncode}")
        return done

    def _run(self, words: Sequence[str]) -> subprocess.CompletedProcess[str]:
        """*Errors*: SotbusError where it cannot be started, or does not end."""
        try:
            return subprocess.run(
                [self.name, *words],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=WAIT_S,
                check=False,
            )
        except OSError as error:
            raise SotbusError(f"{self.title} cannot be started: {error.strerror}") from error
        except subprocess.TimeoutExpired as error:
            raise SotbusError(f"'{self.name} {' '.join(words)}' did not end within {WAIT_S:g}s") from error


PROGRAMS = {
    "claude": Program(
        "claude", "Claude Code", "install", "uninstall", True, "~/.claude/settings.json", "CLAUDE_CONFIG_DIR"
    ),
    "codex": Program("codex", "Codex", "add", "remove", False, "~/.codex/hooks.json", "CODEX_HOME"),
}
"""The harnesses that take the plugin."""


def reviewed_hooks(environ: Mapping[str, str]) -> int:
    """How many of the plugin's hooks the person has reviewed in Codex, which keeps a hash of each in its config."""
    import tomli

    home = PROGRAMS["codex"].home(environ)
    try:
        with open(os.path.join(home, "config.toml"), "rb") as file:
            state = tomli.load(file)["hooks"]["state"]
        return sum(NAME in name and "trusted_hash" in one for name, one in state.items())
    except (OSError, ValueError, KeyError, TypeError, AttributeError):
        return 0
