"""Offers sotbus's MCP tools as tools of the plugin.

hermes's own MCP client does not say who calls, filters the environment, and delays the start if a server hangs.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from . import host
from .mcp_client import McpError, request
from .session import REFUSAL, HermesSession


def register(ctx: Any, session: HermesSession, command: Sequence[str], tools: Sequence[Mapping[str, Any]]) -> None:
    for tool in tools:
        name = f"sotbus_{tool['name']}"
        schema = {"name": name, "description": tool["description"], "parameters": tool["inputSchema"]}
        handler = partial(_call, session, [*command, "mcp"], tool)
        ctx.register_tool(name=name, toolset="sotbus", schema=schema, handler=handler)


def _call(
    session: HermesSession,
    command: Sequence[str],
    tool: Mapping[str, Any],
    arguments: Mapping[str, Any],
    task_id: str = "",
    **_: object,
) -> str:
    caller = session.caller(task_id)
    if caller is None:
        return json.dumps({"error": REFUSAL})
    params = {"name": tool["name"], "arguments": arguments, "_meta": {"agent_id": caller.agent_id}}
    cwd = caller.conversation.cwd if os.path.isdir(caller.conversation.cwd) else None
    try:
        result = request(command, "tools/call", params, cwd=cwd, is_cancelled=host.is_interrupted)
    except McpError as error:
        return json.dumps({"error": str(error)})
    text = "\n".join(part.get("text", "") for part in result.get("content", ()))
    return json.dumps({"error": text}, ensure_ascii=False) if result.get("isError") else text
