"""Nodes for a benchmark: each is ``sotbus serve`` in a process of its own, with a home, a comm folder and keys."""

from __future__ import annotations

import json
import os
import pwd
import socket
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from benchmarks.brokers import LOOPBACK, free_port
from benchmarks.harness import running
from sotbus.client.connection import HELLO_ID, encode
from sotbus.machine.processes import start_ticks
from sotbus.wire.frame_lines import PROTOCOLS

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.client.session.client import Client

SOTBUS = (sys.executable, "-P", "-m", "sotbus")
START_S = 20.0
"""How long a node may take to start, or to come to a state that is waited for, on a busy machine."""

NO_QUOTAS = """[limits]
sender_per_min = 1000000
anonymous_per_min = 1000000
peer_per_min = 1000000
[mail]
max_unread = 1000000
max_bytes = 1073741824
"""
"""A benchmark sends more than the default quotas allow, and reads nothing. The node still checks each of them."""

SETUP_WAKE = """[wake]
text = true
budget = 30
"""
"""The default wake settings, written out so that every installation in a comparison has the same."""

INHERITED = ("SOT", "XDG", "CLAUDE", "TMUX")
"""The prefixes of the variables that would connect a node or its sessions to the user's own files or terminal."""

USER = pwd.getpwuid(os.geteuid()).pw_name


class NodePlace:
    """One node's home below ``base``; :meth:`running` runs it.

    :param python: the interpreter whose sotbus runs the node.
    :param user: the user in the node's name, once it is configured with a transport.
    """

    def __init__(self, base: Path, host: str, python: str = sys.executable, *, user: str = USER) -> None:
        self.user = user
        self.host, self.base = host, base / host
        self._serve = (python, *SOTBUS[1:], "serve")
        self.comm = self.base / "comm"
        self.config = self.base / "conf" / "sotbus"
        self.socket = str(self.base / "run" / "sotbus" / "sotbus.sock")
        for folder in (self.base / "run", self.config):
            folder.mkdir(parents=True, mode=0o700)
        self.own_environ = {
            "HOME": str(self.base),
            "XDG_RUNTIME_DIR": str(self.base / "run"),
            "XDG_STATE_HOME": str(self.base / "state"),
            "XDG_CONFIG_HOME": str(self.base / "conf"),
            "SOT_COMM_HOME": str(self.comm),
            "SOT_SELF_HOST": host,
        }
        kept = {name: value for name, value in os.environ.items() if not name.startswith(INHERITED)}
        self.environ = kept | self.own_environ

    @property
    def name(self) -> str:
        """The node's name."""
        return f"{self.user}.{self.host}"

    def sotbus(self, *words: str) -> str:
        """What a command prints. *Errors*: CalledProcessError."""
        run = subprocess.run((*SOTBUS, *words), env=self.environ, cwd=self.base, check=True, stdout=subprocess.PIPE)
        return run.stdout.decode()

    def configure(self, hub: str, listen: str | None = None) -> str:
        """Write the config and make the key pair; answers the public key."""
        self.configure_transport("zmq", hub, "" if listen is None else f'[plugin.zmq]\nlisten = "{listen}"')
        self.sotbus("keys", "new")
        return str(json.loads(self.sotbus("keys", "show", "--json"))["public_key"])

    def configure_transport(self, plugin: str, hub: str, more: str = "") -> None:
        """Write the config of a node whose links use ``plugin``. :param more: further tables."""
        lines = [f'plugins = ["filesystem", "{plugin}"]', "[topology]", f'hub = "{hub}"', more, SETUP_WAKE, NO_QUOTAS]
        if self.user != USER:
            lines += ["[node]", f'user = "{self.user}"']
        (self.config / f"{self.host}.toml").write_text("\n".join(lines) + "\n")

    def configure_alone(self, wake: str = SETUP_WAKE) -> None:
        """Write the config of a node without links, which loads the default plugins, and so knows the agents."""
        (self.config / f"{self.host}.toml").write_text(wake + NO_QUOTAS)

    def trust(
        self, host: str, key: str, role: str, address: str | None = None, more: str = "", *, user: str = ""
    ) -> None:
        """Add a peer to the peers file.

        :param more: further lines of its table.
        :param user: its user, if that is not this node's.
        """
        user = user or self.user
        lines = [f'[peers."{user}.{host}"]', f'user = "{user}"', f'public_key = "{key}"', f'role = "{role}"', more]
        if address is not None:
            lines.append(f'address = "{address}"')
        path = self.config / f"{self.host}.peers.toml"
        path.touch(mode=0o600)
        with path.open("a") as file:
            file.write("\n".join(lines) + "\n")

    def client(self, name: str) -> Client:
        """A client in this process, for a session pinned to the project ``name``."""
        from sotbus.client.session.client import Client
        from sotbus.client.session.session import find_project
        from sotbus.comm import Box
        from sotbus.config.loader import find, load
        from sotbus.plugin.assembly import assemble

        project = self.base / name
        project.mkdir(exist_ok=True)
        environ = self.environ | {"SOT_COMM_SELF_FILE": str(self.comm / "self" / f"pin-{name}.txt")}
        box = Box.here(environ)
        made = assemble(box, environ, load(find(environ, box.declared_host, None)), lambda _: None, Client)
        made._project = find_project(str(project))
        return made

    @contextmanager
    def running(self, links: int = 0) -> Iterator[int]:
        """The node serves meanwhile, with ``links`` of its links up; answers its pid. SIGTERM ends it."""
        with running(self._serve, self.base / "node.log", env=self.environ) as process:
            self.until_up(process, links)
            yield process.pid

    def until_up(self, process: subprocess.Popen[bytes], links: int) -> None:
        """Wait until it answers and so many links are up. *Errors*: RuntimeError with its log where it does not."""
        deadline = time.monotonic() + START_S
        while time.monotonic() < deadline and process.poll() is None:
            try:
                if sum(link["up"] for link in self.status()["links"]) >= links:
                    return
            except OSError:
                pass  # it does not listen yet
            time.sleep(0.1)
        raise RuntimeError(f"the node {self.name} did not come up: {(self.base / 'node.log').read_text()[-2000:]}")

    def connect(self) -> socket.socket:
        """A connection that has said hello and was answered."""
        return self.connect_to(self.socket)

    def connect_to(self, path: str) -> socket.socket:
        """The same at another socket of the node."""
        sock = socket.socket(socket.AF_UNIX)
        try:
            sock.settimeout(START_S)
            sock.connect(path)
            exchange(sock, encode(HELLO_ID, "hello", {"protocol": PROTOCOLS[0], "host": self.host, "role": "cli"}))
        except BaseException:
            sock.close()
            raise
        return sock

    def connect_agent(self) -> socket.socket:
        """The same at ``agent.sock``."""
        return self.connect_to(str(Path(self.socket).with_name("agent.sock")))

    def register(self) -> str:
        """Register this process as a session, and return its address."""
        own = {"pid": os.getpid(), "start": int(start_ticks(os.getpid()) or 0)}
        with self.connect_agent() as sock:
            return str(must(sock, encode(1, "register", {"harness": "claude", **own}))["address"])

    def status(self) -> dict[str, Any]:
        """What ``sotbus node`` shows."""
        with self.connect() as sock:
            status: dict[str, Any] = ask(sock, "sotbus.status", {})["status"]
            return status

    def syncs(self) -> tuple[int, int]:
        """Lines that it wrote, and the syncs for them: of its inboxes, and one for each commit of its store."""
        status = self.status()
        return status["mailboxes"]["lines"], status["mailboxes"]["syncs"] + status["store"]["commits"]


