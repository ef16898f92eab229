"""A hub and two spokes, linked through relays by ZeroMQ and by ssh, and the agents that run on them."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import sqlite3
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from soak import long_absence
from soak.relay import Relay
from soak.traffic import BY_SSH, BY_ZMQ, ENDED_ROLES, HUB, NODES, ROLES, in_flight
from sotbus_ssh.address import SshAddress
from support import sotbus_command
from support.federation import TALK, Site
from support.paths import TESTS
from support.sshd import Sshd
from support.world import until
from support.zmq_ends import reserved

from sotbus.config import peers_edit
from sotbus.config.peers import Peer
from sotbus.plugin.defaults import shared_files

CONFIG = """\
plugins = ["filesystem", "nfs", "claude", "codex", "pi", "opencode", "hermes", "antigravity", "zmq", "ssh"]
[node]
user = "{user}"
[topology]
hub = "{hub}"
[limits]
sender_per_min = 1000000
[mail]
max_unread = 1000000
[plugin.ssh]
heartbeat_s = 2
dead_after_s = 6
reconnect_min_s = 0.1
reconnect_max_s = 0.5
login_retry_s = 0.1
[plugin.zmq]
reconnect_min_s = 0.1
reconnect_max_s = 0.5
"""
"""The defaults, but for the limits on senders and unread mail, and the times for noticing a fault and reconnecting."""

HOLD = "1d"

HARNESS = "import subprocess, sys; sys.exit(subprocess.call(sys.argv[1:]))"
"""A session's commands run below the process of its harness."""

WAIT_S = 180
"""How long a node may take to start, and an agent to finish its requests."""


class Node(Site):
    node_program = (sys.executable, long_absence.__file__)

    def environ(self, extra=None):
        return super().environ({"TEST_COLD": "1"} | dict(extra or {}))  # a forked node shares its memory

    def start(self) -> None:
        config = CONFIG.format(user=self.user, hub=HUB.partition(".")[2])
        config += f'listen = "{self.address}"\n' if self.name == HUB else ""
        (self.settings / f"{self.host}.toml").write_text(config)
        self.process = self.begin()
        self.process.until_said("READY=1", WAIT_S)

    def stop(self) -> None:
        assert self.process.end() == 0, self.process.text()[-2000:]

    def kill(self) -> None:
        status = self.process.end(signal.SIGKILL)
        assert status == -signal.SIGKILL, f"{self.name} had exited with status {status}"
        self.process.close()

    def count(self, rows: str) -> int:
        """Count rows of its store, such as ``held WHERE ...``. The node need not be running."""
        [path] = self.base.glob("state/sotbus/**/node.db")
        with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True, timeout=WAIT_S)) as store:
            return store.execute(f"SELECT count(*) FROM {rows}").fetchone()[0]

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
        self.horizon = base / "horizon"
        for name in ("horizon", "forget"):
            (base / name).write_text("0")
        for node in self.nodes.values():
            node.more_environ[long_absence.HORIZON] = str(self.horizon)
        hub, by_zmq, by_ssh = (self.nodes[name] for name in (HUB, BY_ZMQ, BY_SSH))
        by_zmq.more_environ[long_absence.AWAY] = "1"
        own = {name: value for name, value in hub.environ().items() if name.startswith(("HOME", "SOT", "TEST", "XDG"))}
        sshd = stack.enter_context(Sshd(base / "sshd", own))
        for name, address in ((BY_ZMQ, hub.address), (BY_SSH, f":{sshd.port}")):
            self.relays[name] = Relay(address)
            stack.callback(self.relays[name].close)
        for name in ("config", "known_hosts"):  # ssh dials the relay
            path = sshd.folder / name
            path.write_text(re.sub(rf"(?<=[ :]){sshd.port}\b", str(self.relays[BY_SSH].port), path.read_text()))
        by_ssh.more_environ["PATH"] = f"{sshd.bin}:{os.environ['PATH']}"
        spoke = {"role": "linked", "allow": (*TALK, "forward"), "same_user": True, "hold": HOLD}
        to_hub = {"role": "hub", "allow": (*TALK, "relayed"), "same_user": True, "hold": HOLD, "default_route": True}
        hub.trust(by_zmq, address=None, **spoke)
        by_zmq.trust(hub, address=self.relays[BY_ZMQ].address, **to_hub)
        login = SshAddress(hub.host, shlex.join([sys.executable, sotbus_command.__file__]))
        peers_edit.put(shared_files, hub.peers_file, Peer(by_ssh.user, by_ssh.host, via="ssh", **spoke))
        peers_edit.put(shared_files, by_ssh.peers_file, Peer(hub.user, hub.host, address=str(login), **to_hub))
        self._on_each_node(Node.start)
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

    def _on_each_node(self, work: Callable[[Node], object]) -> None:
        with ThreadPoolExecutor() as threads:
            list(threads.map(work, self.nodes.values()))

    def finish(self) -> None:
        """Let all sends end, then the nodes finish what they have begun and hold, then the readers read the rest."""
        for agent in self.agents:
            agent.tell("pause")
        for agent in self.agents:
            agent.until_paused()
        self._on_each_node(Node.stop)
        self._on_each_node(Node.start)
        self.until_linked()
        for node in self.nodes.values():
            node.process.tell(signal.SIGHUP)  # retry through the hub at once
        for node in self.nodes.values():
            for rows in ("held", "notices WHERE state = 'pending'"):
                until(lambda node=node, rows=rows: not node.count(rows), WAIT_S)
        with ThreadPoolExecutor(len(self.agents)) as threads:
            list(threads.map(Agent.end, self.agents))
