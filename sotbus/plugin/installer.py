"""The base class with which a harness plugin installs sotbus into its agent, and removes it again."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from importlib import resources
from importlib.util import find_spec
from pathlib import Path
from typing import Any, TypeVar

from sotbus.comm.folder import remove_quietly
from sotbus.config import documents
from sotbus.errors import SotbusError
from sotbus.machine import IS_MACOS, installation
from sotbus.package import __version__
from sotbus.plugin.hook_events import BOUNDS_S

T = TypeVar("T")

WAIT_S = 120.0
"""How long one command of an agent's program may take, in seconds."""

SPARE_S = 5
"""How much longer than a hook's own deadline an agent should wait before it kills the hook."""

MANIFEST = "files.json"
"""Lists the files that were written outside of the installer's own folder."""

SETUP = "run 'sotbus setup'"


@dataclass(frozen=True)
class Rules:
    """The permission rules that let an agent read and send mail without a dialog.

    :param path: the JSON or TOML settings file.
    :param summary: the lines that setup shows before it asks.
    :param add: adds one of ``names`` to the parsed file; returns False if the file has a setting for it already.
    """

    path: str
    names: Sequence[str]
    summary: Sequence[str]
    add: Callable[[Any, str], bool]
    remove: Callable[[Any, str], None]


