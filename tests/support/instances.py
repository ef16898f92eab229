"""A node's table of instances, with real processes as sessions."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from sotbus.comm import Box
from sotbus.machine.process_watch import Processes
from sotbus.machine.processes import ProcessId, start_ticks
from sotbus.state.sessions.instances import Instances
from sotbus.state.store.store import Store
from sotbus.wire.resolve.directory import RegisteredSession
from support.world import Clock

U = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"


class Node:
    """A node's instances, and processes that register with them."""

    def __init__(self, folder: Path) -> None:
        self.path = str(folder / "node.db")
        self.clock = Clock(1.8e9)
        self.processes = Processes(Box.here({}))
        self.children: list[subprocess.Popen[bytes]] = []
        self.store = Store(self.path)
        self.instances = Instances(self.processes, self.store, self.clock)

    def close(self) -> None:
        self.store.close()
        for child in self.children:
            child.kill()
            child.wait()
            assert child.stdin is not None
            child.stdin.close()

    def restart(self) -> None:
        self.store.close()
        self.store = Store(self.path)
        self.instances = Instances(self.processes, self.store, self.clock)
        self.instances.load()

    def process(self) -> ProcessId:
        child = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
        self.children.append(child)
        return self.processes.named(child.pid, int(start_ticks(child.pid) or 0))

    def end(self, process: ProcessId) -> None:
        child = next(child for child in self.children if child.pid == process.pid)
        child.kill()
        child.wait()

    def join(self, conversation: str = U, harness: str = "claude", **more: object) -> RegisteredSession:
        more.setdefault("process", self.process())
        return self.instances.register(harness, conversation, **more)  # type: ignore[arg-type]
