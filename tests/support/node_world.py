"""A world with a node: a process of its own, clients that write bytes, and its state."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from sotbus.client.session import join
from sotbus.folder.registry.registry import Registry
from sotbus.machine.processes import start_ticks
from support import crashes, fork_server
from support.raw_client import FILE, HELLO, Wire, request
from support.world import ENTRY, WAIT_S, World, until

__all__ = ["FILE", "HELLO", "NodeProcess", "NodeWorld", "Wire", "request"]


class NodeProcess:
    """A ``sotbus serve``. ``said`` are its sd_notify datagrams."""

    def __init__(self, box: NodeWorld, words: tuple[str, ...], env: Mapping[str, str]) -> None:
        self._notify = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        name = box.runtime / f"notify-{time.time_ns()}"
        self._notify.bind(str(name))
        self._notify.setblocking(False)
        self.said: list[str] = []
        self.log = box.runtime / f"log-{time.time_ns()}"
        crashes.watch(self.log)
        command, environ = (
            [*box.node_program, "serve", *words],
            {**box.environ(env), "NOTIFY_SOCKET": str(name)},
        )
        with self.log.open("wb") as errors:
            self.process = fork_server.Popen(
                command, env=environ, cwd=box.base, stdin=subprocess.DEVNULL, stdout=errors, stderr=errors
            )
        self.pid = self.process.pid

    def until_said(self, word: str, wait_s: float = WAIT_S) -> str:
        """The first datagram, of those not asked for yet, that has this line."""

        def heard() -> str:
            self._listen()
            for at, datagram in enumerate(self.said):
                if word in datagram.split("\n"):
                    del self.said[: at + 1]
                    return datagram
            assert self.process.poll() is None, self.text()
            return ""

        return str(until(heard, wait_s))

    def _listen(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while True:
                self.said.append(self._notify.recv(4096).decode())

    def reload(self) -> None:
        """Have it read its peers file, and wait until it has. The end of an earlier reload does not count."""
        self._listen()
        self.said.clear()
        self.tell(signal.SIGHUP)
        self.until_said("RELOADING=1")
        self.until_said("READY=1")

    def text(self) -> str:
        """What it wrote to standard error so far."""
        return self.log.read_text(encoding="utf-8")

    def events(self, name: str) -> list[dict[str, Any]]:
        """Its events of one name, so far. A thread writes the log, so wait for an event unless the node has ended."""
        lines = self.text().splitlines(keepends=True)  # the last one may be in the middle of being written
        found = [json.loads(line) for line in lines if line.startswith("{") and line.endswith("\n")]
        return [one for one in found if one["event"] == name]

    def tell(self, number: int) -> None:
        os.kill(self.pid, number)

    def end(self, number: int = signal.SIGTERM) -> int:
        """End it, and its exit status."""
        if self.process.poll() is None:
            self.tell(number)
        return self.process.wait(WAIT_S)

    def wait(self) -> int:
        """Its exit status, once it has ended by itself."""
        return self.process.wait(WAIT_S)

    def close(self) -> None:
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait(WAIT_S)
        self._notify.close()
        crashes.finish(self.log)


class NodeWorld(World):
    """A :class:`World` with places for a node, whose runtime folder has a short name: a socket's path is bounded."""

    node_program: tuple[str, ...] = (sys.executable, str(ENTRY))
    """The ``sotbus`` command that runs a node."""

    def __init__(self, base: Path) -> None:
        super().__init__(base)
        self.runtime = Path(tempfile.mkdtemp(prefix="sn-"))
        self.socket = self.runtime / "sotbus" / "sotbus.sock"
        self.config = base / "config"
        self.hangs = self.runtime / "hangs"
        self.nodes: list[NodeProcess] = []

    def close(self) -> None:
        for node in self.nodes:
            node.close()
        shutil.rmtree(self.runtime, ignore_errors=True)

    def environ(self, extra: Mapping[str, str] | None = None) -> dict[str, str]:
        places = {
            "XDG_RUNTIME_DIR": self.runtime,
            "XDG_STATE_HOME": self.base / "state",
            "XDG_CONFIG_HOME": self.config,
            "TEST_RUN_USER": self.runtime / "user",
            "TEST_TMP": self.runtime,
        }
        return super().environ({name: str(path) for name, path in places.items()} | dict(extra or {}))

    def serve(self, *words: str, env: Mapping[str, str] | None = None) -> NodeProcess:
        """A node, once it is ready."""
        node = self.begin(*words, env=env)
        node.until_said("READY=1")
        return node

    def begin(self, *words: str, env: Mapping[str, str] | None = None) -> NodeProcess:
        """A node that starts."""
        node = NodeProcess(self, words, env or {})
        self.nodes.append(node)
        return node

    def command(self, *words: str, env: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        """A command on the node's own machine."""
        return self.run(*words, cwd=self.base, env=env)

    def hang(self, path: Path) -> dict[str, str]:
        """What lies at a path hangs from now on, for whoever is started with this environment (see ``hangs``)."""
        self.hangs.write_text(str(path))
        return {"TEST_HANGS": str(self.hangs)}

    def until_hung(self) -> None:
        """Wait until somebody waits for what hangs."""
        until(Path(f"{self.hangs}.met").exists)

    def wire(self) -> Wire:
        return Wire(str(self.socket))

    def join(self, *names: str) -> None:
        """Sessions that join, each of its own project, and live as long as this process.

        The session leader that a join records may be out of sight: of another pid namespace.
        """
        for name in names:
            join.join(self.client(name), name=name)
            self.amend(name, pid=os.getpid(), start=int(start_ticks(os.getpid()) or 0))

    def state(self) -> dict[str, Any]:
        """What ``sotbus node --json`` says."""
        with self.wire() as wire:
            answer = wire.greet().ask("sotbus.status", {})
        assert answer["ok"] is True
        status: dict[str, Any] = answer["status"]
        return status

    def lines(self, handle: str) -> list[dict[str, Any]]:
        """What is in a mailbox."""
        path = self.inbox(handle)
        return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []

    def registry(self) -> dict[str, Any]:
        """The registry's document."""
        document: dict[str, Any] = json.loads(Path(self.folder.registry).read_text())
        return document

    def amend(self, handle: str, **more: Any) -> None:
        """Change an entry of the registry, as a command would: under the lock, for a node writes it too."""

        def change(document: dict[str, Any]) -> bool:
            document["agents"].setdefault(handle, {}).update(more)
            return True

        assert Registry(self.folder, self.box()).update(change, WAIT_S)

    def refuse_appends(self) -> None:
        """Mount the folder as NFS v3, for whoever reads the mounts from now on, while the record stays as it is."""
        nfs = "nfs filer.example:/export rw,vers=3,local_lock=none"
        self.mountinfo.write_text(self.mountinfo.read_text() + f"22 21 0:50 / {self.home} rw,relatime - {nfs}\n")
