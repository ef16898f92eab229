"""A hub and two spokes, linked through relays, and the agents that run on them."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from soak.relay import Relay
from soak.traffic import ENDED_ROLES, HUB, NODES, ROLES, in_flight
from support.federation import TALK, Site
from support.paths import TESTS
from support.zmq_ends import reserved

CONFIG = """\
plugins = ["filesystem", "nfs", "claude", "codex", "pi", "opencode", "hermes", "antigravity", "zmq"]
[node]
user = "{user}"
[topology]
hub = "{hub}"
[limits]
sender_per_min = 1000000
[plugin.zmq]
listen = "{address}"
reconnect_min_s = 0.1
reconnect_max_s = 0.5
"""
"""The defaults, but for the rate limit and the delay before reconnecting."""

HARNESS = "import subprocess, sys; sys.exit(subprocess.call(sys.argv[1:]))"
"""A session's commands run below the process of its harness."""

WAIT_S = 180
"""How long a node may take to start, and an agent to finish its requests."""


class Node(Site):
    def environ(self, extra=None):
        return super().environ({"TEST_COLD": "1"} | dict(extra or {}))  # a forked node shares its memory

    def start(self) -> None:
        config = CONFIG.format(user=self.user, hub=HUB.partition(".")[2], address=self.address)
        (self.settings / f"{self.host}.toml").write_text(config)
        self.process = self.begin()
        self.process.until_said("READY=1", WAIT_S)

    def kill(self) -> None:
        status = self.process.end(signal.SIGKILL)
        assert status == -signal.SIGKILL, f"{self.name} had exited with status {status}"
        self.process.close()

    def close(self) -> None:
        (self.base / "node.log").write_text("".join(one.text() for one in self.nodes))
        super().close()


class Agent:
    """A process of :mod:`soak.agent`. ``counts`` is its latest report."""

    def __init__(self, node: Node, role: str, journal: Path, seed: int) -> None:
        self.node, self.role = node, role
        self.counts: dict[str, int] = {}
        program = node.runtime / ROLES[role]
        if not program.exists():
            program.symlink_to(sys.executable)
        project = node.project(role)
        self.process = subprocess.Popen(
            [program, "-c", HARNESS, sys.executable, "-m", "soak.agent", node.name, role, journal, str(seed)],
            env=node.environ({"PYTHONPATH": ":".join([str(TESTS), *sys.path])}),
            cwd=project,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            process_group=0,
        )
        self._paused = threading.Event()
        self._listener = threading.Thread(target=self._listen, daemon=True)

    def registered(self) -> str:
        """Wait for its ID."""
        line = self.process.stdout.readline()
        assert line, f"{self} could not register"
        return line.strip()

    def begin(self, ids: dict[str, dict[str, str]], messages: int) -> None:
        self.tell([ids, in_flight(messages)])
        self._listener.start()

    def tell(self, value: Any) -> None:
        print(json.dumps(value), file=self.process.stdin, flush=True)

    def until_paused(self) -> None:
        assert self._paused.wait(WAIT_S), f"{self} does not finish its requests"

    def end(self) -> None:
        self.process.stdin.close()
        assert self.process.wait(WAIT_S) == 0, f"{self} failed"
        if self._listener.is_alive():
            self._listener.join()

    def close(self) -> None:
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def _listen(self) -> None:
        for line in self.process.stdout:
            self.counts = json.loads(line)
            if self.counts.get("paused"):
                self._paused.set()
        self._paused.set()

    def __str__(self) -> str:
        return f"the agent {self.role} on {self.node.name}"


class Cluster:
    """Starts everything below ``base``; ``stack`` ends it. ``relays`` are by spoke."""

    def __init__(self, base: Path, seed: int, stack: ExitStack) -> None:
        self.nodes: dict[str, Node] = {}
        self.relays: dict[str, Relay] = {}
        for name in NODES:
            self.nodes[name] = Node(base / name, name, stack.enter_context(reserved()))
            stack.callback(self.nodes[name].close)
        hub = self.nodes[HUB]
        for spoke in (node for node in self.nodes.values() if node is not hub):
            relay = self.relays[spoke.name] = Relay(hub.address)
            stack.callback(relay.close)
            hub.trust(spoke, role="linked", allow=(*TALK, "forward"), same_user=True, address=None)
            rights = (*TALK, "relayed")
            spoke.trust(hub, role="hub", allow=rights, same_user=True, default_route=True, address=relay.address)
        for node in self.nodes.values():
            node.start()
        self.until_linked()
        (base / "journal").mkdir()
        self.agents: list[Agent] = []
        self._ids: dict[str, dict[str, str]] = {}
        for node in self.nodes.values():
            agents = [Agent(node, role, base / "journal", seed) for role in ROLES]
            for agent in agents:
                stack.callback(agent.close)
            self._ids[node.name] = {agent.role: agent.registered() for agent in agents}
            for agent in agents:
                if agent.role in ENDED_ROLES:
                    agent.end()
                else:
                    self.agents.append(agent)

    def until_linked(self) -> None:
        for node in self.nodes.values():
            node.until_links(up=True)

    def begin(self, messages: int) -> None:
        for agent in self.agents:
            agent.begin(self._ids, messages)

    def counts(self) -> Counter[str]:
        """The sum of the agents' reports."""
        total: Counter[str] = Counter()
        for agent in self.agents:
            assert not agent.process.poll(), f"{agent} failed"
            total.update(agent.counts)
        return total

    def finish(self) -> None:
        """Let all sends end, then the nodes finish what they have begun, then the readers read the rest."""
        for agent in self.agents:
            agent.tell("pause")
        for agent in self.agents:
            agent.until_paused()
        for node in self.nodes.values():
            assert node.process.end() == 0, node.process.text()[-2000:]
        for node in self.nodes.values():
            node.start()
        for agent in self.agents:
            agent.end()
