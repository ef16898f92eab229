"""The shell commands of subagents. Only the hook before such a call can tell it from one of the session's own."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

SHELL_TOOLS = ("Bash", "Monitor")

OWN_COMMANDS = ("sotbus", "comm-")
"""Parts of the names of sotbus's commands and sot-comm's scripts. Other shell commands are left as they are."""

SUBAGENT_GATE = (
    "input=$(cat); "
    """case $input in *'"agent_id"'*) ;; *) exit 0 ;; esac; """
    f"case $input in *{'*|*'.join(OWN_COMMANDS)}*) ;; *) exit 0 ;; esac; "
    'printf %s "$input" | '
)
"""A shell test that starts the hook only if a subagent may be running one of sotbus's commands."""


def prefix_command(fields: Mapping[str, object], comment: str) -> str:
    """Change the command without deciding on it, so that the user's permission rules still apply."""
    arguments = fields.get("tool_input")
    if fields.get("tool_name") not in SHELL_TOOLS or not isinstance(arguments, dict):
        return ""
    command = arguments.get("command", "")
    if not any(name in command for name in OWN_COMMANDS):
        return ""
    changed = arguments | {"command": comment + command}
    return json.dumps({"hookSpecificOutput": {"hookEventName": "PreToolUse", "updatedInput": changed}})
