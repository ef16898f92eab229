"""HTTP: a message by a script beside a synchronous send, and what event streams without news cost."""

from __future__ import annotations

import http.client
import json
import socket
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from benchmarks.harness import (
    RegressionLimit,
    at_most,
    cpu_s,
    in_blocks,
    memory_mib,
    ms,
    ratio,
    sized,
    timed,
    until_idle,
)
from benchmarks.node_place import NO_QUOTAS, START_S, NodePlace, filing, must
from benchmarks.recipient import recipient
from sotbus.client.session import join
from sotbus.client.session.outbox import Outbox

SENDS = sized(1000, 3)
POST_LIMIT = RegressionLimit(10.0)
TEXT = "x" * 200

STREAMS = sized(500, 5)
STREAMS_MIB = 100.0
STREAMS_PERCENT = 2.0
IDLE_S = sized(30.0, 0.1)


class UnixConnection(http.client.HTTPConnection):
    """Connects to the node's socket, also after the server has ended a connection at its limit of requests."""

    def __init__(self, place: NodePlace) -> None:
        super().__init__("localhost")
        self._place = place

    def connect(self) -> None:
        self.sock = _connected(self._place)


def posts(base: Path) -> None:
    """``POST /v1/messages`` on a connection that is kept, beside a send from this process; both durable."""
    place = _place(base)
    sender = place.client("sender")
    join.join(sender)
    to = join.join(place.client("reader")).handle
    outbox = Outbox(sender)  # after the join: it reads the registry once, and hands other mail to the node
    body = json.dumps({"to": "guard", "text": TEXT})
    with place.running() as pid:
        place.sotbus("service", "register", "guard", "--token")
        connection = UnixConnection(place)

        def post() -> None:
            connection.request("POST", "/v1/messages", body, {"Content-Type": "application/json"})
            response = connection.getresponse()
            assert response.status == 202, response.read()
            response.read()

        assert outbox.send(to, TEXT), "the baseline went through the node"
        wall = in_blocks({"post": post, "send": partial(outbox.send, to, TEXT)}, SENDS, [pid])
        connection.close()
    posted, sent = wall["post"], wall["send"]
    print(f"POST: {ms(posted)}; Outbox.send: {ms(sent)}")
    at_most("POST /v1/messages / Outbox.send", ratio(posted, sent), POST_LIMIT)


def streams(base: Path) -> None:
    """The node's memory and time while so many clients follow a service that gets no mail."""
    place = _place(base)
    with place.running() as pid, ExitStack() as opened:
        token = place.sotbus("service", "register", "guard", "--token").split()[1]
        before = memory_mib(pid)
        request = f"GET /v1/events HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n".encode()
        for _ in range(STREAMS):
            sock = opened.enter_context(_connected(place))
            sock.sendall(request)
            assert b" 200 " in sock.recv(1 << 12)
        until_idle(pid)
        memory, begun = memory_mib(pid) - before, cpu_s(pid)
        time.sleep(IDLE_S)
        percent = 100 * (cpu_s(pid) - begun) / IDLE_S
    at_most(f"{STREAMS} event streams, memory", memory, STREAMS_MIB, "MiB")
    at_most(f"{STREAMS} event streams, time", percent, STREAMS_PERCENT, "% of a core")


def _place(base: Path) -> NodePlace:
    place = NodePlace(base, "vm")
    (place.config / "vm.toml").write_text(f"[http]\nsocket = true\n{NO_QUOTAS}")
    return place


def _connected(place: NodePlace) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(START_S)
    sock.connect(str(Path(place.socket).with_name("http.sock")))
    return sock


HOSTILE = {
    "half a header": b"GET /healthz HTTP/1.1\r\nHost: local",
    "half a body": b"POST /v1/messages HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    b"Content-Length: 1000000\r\n\r\n" + b" " * 100_000,
    "a gigabyte": b"POST /v1/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1073741824\r\n\r\n{",
    "nothing": b"",
    "responses that nobody reads": b"GET /v1/openapi.json HTTP/1.1\r\nHost: localhost\r\n\r\n" * 100,
}
EACH = sized(100, 1)
FILINGS = sized(500, 3)
ROUNDS = sized(3, 1)
BESIDE_TARGET = 1.5
HOSTILE_MIB = 100.0


def hostile(base: Path) -> None:
    """What 500 clients that keep the node waiting cost others: ``comm.file`` before they come, and from then on."""
    place = _place(base)
    alone: list[float] = []
    beside: list[float] = []
    with place.running() as pid, recipient(place) as to, place.connect() as sock:
        frame = filing(to.handle, TEXT)

        def file() -> list[float]:
            return [timed(partial(must, sock, frame)) for _ in range(FILINGS)]

        file()
        before, most = memory_mib(pid), 0.0
        for _ in range(ROUNDS):
            until_idle(pid)
            alone += file()
            with ExitStack() as opened:
                for data in [*HOSTILE.values()] * EACH:
                    client = opened.enter_context(_connected(place))
                    client.setblocking(False)
                    if data:
                        client.send(data)
                beside += file()
                most = max(most, memory_mib(pid))
    print(f"comm.file alone: {ms(alone)}; beside {EACH * len(HOSTILE)} hostile clients: {ms(beside)}")
    at_most("more memory", most - before, HOSTILE_MIB, "MiB")
    at_most("beside / alone", ratio(beside, alone), BESIDE_TARGET)


BENCHMARKS = (posts, streams, hostile)
