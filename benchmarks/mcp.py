"""The start of ``sotbus mcp``, beside an empty server of the same MCP library."""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.harness import at_most, ms, sized, skip
from benchmarks.registry import environ_of
from benchmarks.rival import Rival

ROUNDS = sized(9, 1)

EMPTY_SERVER = """\
import anyio, mcp_types
from mcp.server.lowlevel.server import Server
from mcp.server.stdio import stdio_server

async def list_tools(context, params):
    return mcp_types.ListToolsResult(tools=[])

async def serve():
    server = Server("empty", on_list_tools=list_tools)
    async with stdio_server() as streams:
        await server.run(*streams, server.create_initialization_options())

anyio.run(serve)
"""

HELLO = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "benchmark", "version": "1"}}


def start(base: Path) -> None:
    """From the start of the process until it has answered ``initialize``, and then ``tools/list``."""
    if not find_spec("mcp"):
        skip("the start of the MCP server", "the extra 'mcp'")
        return
    rival = Rival("the SDK's empty server")
    ours, theirs = [], []
    for _ in range(ROUNDS):
        ours.append(_handshake(base, [str(Path(sys.executable).with_name("sotbus")), "mcp"], has_tools=True))
        if times := rival.attempt(lambda: _handshake(base, [sys.executable, "-c", EMPTY_SERVER], has_tools=False)):
            theirs.append(times)
    ours_s = _report("sotbus mcp", ours)
    if not rival.has_failed:
        at_most("sotbus mcp / empty server, until tools/list", ours_s / _report("empty server", theirs), 1.25)


def _report(name: str, rounds: list[tuple[float, float]]) -> float:
    """Print a server's times, and return the median seconds until ``tools/list``."""
    initialized, listed = zip(*rounds, strict=True)
    print(f"{name}: initialize {ms(initialized)}; tools/list {ms(listed)}")
    return statistics.median(listed)


def _handshake(base: Path, command: list[str], has_tools: bool) -> tuple[float, float]:
    with started_server(command, environ_of(base), base, has_tools=has_tools) as server:
        return server.initialized_s, server.listed_s


class StartedServer(NamedTuple):
    """An MCP server, and the seconds from its start until each of its first two responses."""

    pid: int
    initialized_s: float
    listed_s: float


@contextmanager
def started_server(
    command: list[str], environ: Mapping[str, str], folder: Path, *, has_tools: bool = True
) -> Iterator[StartedServer]:
    """Start a server and list its tools, as an agent does."""
    begun, pipe = time.perf_counter(), subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, env=environ, cwd=folder, text=True) as server:

        def send(method: str, **fields: object) -> Any:
            assert server.stdout
            print(json.dumps({"jsonrpc": "2.0", "method": method, **fields}), file=server.stdin, flush=True)
            return json.loads(server.stdout.readline())["result"] if "id" in fields else None

        send("initialize", id=1, params=HELLO)
        initialized = time.perf_counter() - begun
        send("notifications/initialized")
        tools = send("tools/list", id=2)["tools"]
        listed = time.perf_counter() - begun
        assert any(tool["name"] == "inbox" for tool in tools) == has_tools
        yield StartedServer(server.pid, initialized, listed)


BENCHMARKS = (start,)
