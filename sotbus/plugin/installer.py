"""The base class with which a plugin installs sotbus into an agent program, and removes it again."""

from __future__ import annotations

import copy
import glob
import json
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from importlib import resources
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Self, TypeVar

from sotbus.config import documents
from sotbus.errors import SotbusError
from sotbus.machine import installation, system
from sotbus.package import __version__
from sotbus.plugin.installed import installer_folder, is_shell_only
from sotbus.plugin.ledger import Ledger
from sotbus.plugin.migrations import derive_profiles
from sotbus.plugin.skill import read_skill
from sotbus.wire.hook_events import BOUNDS_S

T = TypeVar("T")

WAIT_S = 120.0
"""How long one command of an agent's program may take, in seconds."""

SPARE_S = 5
"""How much longer than a hook's own deadline an agent should wait before it kills the hook."""

NOTICE = "Written by 'sotbus setup', which overwrites any changes."
"""A sentence that marks a file as written by sotbus.

It identifies the file even if the installer's folder, which holds the list of installed files, was deleted.
"""

SETUP = "run 'sotbus setup'"

EDITOR_FOLDERS = (".vscode*", ".cursor*", ".local/share/code-server")
"""Patterns for the folders, in the home folder, in which VS Code, Cursor and their servers keep ``extensions``."""


@dataclass(frozen=True)
class Rules:
    """The permission rules that let an agent read and send mail without a dialog.

    :param path: the JSON, TOML or YAML settings file.
    :param names: the rules, each as a string.
    :param summary: the lines that ``sotbus setup`` shows before it asks whether to add the rules.
    :param add: adds one rule to the parsed file; returns False if the file has a setting for that rule already.
    :param remove: removes one rule from the parsed file.
    """

    path: str
    names: Sequence[str]
    summary: Sequence[str]
    add: Callable[[Any, str], bool]
    remove: Callable[[Any, str], None]


