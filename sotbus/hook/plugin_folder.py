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
from sotbus.comm.session.conversation import NAMED_BY
from sotbus.hook.events import BOUNDS_S
from sotbus.machine import IS_MACOS, installation
from sotbus.package import __version__

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from sotbus.plugin.protocols import Harness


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

SPARE_S = 5
"""How much longer than the hook's own deadline the harness waits before it kills it."""

END_TIMEOUT_S = 3
"""The most that Codex waits for the hook of an interrupt or of a session's end."""

IN_BACKGROUND = ("prompt", "blocked")
"""Events that print nothing, so that a harness that can go on meanwhile does."""

WATCHED = ("start", "prompt", "turn-end", "turn-abort")
"""Events that start a watcher. A wake uses one up, and Esc ends a turn without a hook, so a prompt starts one too."""

WAITS = {"asyncRewake": True, "timeout": 24 * 86_400}
"""Claude Code goes on meanwhile, and a status of 2 begins a turn. A JavaScript timer overflows after 24.8 days."""

OWN_TOOLS = "mcp__.*sotbus.*"
"""The tools before whose use the node must know which subagent calls them."""

GATE = '[ "${XDG_CACHE_HOME:-$HOME/.cache}/sotbus/hook-$%s" -nt /proc/self ] || '
"""Begins a hook that comes with each tool use. The shell alone sees that nothing is due (:class:`Presence`), and starts
no other program then. ``/proc/self`` is as old as the shell. macOS has no such file, so the hook always runs.
"""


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


def hooks_of(harness: Harness, *, has_background: bool) -> dict[str, Any]:
    """The hooks by the harness's own event names, as both programs read them.

    :param has_background: whether a hook may run beside the turn (``async``), and wake the session by its status.
    """

    def hook(event: str, gate: str = "") -> dict[str, Any]:
        call: dict[str, Any] = {
            "type": "command",
            "command": f"{gate}{command()} hook {event} --harness {harness.name}",
            "timeout": END_TIMEOUT_S if event in ("end", "turn-abort") else int(BOUNDS_S[event]) + SPARE_S,
        }
        return call | ({"async": True} if has_background and event in IN_BACKGROUND else {})

    found: dict[str, Any] = {}
    own_tools = {"matcher": OWN_TOOLS, "hooks": [hook("subagent-tool")]}
    for own, event in harness.events.items():
        if event == "subagent-tool":
            found[own] = [own_tools]
        elif event == "tool":
            gate = GATE % NAMED_BY[harness.name] if harness.one_process_each and not IS_MACOS else ""
            found[own] = [{"hooks": [hook(event, gate)]}]
        else:
            found[own] = [{"hooks": [hook(event)]}]
            if has_background and event in WATCHED:
                wait = f"{command()} hook wait --harness {harness.name}"
                found[own].append({"hooks": [{**hook(event), **WAITS, "command": wait}]})
    return {"hooks": found}
