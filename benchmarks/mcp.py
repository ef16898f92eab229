"""The start of ``sotbus mcp`` and its first call after a rest, beside an empty server of the same MCP library."""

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
from typing import IO, Any

from benchmarks.agent_place import SOTBUS
from benchmarks.harness import RegressionLimit, at_most, cpu_s, ms, ratio, sized, skip, timed, until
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
        ours.append(_handshake(base, [SOTBUS, "mcp"], has_tools=True))
        if times := rival.attempt(lambda: _handshake(base, [sys.executable, "-c", EMPTY_SERVER], has_tools=False)):
            theirs.append(times)
    ours_s = _report("sotbus mcp", ours)
    if not rival.has_failed:
        at_most("sotbus mcp / empty server, until tools/list", ours_s / _report("empty server", theirs), 1.25)


def after_rest(base: Path) -> None:
    """The first ``inbox`` after a rest, which starts the server, beside the start of the SDK's empty server."""
    if not find_spec("mcp"):
        skip("the first call after a rest", "the extra 'mcp'")
        return
    rival = Rival("the SDK's empty server")
    first, later, first_cpu, theirs_cpu = [], [], [], []
    environ = {**environ_of(base), "SOT_COMM_SELF_FILE": str(base / "pin.txt")}
    subprocess.run([SOTBUS, "comm", "join", "--name", "agent"], env=environ, cwd=base, check=True, capture_output=True)
    with started_server(mcp_command(rest_s=1), environ, base) as server:
        for _ in range(ROUNDS):
            server.wait_for_rest()
            before_s = server.cpu_s()
            first.append(timed(lambda: server.call("inbox")))
            first_cpu.append(server.cpu_s() - before_s)
            later.append(timed(lambda: server.call("inbox")))
            if used_s := rival.attempt(lambda: _empty_server_cpu_s(base)):
                theirs_cpu.append(used_s)
    print(f"first call after a rest: {ms(first)}; its CPU time: {ms(first_cpu)}; the next call: {ms(later)}")
    at_most("first call after a rest", statistics.median(first_cpu), RegressionLimit(2), "s of CPU time")
    if not rival.has_failed:
        at_most("first call after a rest / empty server's start, CPU time", ratio(first_cpu, theirs_cpu), 1.25)


def mcp_command(rest_s: float) -> list[str]:
    """Return a command like ``sotbus mcp`` whose server rests sooner."""
    from sotbus.agents.mcp import relay

    return [sys.executable, "-IS", relay.__file__, str(rest_s), sys.executable, SOTBUS, "mcp"]


def _empty_server_cpu_s(base: Path) -> float:
    with started_server([sys.executable, "-c", EMPTY_SERVER], environ_of(base), base, has_tools=False) as server:
        return server.cpu_s()


def _report(name: str, rounds: list[tuple[float, float]]) -> float:
    """Print a server's times, and return the median seconds until ``tools/list``."""
    initialized, listed = zip(*rounds, strict=True)
    print(f"{name}: initialize {ms(initialized)}; tools/list {ms(listed)}")
    return statistics.median(listed)


def _handshake(base: Path, command: list[str], has_tools: bool) -> tuple[float, float]:
    with started_server(command, environ_of(base), base, has_tools=has_tools) as server:
        return server.initialized_s, server.listed_s


class StartedServer:
    """A connection to an MCP server, and the seconds from its start until each of its first two responses."""

    initialized_s = listed_s = 0.0

    def __init__(self, pid: int, requests: IO[str], responses: IO[str]) -> None:
        self._pid = pid
        self._requests = requests
        self._responses = responses

    def send(self, method: str, **fields: object) -> Any:
        print(json.dumps({"jsonrpc": "2.0", "method": method, **fields}), file=self._requests, flush=True)
        return json.loads(self._responses.readline())["result"] if "id" in fields else None

    def call(self, tool: str) -> Any:
        result = self.send("tools/call", id=3, params={"name": tool})
        assert not result.get("isError"), result
        return json.loads(result["content"][0]["text"])

    def pids(self) -> list[int]:
        """Return the process that was started, and its children."""
        children = Path(f"/proc/{self._pid}/task/{self._pid}/children").read_text()
        return [self._pid, *map(int, children.split())]

    def cpu_s(self) -> float:
        return sum(map(cpu_s, self.pids()))

    def wait_for_rest(self) -> None:
        until(lambda: len(self.pids()) == 1, "the MCP server's rest", wait_s=180)


@contextmanager
def started_server(
    command: list[str], environ: Mapping[str, str], folder: Path, *, has_tools: bool = True
) -> Iterator[StartedServer]:
    """Start a server and list its tools, as an agent does."""
    begun, pipe = time.perf_counter(), subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, env=environ, cwd=folder, text=True) as process:
        assert process.stdin
        assert process.stdout
        server = StartedServer(process.pid, process.stdin, process.stdout)
        server.send("initialize", id=1, params=HELLO)
        server.initialized_s = time.perf_counter() - begun
        server.send("notifications/initialized")
        tools = server.send("tools/list", id=2)["tools"]
        server.listed_s = time.perf_counter() - begun
        assert any(tool["name"] == "inbox" for tool in tools) == has_tools
        yield server


BENCHMARKS = (start, after_rest)
