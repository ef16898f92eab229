"""The folders of the agents' installers, and the marks that ``sotbus setup --no-mcp`` leaves there.

The marks are beside the plugins, not in a host's setup record, because all hosts of a home share those plugins. Hooks
read them, so this module imports nothing slow.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

NO_MCP = "no-mcp"
"""The name of an empty file. In :func:`plugins_folder` it records the user's choice, and in an installer's folder that
this agent was installed without the MCP server.
"""


def plugins_folder(environ: Mapping[str, str]) -> str:
    """Return the parent of all installers' folders."""
    home = environ.get("HOME") or os.path.expanduser("~")
    return os.path.join(environ.get("XDG_DATA_HOME") or f"{home}/.local/share", "sotbus/plugins")


def installer_folder(name: str, environ: Mapping[str, str]) -> str:
    """Return the folder in which sotbus keeps its installed files and records for the agent program ``name``."""
    return os.path.join(plugins_folder(environ), name)


def is_shell_only(name: str, environ: Mapping[str, str]) -> bool:
    """Return whether setup has left out the MCP server for the agent program ``name``."""
    return os.path.exists(f"{installer_folder(name, environ)}/{NO_MCP}")