def filing(to: str, text: str, message_id: str | None = None) -> bytes:
    """A ``comm.file`` of one message; with an ID it is filed once."""
    payload: dict[str, Any] = {"from": "bench", "to": to, "text": text, "broadcast": False}
    if message_id is not None:
        payload["sotbus"] = {"id": message_id}
    return encode(1, "comm.file", payload)


def sending(to: str, text: str, *, with_note: bool = False) -> bytes:
    """A ``send`` of one message to an address.

    :param with_note: ask for the recipient's state, as ``sotbus send`` and the MCP tool do.
    """
    return encode(1, "send", {"to": to, "text": text} | ({"describe": True} if with_note else {}))


def must(sock: socket.socket, frame: bytes) -> dict[str, Any]:
    """As :func:`exchange`. *Errors*: RuntimeError for a refusal."""
    payload = exchange(sock, frame)
    if payload.get("ok") is not True:
        raise RuntimeError(f"the node refused: {payload}")
    return payload


def ask(sock: socket.socket, op: str, payload: dict[str, Any]) -> dict[str, Any]:
    """One request and its answer's payload."""
    return exchange(sock, encode(1, op, payload))


def exchange(sock: socket.socket, frame: bytes) -> dict[str, Any]:
    """One frame and its answer's payload, on a connection where nothing else is asked. *Errors*: OSError."""
    sock.sendall(frame)
    data = b""
    while not data.endswith(b"\n"):
        more = sock.recv(1 << 16)
        if not more:
            raise ConnectionError("the node closed the connection")
        data += more
    payload: dict[str, Any] = json.loads(data)["payload"]
    return payload


def free_address() -> str:
    """A loopback address that nobody listens on at this moment."""
    return f"tcp://{LOOPBACK}:{free_port()}"
