"""The rules that let an agent read and send mail without a permission dialog.

A rule allows a command with any arguments, so no option of these commands may run a program or write a named file.
That includes ``--config``: they ignore the programs in a config, and start a node only from the recorded one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from sotbus.config.documents import put
from sotbus.hook.plugin_folder import NAME
from sotbus.hook.program import PLUGIN

COMMANDS = (
    *("poll", "inbox", "unread", "log", "thread", "message"),
    *("send", "ask", "reply", "ack"),
    *("list", "recipients", "resolve", "whoami", "status"),
)

TOOLS = ("inbox", "send", "ask", "reply", "ack", "list", "message", "resolve", "node")
"""Named one by one, so that a tool added later is not allowed by accident."""

CODEX_TOOLS = ("plugins", PLUGIN, "mcp_servers", NAME, "tools")


@dataclass(frozen=True)
class Rules:
    """One harness's rules.

    :param file: its settings file, relative to its home folder.
    :param add: adds a rule to the parsed file; returns False if the file has a setting for it already.
    """

    file: str
    names: Sequence[str]
    summary: Sequence[str]
    add: Callable[[Any, str], bool]
    remove: Callable[[Any, str], None]


def _add_claude(settings: Any, rule: str) -> bool:
    allowed = settings.setdefault("permissions", {}).setdefault("allow", [])
    if rule in allowed:
        return False
    allowed.append(rule)
    return True


def _remove_claude(settings: Any, rule: str) -> None:
    allowed = settings.get("permissions", {}).get("allow", [])
    if rule in allowed:
        allowed.remove(rule)
        if not allowed:
            _delete(settings, ("permissions", "allow"), [])


def _add_codex(settings: Any, tool: str) -> bool:
    return put(settings, (*CODEX_TOOLS, tool, "approval_mode"), "approve")


def _remove_codex(settings: Any, tool: str) -> None:
    _delete(settings, (*CODEX_TOOLS, tool, "approval_mode"), "approve")


def _delete(table: Any, keys: Sequence[str], value: object) -> None:
    """Delete a nested key if it has this value, and the tables that this leaves empty."""
    first, *rest = keys
    if rest and first in table:
        _delete(table[first], rest, value)
    if table.get(first) == ({} if rest else value):
        del table[first]


_TOOLS_SUMMARY = f"the MCP tools {', '.join(TOOLS)}"

RULES = {
    "claude": Rules(
        "settings.json",
        (
            *(f"Bash(sotbus {command}:*)" for command in COMMANDS),
            "Bash(comm-poll.sh:*)",
            *(f"mcp__plugin_{NAME}_{NAME}__{tool}" for tool in TOOLS),
            f"Skill({NAME}:{NAME})",
        ),
        (f"sotbus {', '.join(COMMANDS)}", "comm-poll.sh, and the sotbus skill", _TOOLS_SUMMARY),
        _add_claude,
        _remove_claude,
    ),
    "codex": Rules("config.toml", TOOLS, (_TOOLS_SUMMARY,), _add_codex, _remove_codex),
}