class Installer:
    """Connects one agent to this installation of sotbus. By default it writes :meth:`files`, and deletes them again.

    *Errors* of all methods: SotbusError, OSError.

    :param name: the harness's name, and by default its command.
    :param title: what people call the agent.
    """

    MAIL_COMMANDS = (
        *("poll", "inbox", "unread", "log", "thread", "message"),
        *("send", "ask", "reply", "ack"),
        *("list", "recipients", "resolve", "whoami", "status"),
    )
    """The commands that a rule may allow with any arguments. No option of them runs a program or writes a named file;
    they ignore the programs in a ``--config``, and start a node only from the recorded config.
    """

    MAIL_TOOLS = ("inbox", "send", "ask", "reply", "ack", "list", "message", "resolve", "node")
    """The MCP tools that a rule may allow. They are named one by one, so that a new tool is not allowed by accident."""

    MAIL_VARIABLES = (
        *("SOTBUS_CONFIG", "SOT_COMM_HOME", "SOT_SELF_HOST", "SOT_SOCKET"),
        *("XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR", "XDG_STATE_HOME"),
    )
    """The variables that locate the config, the mail and the node."""

    sotbus_version = __version__

    def __init__(self, name: str, title: str, environ: Mapping[str, str]) -> None:
        self.name, self.title, self.environ = name, title, environ
        self.program = name
        self.home = environ.get("HOME") or os.path.expanduser("~")
        self.folder = os.path.join(environ.get("XDG_DATA_HOME") or f"{self.home}/.local/share", "sotbus/plugins", name)
        """sotbus's own folder for this agent. It exists while the agent is connected."""
        self.command = installation.command()
        """The arguments that run this installation of sotbus."""
        self.mcp_command = [*self.command, "mcp"] if find_spec("mcp") else None
        """The arguments that start the MCP server; None without the extra ``mcp``."""

    # ---- what a plugin overrides

    def files(self) -> Mapping[str, str]:
        """The text of each file to install, by absolute path. A text that starts with ``#!`` becomes executable."""
        return {}

    def describe(self) -> Sequence[str]:
        """What :meth:`install` will change, as lines for the user to approve."""
        return [f"write {path}" for path in self.files()]

    def commands(self) -> Sequence[str]:
        """The hook commands that the agent will run, for ``sotbus hooks install`` to show."""
        return ()

    def is_there(self) -> bool:
        """Whether the agent is installed."""
        return shutil.which(self.program) is not None

    def version(self) -> str:
        """The first line of the agent's ``--version``, or ``""``."""
        done = self.run("--version", check=False)
        return done.stdout.strip().partition("\n")[0] if done.returncode == 0 else ""

    def obstacle(self) -> str:
        """Why this version of the agent cannot be connected, as the end of a sentence; ``""`` if it can."""
        return ""

    def manual_settings(self) -> tuple[str, str] | None:
        """Despite an :meth:`obstacle`: a settings file, and what the user can put into it by hand."""
        return None

    def install(self) -> bool:
        """Install or update; return whether anything changed. A file of the user's is set aside until removal."""
        files, written = self.files(), self._written()
        outside = {path: written.get(path, "") for path in files if not Path(path).is_relative_to(self.folder)}
        if self.is_installed() and self.has_files(files) and outside == written:
            return False
        os.makedirs(self.folder, 0o700, exist_ok=True)
        in_the_way = self.files_in_the_way()
        for path, copy in in_the_way.items():
            os.rename(path, copy)
        self._note_written(written | outside | in_the_way)  # before writing, so that an interrupted run can be undone
        for path, text in files.items():
            documents.write(path, text)
            if text.startswith("#!"):
                os.chmod(path, 0o755)
        self._withdraw_files(written.keys() - outside.keys())
        return True

    def remove(self) -> bool:
        """Undo :meth:`install`; return whether anything was installed. The agent's program may be gone."""
        was_installed = self.is_installed()
        self._withdraw_files(self._written())
        shutil.rmtree(self.folder, ignore_errors=True)
        return was_installed

    def check(self) -> None:
        """For ``sotbus doctor``: raise SotbusError, with the remedy as hint, unless the installation works."""
        if not self.has_files(self.files()):
            raise self.outdated()

    def status(self) -> Mapping[str, str]:
        """Rows for ``sotbus hooks status``."""
        if not self.is_installed():
            return {"hooks": f"not installed; run 'sotbus hooks install {self.name}'"}
        return {"hooks": "installed" if self.has_files(self.files()) else "outdated or incomplete; run 'sotbus setup'"}

    def notes(self, *, changed: bool) -> Sequence[str]:
        """What the user still has to do after :meth:`install`, which returned ``changed``."""
        return ()

    def rules(self) -> Rules | None:
        """The permission rules that ``sotbus setup`` offers to add."""
        return None

    def mcp_settings(self, command: Sequence[str]) -> str:
        """What ``sotbus mcp config NAME`` prints: the settings that make the agent start a server's command."""
        return json.dumps({"mcpServers": {"sotbus": {"command": command[0], "args": command[1:]}}}, indent=2)

    # ---- what a plugin uses

    def is_installed(self) -> bool:
        return os.path.isdir(self.folder)

    def files_in_the_way(self) -> dict[str, str]:
        """The user's files that :meth:`install` would replace, each with the name that it keeps them under."""
        written = self._written()
        return {
            path: _unused_name(path)
            for path, text in self.files().items()
            if path not in written and not Path(path).is_relative_to(self.folder)
            if os.path.exists(path) and not self.has_files({path: text})
        }

    def outdated(self) -> SotbusError:
        text = f"the plugin of {self.title} is outdated, or belongs to another installation of sotbus"
        return SotbusError(text, hint=SETUP)

    def run(self, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run the agent's program. :param check: raise SotbusError, with its last line of output, if it fails."""
        line = shlex.join([self.program, *words])
        try:
            done = subprocess.run(
                [self.program, *words],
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
        """The shell command for one of sotbus's hook events, or for ``wait``."""
        return shlex.join([*self.command, "hook", event, "--harness", self.name])

    @staticmethod
    def hook_timeout(event: str) -> int:
        """The seconds after which the agent should kill an event's hook."""
        return int(BOUNDS_S[event]) + SPARE_S

    @staticmethod
    def tool_gate(variable: str) -> str:
        """A prefix for the ``tool`` hook's command that skips it, without starting a program, while nothing is due.

        The hooks date a file for their next work; ``/proc/self`` is as old as the shell. On macOS the hook always runs.

        :param variable: names the conversation in the hook's environment.
        """
        path = f"${{XDG_CACHE_HOME:-$HOME/.cache}}/sotbus/hook-${variable}"
        return "" if IS_MACOS else f'[ "{path}" -nt /proc/self ] || '

    @property
    def skill(self) -> str:
        """The text of a ``SKILL.md`` that teaches an agent to use sotbus."""
        return resources.files("sotbus.plugin").joinpath("SKILL.md").read_text("utf-8")

    def javascript(self, extension: str) -> str:
        """An ES module: the class ``Conversation`` of ``conversation.js``, followed by an extension that uses it."""
        constants = {"HARNESS": self.name, "COMMAND": self.command, "MCP_COMMAND": self.mcp_command}
        lines = "".join(f"const {name} = {json.dumps(value)};\n" for name, value in constants.items())
        library = resources.files("sotbus.plugin").joinpath("conversation.js").read_text("utf-8")
        return f"// Written by 'sotbus setup', which overwrites any changes.\n{lines}\n{library}\n{extension}"

    @staticmethod
    def has_files(files: Mapping[str, str]) -> bool:
        """Whether these files exist with these texts."""
        return all(Path(path).is_file() and Path(path).read_bytes() == text.encode() for path, text in files.items())

    @staticmethod
    def edit(path: str, change: Callable[[Any], T], *, dry_run: bool = False) -> T:
        """Call ``change`` with a parsed JSON or TOML file, save it atomically if it changed, and return the result."""
        return documents.edit(path, change, dry_run=dry_run)

    @staticmethod
    def put(settings: Any, keys: Sequence[str], value: object) -> bool:
        """Set a nested key unless it is set; return whether it was added."""
        return documents.put(settings, tuple(keys), value)

    @classmethod
    def delete(cls, settings: Any, keys: Sequence[str], value: object) -> None:
        """Delete a nested key if it has this value, and the tables that this leaves empty."""
        first, *rest = keys
        if rest and first in settings:
            cls.delete(settings[first], rest, value)
        if first in settings and settings[first] == ({} if rest else value):
            del settings[first]

    def _written(self) -> dict[str, str]:
        """Each file outside of ``folder``, with the place of the user's file that it displaced, or ``""``."""
        try:
            found = json.loads(documents.read(f"{self.folder}/{MANIFEST}"))
            return {path: str(copy) for path, copy in found.items() if os.path.isabs(path)}
        except (ValueError, AttributeError):
            return {}

    def _withdraw_files(self, paths: Iterable[str]) -> None:
        """Each leaves the list at once: after a failure, a second run must not delete a file that was put back."""
        written = self._written()
        for path in paths:
            _restore(path, written.pop(path))
            self._note_written(written)

    def _note_written(self, files: Mapping[str, str]) -> None:
        if files:
            documents.write(f"{self.folder}/{MANIFEST}", json.dumps(files, indent=2) + "\n")
        else:
            remove_quietly(f"{self.folder}/{MANIFEST}")


def _unused_name(path: str) -> str:
    while os.path.lexists(path):
        path += ".orig"
    return path


def _restore(path: str, copy: str) -> None:
    """Put the user's file back, or delete ours. A folder that is named after sotbus goes with its last file."""
    if copy and os.path.lexists(copy):
        os.replace(copy, path)
        return
    Path(path).unlink(missing_ok=True)
    folder = Path(path).parent
    if folder.name == "sotbus" and folder.is_dir() and not any(folder.iterdir()):
        folder.rmdir()
