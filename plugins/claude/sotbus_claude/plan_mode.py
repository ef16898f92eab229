"""Plan mode, in which Claude Code asks before each MCP tool that changes something, whatever its rules allow.

Its rules for shell commands still hold. A hook could answer the dialog, but cannot tell it from one that the user's own
``ask`` rule has caused. So the call is declined, and the model is told the command.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

SERVERS = ("mcp__plugin_sotbus_sotbus", "mcp__sotbus")
"""The prefixes of the tools of the plugin, and of a server that was added by hand."""

COMMANDS = {
    "inbox": "sotbus poll",
    "send": "sotbus send NAME 'TEXT'",
    "ask": "sotbus ask NAME 'TEXT'",
    "reply": "sotbus reply ID 'TEXT'",
    "ack": "sotbus ack ID",
    "track": "sotbus track JOB",
}
"""For each tool that would open a dialog, the command that setup's rules allow."""


def redirect_tool(fields: Mapping[str, object]) -> str:
    """Return the output of ``PreToolUse`` that declines a call and names its command, or ``""``."""
    server, _, tool = str(fields.get("tool_name")).rpartition("__")
    if server not in SERVERS or tool not in COMMANDS:
        return ""
    reason = (
        f"Nothing was done: in plan mode this tool waits for your user, who may be away. Run {COMMANDS[tool]} in the "
        "shell instead. If that cannot work, call the tool again, and your user will be asked."
    )
    decision = {"hookEventName": "PreToolUse", "permissionDecision": "deny", "permissionDecisionReason": reason}
    return json.dumps({"hookSpecificOutput": decision})
