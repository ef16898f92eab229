"""Calls MCP tools with the SDK's client."""

from __future__ import annotations

import json
import sys
from typing import Any

from support.subagents import Parent
from support.world import ENTRY

CLIENT = """\
import json, os, sys, trio
from mcp import Client, StdioServerParameters
async def main():
    words = [sys.argv[1], "mcp", *sys.argv[2:]]
    found = []
    python = os.environ.get("SERVERS_PYTHON", sys.executable)
    async with Client(StdioServerParameters(command=python, args=words, env=dict(os.environ))) as client:
        for name, given, meta in json.load(sys.stdin):
            if name == "tools/list":
                tools = (await client.list_tools()).tools
                found.append([tool.model_dump(by_alias=True, exclude_none=True) for tool in tools])
                continue
            result = await client.call_tool(name, given, meta=meta)
            text = result.content[0].text
            assert "<" not in text
            found.append(text if result.is_error else json.loads(text))
    print(json.dumps(found))
trio.run(main)
"""
"""Uses tools one after the other, and prints what each returned."""


def use(agent: Parent, *calls: tuple[Any, ...], words: tuple[str, ...] = ()) -> list[Any]:
    """What the tools return; an error as its text."""
    filled = [list(call) + [{}, None][len(call) - 1 :] for call in calls]
    command = (sys.executable, "-c", CLIENT, str(ENTRY), *words)
    status, out, errors = agent.command(*command, stdin=json.dumps(filled), CLAUDE_CODE_SESSION_ID=agent.conversation)
    assert status == 0, errors
    found: list[Any] = json.loads(out)
    return found
