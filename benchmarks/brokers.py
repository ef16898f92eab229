"""One load for every kind of broker: clients with one connection and one request outstanding each, in one thread.

What is measured beside the node: NATS JetStream with ``sync_interval: always``, and Redis Streams with ``appendfsync
always``. Each answers a client once the message is synced. All are asked by the same loop over plain sockets, in the
protocol's own bytes, so that no client library's cost is compared.
"""

from __future__ import annotations

import json
import re
import selectors
import shutil
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.harness import running, sized

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

START_S = 10.0
LOOPBACK = "127.0.0.1"


def load(
    sockets: Sequence[socket.socket],
    request: Callable[[int, int], bytes],
    answered: Callable[[bytes], bool],
    seconds: float,
) -> float:
    """Messages a second that were answered, over so many seconds.

    :param request: the bytes of a client's message, by the client's number and the message's.
    :param answered: whether the bytes that came are a whole answer. *Errors*: RuntimeError for one that refuses.
    """
    number = count = 0
    with selectors.DefaultSelector() as selector:
        begun = time.perf_counter()
        for client, sock in enumerate(sockets):
            selector.register(sock, selectors.EVENT_READ, (client, bytearray()))
            sock.sendall(request(client, number))
            number += 1
        waiting, end = len(sockets), begun + seconds
        while waiting:
            ready = selector.select(START_S)
            if not ready:
                raise RuntimeError(f"{waiting} clients wait for an answer in vain")
            for key, _ in ready:
                client, buffer = key.data
                sock = sockets[client]
                data = sock.recv(1 << 16)
                if not data:
                    raise RuntimeError("the server closed a connection")
                buffer += data
                if b"PING\r\n" in buffer:  # of NATS
                    buffer[:] = buffer.replace(b"PING\r\n", b"")
                    sock.sendall(b"PONG\r\n")
                if not answered(bytes(buffer)):
                    continue
                buffer.clear()
                count += 1
                if time.perf_counter() < end:
                    sock.sendall(request(client, number))
                    number += 1
                else:
                    waiting -= 1
        return count / (time.perf_counter() - begun)


def of_node(data: bytes) -> bool:
    """A node's response. Like the brokers' responses, it is not parsed."""
    if not data.endswith(b"\n"):
        return False
    if b'"payload":{"ok":true' not in data:
        raise RuntimeError(f"the node answered {data!r}")
    return True


def of_jetstream(data: bytes) -> bool:
    """``MSG inbox sid size``, and the stream's acknowledgement."""
    head, line, body = data.partition(b"\r\n")
    if not line or not body.endswith(b"\r\n"):
        return False
    if not head.startswith(b"MSG ") or b'"seq"' not in body:
        raise RuntimeError(f"NATS answered {data!r}")
    return True


def of_redis(data: bytes) -> bool:
    """A bulk string: the entry's ID."""
    if not data.startswith(b"$"):
        raise RuntimeError(f"Redis answered {data!r}")
    return data.count(b"\r\n") == 2


def nats_server() -> str | None:
    """Its program, beside this interpreter or on the path; None without one that has ``sync_interval`` (2.10).

    A tiny run takes any version, and does not set that option.
    """
    beside = Path(sys.executable).with_name("nats-server")
    program = str(beside) if beside.exists() else shutil.which("nats-server")
    version = re.search(r"v(\d+)\.(\d+)", subprocess.check_output([program, "-v"], text=True)) if program else None
    return program if version and (int(version[1]), int(version[2])) >= sized((2, 10), (2, 2)) else None


def redis_server() -> str | None:
    """Its program, None without one."""
    return shutil.which("redis-server")


@contextmanager
def jetstream(program: str, base: Path, clients: int) -> Iterator[tuple[int, list[socket.socket]]]:
    """Yield the pid of a server with one stream, and connections to it, each with the inbox of its number."""
    port = free_port()
    config = base / "nats.conf"
    store = f'jetstream {{ store_dir: "{base / "jetstream"}"{sized(", sync_interval: always", "")} }}'
    config.write_text(f'listen: "{LOOPBACK}:{port}"\n{store}\n')
    with running([program, "-c", str(config)], base / "server.log") as server, _connections(port, clients) as sockets:
        for client, sock in enumerate(sockets):
            sock.sendall(b'CONNECT {"verbose":false}\r\nSUB %s 1\r\nPING\r\n' % _inbox(client))
            _until(sock, b"PONG\r\n")
        stream = json.dumps({"name": "BENCH", "subjects": ["bench.*"], "storage": "file"}).encode()
        sockets[0].sendall(_publish(b"$JS.API.STREAM.CREATE.BENCH", 0, stream))
        made = _until(sockets[0], b"}\r\n")
        if b'"error"' in made:
            raise RuntimeError(f"NATS made no stream: {made!r}")
        yield server.pid, sockets


def jetstream_message(client: int, recipient: int, text: bytes) -> bytes:
    """One message to a recipient's subject; its acknowledgement comes to the client's inbox."""
    return _publish(b"bench.%d" % recipient, client, text)


def _inbox(client: int) -> bytes:
    return b"_INBOX.%d" % client


def _publish(subject: bytes, client: int, body: bytes) -> bytes:
    return b"PUB %s %s %d\r\n%s\r\n" % (subject, _inbox(client), len(body), body)


@contextmanager
def redis(program: str, base: Path, clients: int) -> Iterator[tuple[int, list[socket.socket]]]:
    """Yield the pid of a server that syncs its append-only file before it answers, and connections to it."""
    port = free_port()
    words = ["--port", str(port), "--bind", LOOPBACK, "--dir", str(base), "--appendonly", "yes"]
    words += ["--appendfsync", "always", "--save", ""]
    with running([program, *words], base / "server.log") as server, _connections(port, clients) as sockets:
        yield server.pid, sockets


def redis_message(recipient: int, text: bytes) -> bytes:
    """One message to a recipient's stream."""
    words = (b"XADD", b"bench.%d" % recipient, b"*", b"text", text)
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def free_port() -> int:
    """A loopback port that nobody listens on at this moment."""
    with socket.socket() as holder:
        holder.bind((LOOPBACK, 0))
        return int(holder.getsockname()[1])


@contextmanager
def _connections(port: int, count: int) -> Iterator[list[socket.socket]]:
    """So many connections, once the server listens. *Errors*: OSError where it does not within START_S."""
    deadline = time.monotonic() + START_S
    with ExitStack() as stack:
        sockets: list[socket.socket] = []
        while len(sockets) < count:
            try:
                sock = stack.enter_context(socket.create_connection((LOOPBACK, port), START_S))
            except ConnectionRefusedError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.05)
            else:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sockets.append(sock)
        yield sockets


def _until(sock: socket.socket, end: bytes) -> bytes:
    """What comes up to ``end``. *Errors*: OSError."""
    data = b""
    while not data.endswith(end):
        more = sock.recv(1 << 16)
        if not more:
            raise ConnectionError(f"the server closed the connection after {data!r}")
        data += more
    return data
