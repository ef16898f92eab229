"""The environment variables that Claude Code takes from its settings, such as those that choose its provider."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.api import decode_json, read_whole
from sotbus_claude.session_files import config_folder
from sotbus_claude.setting_files import PROJECT_SETTINGS, managed_files

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

ALL_SOURCES = "user,project,local"
"""The default of ``--setting-sources``."""


def configured_variables(environ: Mapping[str, str], folder: str, options: Sequence[Sequence[str]]) -> dict[str, str]:
    """Return the merged ``env`` tables of a session's settings."""
    variables: dict[str, str] = {}
    for source in _list_sources(environ, options):
        variables |= _read_variables(source, folder)
    return variables


def _list_sources(environ: Mapping[str, str], options: Sequence[Sequence[str]]) -> list[str]:
    """Return the paths of the settings, or their JSON from the command line. A later one overrides an earlier one."""
    given = {option[0]: option[-1] for option in options}
    profile = config_folder(environ)
    local, project = PROJECT_SETTINGS
    optional = {"user": f"{profile}/settings.json", "project": project, "local": local}
    chosen = [name.strip() for name in given.get("--setting-sources", ALL_SOURCES).split(",")]
    return [
        f"{environ.get('CLAUDE_CONFIG_DIR') or environ.get('HOME')}/.claude.json",
        *(path for name, path in optional.items() if name in chosen),
        *(given[name] for name in ("--settings", "--managed-settings") if name in given),
        *managed_files(),
        f"{profile}/remote-settings.json",  # its copy of the organization's settings
    ]


def _read_variables(source: str, folder: str) -> dict[str, str]:
    try:
        is_inline = source.lstrip().startswith("{")
        data = source.encode() if is_inline else read_whole(os.path.join(folder, source))
        if b'"env"' not in data:  # .claude.json can be large
            return {}
        return {name: str(value) for name, value in decode_json(data)["env"].items()}
    except (OSError, ValueError, LookupError, TypeError, AttributeError, RecursionError):
        return {}
