"""The plugin that a coding agent's program installs: its hooks call ``sotbus hook``, and a skill says how to write.

Claude Code and Codex take the same folder: a marketplace with one plugin. It is sotbus's own, in its data folder; no
file of the harness is edited.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import sys
from importlib import resources

import sotbus
from sotbus.comm.folder import make_folders, replace_file

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any


NAME = "sotbus"
"""Of the plugin, and of the marketplace that it is in."""

PROGRAMS = f"{NAME}/bin/"
"""The folder whose programs the shell of Claude Code finds: what tells it of new mail names ``comm-poll.sh``."""

DESCRIPTION = "Messages between the sessions on this machine and the machines linked to it"


def folder_of(harness: str, environ: Mapping[str, str]) -> str:
    """Where the plugin for a harness lies (XDG Base Directory Specification)."""
    data = environ.get("XDG_DATA_HOME") or os.path.join(environ.get("HOME") or os.path.expanduser("~"), ".local/share")
    return os.path.join(data, "sotbus", "plugins", harness)


def command() -> str:
    """The ``sotbus`` command of this installation, as a shell takes it."""
    beside = os.path.join(os.path.dirname(sys.executable), "sotbus")
    found = beside if os.access(beside, os.X_OK) else shutil.which("sotbus")
    return shlex.quote(found) if found else f"{shlex.quote(sys.executable)} -m sotbus"


def files_of(hooks: Mapping[str, Any]) -> dict[str, str]:
    """Each file's path in the folder, and its text."""
    about = {"name": NAME, "description": DESCRIPTION}
    owner = {"name": "sotbus"}
    market = {**about, "owner": owner, "plugins": [{**about, "source": f"./{NAME}"}]}
    plugin = {**about, "version": sotbus.__version__, "author": owner}
    return {
        ".claude-plugin/marketplace.json": _json(market),
        f"{NAME}/.claude-plugin/plugin.json": _json(plugin),
        f"{NAME}/hooks/hooks.json": _json(hooks),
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


def _json(value: object) -> str:
    return json.dumps(value, indent=2, ensure_ascii=False) + "\n"
