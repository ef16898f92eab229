"""Reads from Claude Code's files why a session cannot run sotbus's commands, or has no MCP tools."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from sotbus.api import SotbusError, ancestry, arguments_of, decode_text, own_pids, read_whole
from sotbus_claude.installer import NAME
from sotbus_claude.session_files import config_folder, live_sessions, state_of
from sotbus_claude.setting_files import MANAGED_FOLDER

DENY_RULES = ("Bash", "Bash(*)", "Bash(sotbus:*)", "Bash(sotbus *)")
"""The rules that deny all of sotbus's commands."""

SERVER = f"plugin:{NAME}:{NAME}"

FAILURES = "mcp-needs-auth-cache.json"
"""Despite its name, this file also lists the plugins' servers that failed to start (seen with 2.1.358)."""

SKIPPED_S = 15 * 60
"""How long new sessions skip a server that is listed there."""

STARTING_S = 10
"""A younger session may not have launched its servers yet."""


def shell_limits(environ: Mapping[str, str]) -> list[str]:
    """Return the settings that block the commands: those of each running session's project, else the user's."""
    folders = [state_of(environ, session.pid).get("cwd") for session in live_sessions(environ)] or [None]
    return list(dict.fromkeys(limit for folder in folders for limit in _limits(environ, folder)))


def tools_failure(environ: Mapping[str, str]) -> SotbusError | None:
    """Return the error if Claude Code remembers a failed start of ``sotbus mcp``, or a session that needs it has none.

    A session that started without the server never tries again. One with a shell may lack it by the user's choice.
    """
    hint = f"type '/mcp reconnect {SERVER}' into each session that lacks the tools"
    failed_ms = _value(f"{config_folder(environ)}/{FAILURES}", SERVER, "timestamp")
    if 0 <= _age_s(failed_ms) < SKIPPED_S:
        return SotbusError(
            "'sotbus mcp' failed or took over 30 s to start, so Claude Code starts its sessions without the tools for "
            f"{SKIPPED_S // 60} minutes",
            hint=f"{hint}, or into a new one",
        )
    states = (state_of(environ, session.pid) for session in live_sessions(environ))
    started = (state for state in states if _age_s(state.get("startedAt")) > STARTING_S)
    limited = {state["pid"] for state in started if any(_limits(environ, state.get("cwd")))}
    if lacking := limited and _without_server(limited):
        pids = ", ".join(map(str, sorted(lacking)))
        return SotbusError(f"Claude Code (pid {pids}) has neither the commands nor the MCP tools for mail", hint=hint)
    return None


def _age_s(time_ms: object) -> float:
    """Return the seconds since a JavaScript timestamp; -1 for any other value."""
    return time.time() - time_ms / 1000 if type(time_ms) is int and 0 < time_ms < 1 << 53 else -1


def _without_server(agents: set[int]) -> set[int]:
    """Return the agents that have not started ``sotbus mcp``; none if the processes cannot be listed."""
    try:
        pids = own_pids()
    except OSError:
        return set()
    for pid in pids:
        with suppress(OSError):
            words = arguments_of(pid)
            if words[-1:] == ["mcp"] and NAME in " ".join(words):
                agents = agents - {agent.pid for agent in ancestry(pid).layers()[:1]}
    return agents


def _limits(environ: Mapping[str, str], folder: object) -> Iterator[str]:
    """The first file that sets ``sandbox.enabled`` decides, and a deny rule counts in any file."""
    project = [f"{folder}/.claude/settings.local.json", f"{folder}/.claude/settings.json"] if folder else []
    paths = [f"{MANAGED_FOLDER}/managed-settings.json", *project, f"{config_folder(environ)}/settings.json"]
    deciding = next((path for path in paths if isinstance(_value(path, "sandbox", "enabled"), bool)), None)
    if deciding and _value(deciding, "sandbox", "enabled"):
        yield f"{deciding} enables its sandbox"
    for path in paths:
        denied = _value(path, "permissions", "deny")
        if isinstance(denied, list):
            yield from (f"{path} denies {rule}" for rule in DENY_RULES if rule in denied)


def _value(path: str, table: str, key: str) -> Any:
    """Return a value in a JSON file; None if the file or the value is missing or invalid."""
    try:
        return json.loads(decode_text(read_whole(path)))[table][key]
    except (OSError, ValueError, LookupError, TypeError, RecursionError):
        return None
