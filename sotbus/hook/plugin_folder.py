"""The plugin that a coding agent's program installs: its hooks call ``sotbus hook``, and a skill says how to write.

Claude Code and Codex take the same folder: a marketplace with one plugin. It is sotbus's own, in its data folder; no
file of the harness is edited.
"""

from __future__ import annotations

import json
import os
import shlex
from importlib import resources
from importlib.util import find_spec
from pathlib import Path

from sotbus.comm.folder import make_folders, remove_quietly, replace_file
from sotbus.machine import installation
from sotbus.package import __version__

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any


NAME = "sotbus"
"""Of the plugin, and of the marketplace that it is in."""

PROGRAMS = f"{NAME}/bin/"
"""The folder whose programs the shell of Claude Code finds: what tells it of new mail names ``comm-poll.sh``."""

MCP_FILE = f"{NAME}/.mcp.json"

MCP_VARIABLES = (
    *("SOTBUS_CONFIG", "SOT_COMM_HOME", "SOT_SELF_HOST", "SOT_SOCKET"),
    *("XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR", "XDG_STATE_HOME"),
)
"""What locates the config, the mail and the node. Codex passes an MCP server only the variables that it asks for."""

DESCRIPTION = "Messages between the sessions on this machine and the machines linked to it"


def folder_of(harness: str, environ: Mapping[str, str]) -> str:
    """Where the plugin for a harness lies (XDG Base Directory Specification)."""
    data = environ.get("XDG_DATA_HOME") or os.path.join(environ.get("HOME") or os.path.expanduser("~"), ".local/share")
    return os.path.join(data, "sotbus", "plugins", harness)


def command() -> str:
    """The ``sotbus`` command of this installation, as a shell takes it."""
    return shlex.join(installation.command())


def installed_program(folder: str) -> str | None:
    """The program that an installed plugin runs; None if its folder is damaged."""
    try:
        return shlex.split(Path(folder, PROGRAMS, "comm-poll.sh").read_text("utf-8"))[2]
    except (OSError, ValueError, IndexError):
        return None


def mcp_server(harness: str, *options: str) -> dict[str, Any]:
    """The settings with which a harness starts ``sotbus mcp``."""
    program, *arguments = installation.command()
    server = {"command": program, "args": [*arguments, "mcp", *options]}
    if harness == "codex":
        return {**server, "env_vars": MCP_VARIABLES}
    return {"type": "stdio", **server} if harness == "claude" else server


def files_of(hooks: Mapping[str, Any], harness: str) -> dict[str, str]:
    """Each file's path in the folder, and its text."""
    about = {"name": NAME, "description": DESCRIPTION}
    owner = {"name": "sotbus"}
    market = {**about, "owner": owner, "plugins": [{**about, "source": f"./{NAME}"}]}
    plugin = {**about, "version": __version__, "author": owner}
    tools = {MCP_FILE: _json({"mcpServers": {NAME: mcp_server(harness)}})} if find_spec("mcp") else {}
    return {
        **tools,
        ".claude-plugin/marketplace.json": _json(market),
        f"{NAME}/.claude-plugin/plugin.json": _json(plugin),
        f"{NAME}/hooks/hooks.json": _json(hooks),
        f"{PROGRAMS}sotbus": f'#!/bin/sh\nexec {command()} "$@"\n',
        f"{PROGRAMS}comm-poll.sh": f'#!/bin/sh\nexec {command()} poll "$@"\n',
        f"{NAME}/skills/{NAME}/SKILL.md": resources.files("sotbus.hook").joinpath("SKILL.md").read_text("utf-8"),
    }


def write(folder: str, files: Mapping[str, str]) -> None:
    """Write the plugin's files. *Errors*: OSError."""
    for name, text in files.items():
        path = os.path.join(folder, name)
        make_folders(os.path.dirname(path))
        replace_file(path, text.encode())
        if name.startswith(PROGRAMS):
            os.chmod(path, 0o755)
    if MCP_FILE not in files:
        remove_quietly(os.path.join(folder, MCP_FILE))


def matches(folder: str, files: Mapping[str, str], prefix: str = "") -> bool:
    """Whether a folder has these files. :param prefix: the subfolder that ``folder`` is a copy of."""
    for name in {*files, MCP_FILE}:
        path = Path(folder, name.removeprefix(prefix))
        found = path.read_text("utf-8", "replace") if path.is_file() else None
        if name.startswith(prefix) and found != files.get(name):
            return False
    return True


def _json(value: object) -> str:
    return json.dumps(value, indent=2, ensure_ascii=False) + "\n"
