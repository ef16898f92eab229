"""A node that serves HTTP."""

from __future__ import annotations

import json
import socket
from itertools import count
from typing import Any

from support.agents import NODE
from support.http_client import Answer, HttpClient
from support.node_world import NodeWorld

_names = count()


class Place:
    """A node that serves HTTP."""

    def __init__(self, world: NodeWorld, config: str = "") -> None:
        self.world = world
        (world.config / "sotbus").mkdir(parents=True, exist_ok=True)
        (world.config / "sotbus" / "vm.toml").write_text(f"[http]\nsocket = true\n{config}")
        self.node = world.serve()
        self.path = str(world.socket.parent / "http.sock")
        self.anybody = HttpClient(self.path)

    def service(self, name: str = "") -> tuple[str, HttpClient]:
        """A new service, and a client that shows its token."""
        name = name or f"service{next(_names)}"
        done = self.world.command("service", "register", name, "--token")
        assert done.returncode == 0, done.stderr
        address, token = done.stdout.split()
        assert address == f"{name}@{NODE}"
        return name, HttpClient(self.path, token)

    def send(self, to: str, text: str = "x", **more: object) -> str:
        """The ID of a message from a new anonymous sender."""
        sent = self.anybody.post("/v1/messages", {"to": to, "text": text, "from": f"ci {next(_names)}", **more})
        assert sent.status == 202, sent
        return str(sent.body["id"])

    def lines(self, service: str) -> list[dict[str, Any]]:
        path = self.world.base / "state" / "sotbus" / "mail" / "service" / f"{service}.jsonl"
        return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []


def texts(found: Answer) -> list[str]:
    return [message["text"] for message in found.body["messages"]]


def free_port() -> int:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        port: int = sock.getsockname()[1]
        return port