class Installer:
    """An installer that connects one agent program to sotbus. By default it writes and deletes :meth:`files`.

    An agent may have several profiles, each a folder of settings. An instance acts on the one in ``profile_folder``,
    except that :meth:`remove` cleans them all.

    *Errors* of all methods: SotbusError, OSError.

    :param name: the harness's name, and by default its command.
    :param title: the agent's display name.
    """

    MAIL_COMMANDS = (
        *("poll", "inbox", "unread", "log", "thread", "message"),
        *("send", "ask", "reply", "ack"),
        *("list", "recipients", "resolve", "whoami", "status", "track"),
    )
    """The sotbus commands that an agent's permission rules may safely allow with any arguments.

    None of their options runs a program or writes to a file that the caller names. They ignore any programs named in a
    ``--config`` file, and start a node only from the config that setup recorded.

    ``run`` and ``jobs`` must never be listed: one starts any command, and the other cancels jobs. Nor may ``human``
    and ``top``, which read the person's inbox and send as the person, or ``pause`` and ``resume``.
    """

    MAIL_TOOLS = ("inbox", "send", "ask", "reply", "ack", "list", "message", "track", "topics", "resolve", "node")
    """The MCP tools that an agent's permission rules may allow.

    They are listed by name, so that a new tool is not allowed by accident.
    """

    MAIL_VARIABLES = (
        *("SOTBUS_CONFIG", "SOT_COMM_HOME", "SOT_SELF_HOST", "SOT_SOCKET"),
        *("XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR", "XDG_STATE_HOME"),
    )
    """The environment variables that tell sotbus where to find the config, the mail and the node."""

    MCP_REASON = "its plugin does not support --no-mcp"
    """Why the agent keeps the MCP server under ``sotbus setup --no-mcp``, as a lower-case clause.

    It is ``""`` if the agent can run the commands without a dialog, and its plugin works without ``mcp_command``.
    """

    NOTICE = NOTICE
    """A sentence to put into each of :meth:`files`, so that an outdated copy is not mistaken for the user's file."""

    EDITOR_PROGRAM = ""
    """A glob pattern for the copy of the agent's program in an editor's ``extensions`` folder, if it has one."""

    PROFILE_FILE = ""
    """The path, relative to a profile's folder, of a file that :meth:`install` writes or edits in every profile."""

    profile_folder = ""
    """The absolute path of the agent's profile (folder of settings) that the environment selects.

    It is ``""`` if the agent does not support several profiles.
    """

    is_shell_only = False
    """Whether ``sotbus setup --no-mcp`` leaves out the MCP server for this agent."""

    mcp_command: list[str] | None
    """The command line that starts the MCP server; None if ``is_shell_only``, or if the ``mcp`` extra is missing."""

    sotbus_version = __version__

    _possible_profiles: Sequence[str] = ()

    def __init__(self, name: str, title: str, environ: Mapping[str, str]) -> None:
        self.name, self.title, self.environ = name, title, environ
        self.program = name
        self.home = environ.get("HOME") or os.path.expanduser("~")
        self.folder = installer_folder(name, environ)
        """sotbus's own folder for this agent. It exists while the agent is connected."""
        self.command = installation.command()
        """The arguments that run this installation of sotbus."""
        self.python = installation.python()
        """The program that runs this installation's Python, even without the user's environment."""
        self.choose_mcp(wanted=not is_shell_only(name, environ))
        if self.EDITOR_PROGRAM and os.path.isdir(self.folder) and not shutil.which(name):
            # The user has connected the editor's copy. Each update moves it, so its path is not recorded.
            self.program = self.editor_program() or name

    def editor_program(self) -> str:
        """Return the path of the newest copy of the agent's program in an editor's extension, or ``""``."""
        if not self.EDITOR_PROGRAM:
            return ""

        def version(path: str) -> list[int]:
            return [int(number) for number in re.findall(r"\d+", path.rpartition("/extensions/")[2])]

        found: list[str] = []
        for editor in EDITOR_FOLDERS:
            found += glob.glob(f"{glob.escape(self.home)}/{editor}/extensions/{self.EDITOR_PROGRAM}")
        return max(filter(shutil.which, sorted(found)), key=version, default="")

    def choose_mcp(self, *, wanted: bool) -> None:
        """Make :meth:`files` and :meth:`install` include the MCP server, or leave it out. Nothing is written."""
        self.is_shell_only = not wanted
        self.mcp_command = [*self.command, "mcp"] if wanted and find_spec("mcp") else None

    # ---- methods for a plugin to override

    def files(self) -> Mapping[str, str]:
        """Return the text of each file to install, by absolute path. A text that starts with ``#!`` is executable."""
        return {}

    def describe(self) -> Sequence[str]:
        """Describe the changes that :meth:`install` will make, as lines for the user to approve."""
        return [f"write {path}" for path in self.files()]

    def commands(self) -> Sequence[str]:
        """Return the hook commands that the agent will run, for ``sotbus hooks install`` to show."""
        return ()

    def is_there(self) -> bool:
        """Return whether the agent is installed."""
        return shutil.which(self.program) is not None

    def version(self) -> str:
        """Return the first line that the agent prints for ``--version``, or ``""``."""
        done = self.run("--version", check=False)
        return done.stdout.strip().partition("\n")[0] if done.returncode == 0 else ""

    def obstacle(self) -> str:
        """Return why this version of the agent cannot be connected; ``""`` if it can.

        The reason is a lower-case clause for use inside a message, such as "it is older than 1.2".
        """
        return ""

    def manual_settings(self) -> tuple[str, str] | None:
        """Return a settings file, and text that the user can add to it by hand to work around an :meth:`obstacle`."""
        return None

    def install(self) -> bool:
        """Install sotbus into the agent, or update it. Return whether anything changed.

        If one of the user's files is in the way, it is renamed to a backup, which :meth:`remove` restores.
        """
        files, ledger = self.files(), self._ledger
        outside = dict.fromkeys(self._outside(files), "")
        is_current = self.is_installed() and self.has_files(files) and outside.keys() == self._written_here()
        in_the_way = self.files_in_the_way()
        os.makedirs(self.folder, 0o700, exist_ok=True)
        if self.profile_folder:
            ledger.note_profile(self.profile_folder, [*outside, self._profile_path])
        if is_current:
            return False
        for path, backup in in_the_way.items():
            os.rename(path, backup)
        ledger.note_files(outside | ledger.files() | in_the_way)  # first, so that an interrupted run can be undone
        for path, text in files.items():
            if not self.has_files({path: text}):
                documents.write(path, text)
            if text.startswith("#!"):
                os.chmod(path, 0o755)
        ledger.withdraw(self._written_here() - outside.keys())
        return True

    def remove(self) -> bool:
        """Remove sotbus from all of the agent's profiles (folders of settings). Return whether it was installed.

        This works even if the agent's program has been uninstalled. If one profile cannot be cleaned, the others
        are still cleaned and the first error is raised. The installer's own ``folder``, with its records, is then kept.
        """
        was_installed, errors = self.is_installed(), []
        known = self._ledger.profiles()
        for profile in map(self.for_profile, self._profile_folders()):
            try:
                if profile.profile_folder in known or profile._written_here() or profile.is_connected():
                    was_installed = True
                    profile.disconnect()
            except (SotbusError, OSError) as error:
                errors.append(error)
        if errors:
            raise errors[0]
        self._ledger.withdraw(self._ledger.files())
        self._ledger.remove_empty_folders()
        shutil.rmtree(self.folder, ignore_errors=True)
        return was_installed

    def is_connected(self) -> bool:
        """Return whether sotbus is installed in this profile, even if that copy is damaged or outdated."""
        try:
            return bool(self.PROFILE_FILE) and NOTICE in documents.read(self._profile_path)
        except (OSError, ValueError):
            return False

    def disconnect(self) -> None:
        """Remove sotbus from this installer's profile (folder of settings) only. :meth:`remove` calls it for each."""
        if self.is_connected() and not self._written_here():  # the installer's folder was deleted
            files = self.files()
            self._ledger.note_files({path: "" for path in self._outside(files) if _is_ours(path, files[path])})
        self._ledger.withdraw(sorted(self._written_here()))

    def all_profiles(self) -> Sequence[Self]:
        """Return an installer for each of the agent's profiles (folders of settings) that setup and doctor must visit.

        These are the current profile, and every other profile that sotbus is installed in.
        """
        others = map(self.for_profile, self._profile_folders())
        found: dict[str, Self] = {}
        for profile in (self, *(other for other in others if other.is_connected())):
            found.setdefault(os.path.realpath(profile.profile_folder), profile)
        return list(found.values())

    def check(self) -> None:
        """Check the installation for ``sotbus doctor``. Raise SotbusError, with the remedy as hint, if it is broken."""
        if not self.has_files(self.files()):
            raise self.outdated()

    def status(self) -> Mapping[str, str]:
        """Return the rows that ``sotbus hooks status`` shows for this agent."""
        if not self.is_installed():
            return {"hooks": f"not installed; run 'sotbus hooks install {self.name}'"}
        return {"hooks": "installed" if self.has_files(self.files()) else "outdated or incomplete; run 'sotbus setup'"}

    def notes(self, *, changed: bool) -> Sequence[str]:
        """Return the steps that are left to the user after :meth:`install`, whose result is passed as ``changed``."""
        return ()

    def rules(self) -> Rules | None:
        """Return the permission rules that ``sotbus setup`` offers to add, or None."""
        return None

    def allowed_commands(self, projects: Sequence[str]) -> Sequence[tuple[str, str]]:
        """Return the rules of this profile and of these project folders that allow shell commands without a dialog.

        Each is a phrase that names the rule and its file, and a command line in which ``*`` matches any text.
        ``sotbus doctor`` warns of those that let ``sotbus run`` start any command. Invalid files are skipped.
        """
        return ()

    def mcp_settings(self, command: Sequence[str]) -> str:
        """Return the settings that make the agent run ``command`` as an MCP server, for ``sotbus mcp config NAME``."""
        return json.dumps({"mcpServers": {"sotbus": {"command": command[0], "args": command[1:]}}}, indent=2)

    # ---- methods for a plugin to call

    def is_installed(self) -> bool:
        return os.path.isdir(self.folder)

    def for_profile(self, folder: str) -> Self:
        """Return a copy of this installer that acts on another of the agent's profiles (folders of settings)."""
        other = copy.copy(self)
        other.profile_folder = folder
        return other

    def consider_profiles(self, folders: Iterable[str]) -> None:
        """Make this installer also look for sotbus in these profiles (the agent's folders of settings).

        Use this for profiles in which sotbus may be installed although the installer has no record of it.
        """
        self._possible_profiles = [*self._possible_profiles, *folders]

    def files_in_the_way(self) -> dict[str, str]:
        """Return the user's files that :meth:`install` would replace, each with the path of its future backup."""
        files = self.files()
        return {
            path: _unused_name(path)
            for path in self._outside(files)
            if os.path.exists(path) and not _is_ours(path, files[path]) and not self._ledger.is_written(path)
        }

    def outdated(self) -> SotbusError:
        where = f" in {self.profile_folder}" if self.profile_folder else ""
        text = f"the plugin of {self.title}{where} is outdated, or belongs to another installation of sotbus"
        return SotbusError(text, hint=SETUP)

    def run(
        self, *words: str, check: bool = True, variables: Mapping[str, str | None] | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Run the agent's program.

        :param check: raise SotbusError, with its last line of output, if it fails.
        :param variables: changes to its environment; None unsets a variable.
        """
        line = shlex.join([self.program, *words])
        environ = {name: value for name, value in {**os.environ, **(variables or {})}.items() if value is not None}
        try:
            done = subprocess.run(
                [self.program, *words],
                env=environ,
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
            raise SotbusError(f"'{line}' timed out after {WAIT_S:g}s") from error
        if check and done.returncode != 0:
            why = (done.stderr or done.stdout).strip().splitlines()
            raise SotbusError(f"'{line}' failed: {why[-1] if why else done.returncode}")
        return done

    def hook_command(self, event: str) -> str:
        """Return the shell command that the agent runs as its hook for an event: ``sotbus hook EVENT ...``.

        :param event: sotbus's name for the event, or ``wait`` for the background hook that wakes an idle agent.
        """
        return shlex.join([*self.command, "hook", event, "--harness", self.name])

    @staticmethod
    def hook_timeout(event: str) -> int:
        """Return the number of seconds after which the agent should kill an event's hook."""
        return int(BOUNDS_S[event]) + SPARE_S

    @staticmethod
    def tool_gate(variable: str) -> str:
        """Return a shell test to put before the command of the ``tool`` hook, which runs after each tool use.

        The test skips the command until the hook has work to do, which saves starting a program.

        sotbus's hooks keep a file for each conversation, and set its modification time to when their next work is due.
        The test skips the command if that time is in the future. For the current time it uses the modification time of
        ``/proc/self``, which is when the shell started. macOS has no ``/proc``, so there this method returns ``""``,
        and the command always runs.

        :param variable: the name of the environment variable in which the hook receives the conversation's ID.
        """
        path = f"${{XDG_CACHE_HOME:-$HOME/.cache}}/sotbus/hook-${variable}"
        return f'[ "{path}" -nt {system.FILE_DATED_NOW} ] || ' if system.FILE_DATED_NOW else ""

    @property
    def skill(self) -> str:
        """The text of a ``SKILL.md`` that teaches an agent to use sotbus."""
        return read_skill(is_shell_only=self.is_shell_only)

    def javascript(self, extension: str) -> str:
        """Return an ES module with the class ``Conversation`` from ``conversation.js``, followed by ``extension``."""
        constants = {"HARNESS": self.name, "COMMAND": self.command, "MCP_COMMAND": self.mcp_command}
        lines = "".join(f"const {name} = {json.dumps(value)};\n" for name, value in constants.items())
        library = resources.files("sotbus.plugin").joinpath("conversation.js").read_text("utf-8")
        return f"// {NOTICE}\n{lines}\n{library}\n{extension}"

    @staticmethod
    def has_files(files: Mapping[str, str]) -> bool:
        """Return whether these files exist with exactly these texts."""
        return all(_has_content(Path(path), text.encode()) for path, text in files.items())

    @staticmethod
    def load(path: str, *, suffix: str = "") -> dict[str, Any]:
        """Parse a JSON, JSONC, TOML or YAML file; a missing one is empty. ``suffix`` overrides the file's own."""
        return documents.load(path, suffix=suffix)

    @staticmethod
    def edit(path: str, change: Callable[[Any], T], *, dry_run: bool = False) -> T:
        """Edit a settings file: parse it with :meth:`load`, and call ``change`` to modify the parsed data.

        Only the parts that changed are rewritten. Return the result of ``change``.
        """
        return documents.edit(path, change, dry_run=dry_run)

    def edit_reversibly(self, path: str, change: Callable[[Any], T], *, suffix: str = "") -> T:
        """Edit a settings file like :meth:`edit`, and record what is needed to undo the edit cleanly.

        To undo it, call this method again with a ``change`` that deletes what was added. The file then returns to its
        original state, or is deleted if it did not exist before. That ``change`` may also delete tables and lists that
        become empty; any that were in the original file are put back.
        """
        with self._ledger.baseline(path) as baseline:
            return documents.edit(path, change, suffix=suffix, baseline=baseline)

    @staticmethod
    def put(settings: Any, keys: Sequence[str], value: object) -> bool:
        """Set a nested key in parsed settings, unless it already has a value. Return whether the key was added."""
        return documents.put(settings, tuple(keys), value)

    @classmethod
    def delete(cls, settings: Any, keys: Sequence[str], value: object) -> None:
        """Delete a nested key from parsed settings if it has this value. Also delete the tables that become empty."""
        first, *rest = keys
        if rest and first in settings:
            cls.delete(settings[first], rest, value)
        if first in settings and settings[first] == ({} if rest else value):
            del settings[first]

    @staticmethod
    def discard(settings: Any, keys: Sequence[str]) -> None:
        """Delete a nested key from parsed settings, whatever its value. Also delete the tables that become empty."""
        documents.discard(settings, keys)

    @property
    def _ledger(self) -> Ledger:
        return Ledger(self.folder)

    @property
    def _profile_path(self) -> str:
        return f"{self.profile_folder}/{self.PROFILE_FILE}"

    def _outside(self, paths: Iterable[str]) -> list[str]:
        return [path for path in paths if not Path(path).is_relative_to(self.folder)]

    def _profile_folders(self) -> list[str]:
        """Return each of the agent's profiles (folders of settings) that sotbus may be installed in."""
        of_files = derive_profiles(self._ledger.files(), self.PROFILE_FILE)
        known = (self.profile_folder, *self._ledger.profiles(), *of_files)
        return list(filter(None, dict.fromkeys((*known, *self._possible_profiles)))) if self.profile_folder else []

    def _written_here(self) -> set[str]:
        """Return the paths of the installed files, except those that belong to another of the agent's profiles.

        Profile folders may be nested; a file belongs to the innermost folder that contains it.
        """
        folders = sorted(self._profile_folders(), key=len, reverse=True)

        def profile_of(path: str) -> str:
            return next((folder for folder in folders if Path(path).is_relative_to(folder)), self.profile_folder)

        return {path for path in self._ledger.files() if profile_of(path) == self.profile_folder}


def _has_content(path: Path, content: bytes) -> bool:
    return path.is_file() and path.stat().st_size == len(content) and path.read_bytes() == content


def _is_ours(path: str, text: str) -> bool:
    """Return whether sotbus wrote a file, judging by its content: it has exactly this text, or contains ``NOTICE``."""
    try:
        return _has_content(Path(path), text.encode()) or NOTICE in documents.read(path)
    except (OSError, ValueError):
        return False


def _unused_name(path: str) -> str:
    while os.path.lexists(path):
        path += ".orig"
    return path
