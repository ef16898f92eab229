"""The cost of a node and of its agents while they have nothing to do."""

from __future__ import annotations

import json
import time
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import trio

from benchmarks.agent_place import SOTBUS, Home
from benchmarks.crowd import crowd
from benchmarks.harness import RegressionLimit, at_most, cpu_s, memory_mib, pss_mib, sized, skip, until, until_idle
from benchmarks.mcp import mcp_command, started_server
from benchmarks.node_place import NodePlace, free_address
from sotbus.config.peers import Peer
from sotbus.testing import FakeInbound

SESSIONS = sized(1000, 3)
AGENTS = sized(5, 1)
LINKS = sized(20, 2)
SETTLE_S = sized(65.0, 0.0)
"""Within a minute the node has saved and indexed what the arrival of the sessions left to do."""
IDLE_S = sized(60.0, 0.1)
"""Long enough to include the tasks that run once a minute."""


def node(base: Path) -> None:
    """A node with 20 links that are up, 1,000 live sessions with a waiting watcher each, and no mail.

    The peers are transports in this process, with the usual heartbeats.
    """
    from sotbus_zmq.transport import ZmqTransport

    from sotbus.config.key_file import KeyPair

    node, address = NodePlace(base, "hub"), free_address()
    key = node.configure("hub", address)
    keys = [KeyPair.new() for _ in range(LINKS)]
    for number, own in enumerate(keys):
        node.trust(f"box{number}", own.public, "linked")
    user, _, host = node.name.rpartition(".")
    peer = Peer(user, host, key, "hub", address)

    async def measure(pid: int) -> tuple[float, dict[str, Any]]:
        inbounds = [FakeInbound() for _ in keys]
        async with trio.open_nursery() as nursery:
            for number, (own, inbound) in enumerate(zip(keys, inbounds, strict=True)):
                nursery.start_soon(ZmqTransport(f"{user}.box{number}", own, [peer]).serve, inbound)
            with trio.fail_after(20):
                while not all(inbound.peers for inbound in inbounds):
                    await trio.sleep(0.1)
            await trio.sleep(SETTLE_S)
            before, begun = cpu_s(pid), time.perf_counter()
            await trio.sleep(IDLE_S)
            used = 100 * (cpu_s(pid) - before) / (time.perf_counter() - begun)
            status = await trio.to_thread.run_sync(node.status)
            nursery.cancel_scope.cancel()
        return used, status

    with node.running() as pid, crowd(node, SESSIONS, watchers=True):
        until(lambda: len(node.status()["rows"]) == node.status()["watchers"] == SESSIONS, "the sessions")
        percent, status = trio.run(measure, pid)
        resident = memory_mib(pid)
    found = sum(one["up"] for one in status["links"]), len(status["rows"]), status["watchers"]
    assert found == (LINKS, SESSIONS, SESSIONS), found
    print(f"{LINKS} links, {SESSIONS} sessions: {resident:.0f} MiB resident")
    at_most("idle node", percent, RegressionLimit(0.65), "% of a core")


def agents(base: Path) -> None:
    """Measure the processes that sotbus keeps for each of five idle Claude Codes: a watcher, and an MCP relay.

    The limit is on PSS, because RSS counts the interpreter's shared pages again for each process.
    """
    home = Home(base)
    with home.running() as node_pid, ExitStack() as stack:
        sessions = [stack.enter_context(home.agent(f"agent{number}")) for number in range(AGENTS)]
        for session in sessions:
            session.hook("turn-end")
        pids = [session.watch() for session in sessions]
        until(lambda: json.loads(home.sotbus("node", "--json"))["watchers"] == AGENTS, "the watchers")
        until_idle(node_pid, *pids)
        at_most("an idle agent without the MCP server", _report("without the MCP server", pids), 15, "MiB PSS")
        if not find_spec("mcp"):
            skip("an idle agent with the MCP server", "the extra 'mcp'")
            return
        command = [SOTBUS, "mcp"] if sized(True, False) else mcp_command(rest_s=0.5)
        servers = [stack.enter_context(started_server(command, home.environ, session.project)) for session in sessions]
        for server in servers:
            server.call("node")
        for server in servers:
            server.wait_for_rest()
        relays = [pid for server in servers for pid in server.pids()]
        at_most("an idle agent's MCP processes", _report("only its MCP processes", relays), 10, "MiB PSS")
        _report("with the MCP server", pids + relays)


def _report(case: str, pids: list[int]) -> float:
    """Print each agent's share of these processes' memory and CPU time, and return its PSS in MiB."""
    pss = sum(map(pss_mib, pids)) / AGENTS
    rss = sum(map(memory_mib, pids)) / AGENTS
    start_s = sum(map(cpu_s, pids)) / AGENTS
    print(f"each idle agent, {case}: {pss:.1f} MiB PSS, {rss:.1f} MiB RSS, {start_s:.2f} s of CPU time to start")
    return pss


BENCHMARKS = (node, agents)
