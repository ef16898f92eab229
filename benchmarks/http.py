"""HTTP: a message by a script beside a synchronous send, and what event streams without news cost."""

from __future__ import annotations

import http.client
import json
import os
import socket
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks.harness import at_most, memory_mib, ms, ratio, timed
from benchmarks.node_place import START_S, NodePlace, exchange, filing
from sotbus.comm.sending import Outbox
from sotbus.comm.session import membership

SENDS = 500
POST_TARGET = 5.0
TEXT = "x" * 200

STREAMS = 500
STREAMS_MIB = 100.0
STREAMS_CORE = 0.02
IDLE_S = 30.0


def posts(base: Path) -> bool:
    """``POST /v1/messages`` on a connection that is kept, alternately with a send from this process; both durable."""
    place = _place(base)
    sender = place.client("sender")
    membership.join(sender)
    outbox, to = Outbox(sender), membership.join(place.client("reader")).handle
    body = json.dumps({"to": "guard", "text": TEXT})
    with place.running():
        place.sotbus("service", "register", "guard", "--token")
        connection = http.client.HTTPConnection("localhost")
        connection.sock = _connected(place)

        def post() -> None:
            connection.request("POST", "/v1/messages", body, {"Content-Type": "application/json"})
            response = connection.getresponse()
            assert response.status == 202, response.read()
            response.read()

        post()
        times = [(timed(post), timed(lambda: outbox.send(to, TEXT))) for _ in range(SENDS)]
        connection.close()
    posted, sent = [one[0] for one in times], [one[1] for one in times]
    print(f"POST: {ms(posted)}; Outbox.send: {ms(sent)}")
    return at_most("POST /v1/messages / Outbox.send", ratio(posted, sent), POST_TARGET)


def streams(base: Path) -> bool:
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
        time.sleep(1)  # the last ones settle
        memory, begun = memory_mib(pid) - before, _cpu_s(pid)
        time.sleep(IDLE_S)
        core = (_cpu_s(pid) - begun) / IDLE_S
    met = memory <= STREAMS_MIB and core <= STREAMS_CORE
    print(
        f"{STREAMS} event streams: {memory:.0f} MiB and {core:.2%} of a core "
        f"(target: at most {STREAMS_MIB:g} MiB, {STREAMS_CORE:.0%}) {'met' if met else 'MISSED'}"
    )
    return met


def _place(base: Path) -> NodePlace:
    place = NodePlace(base, "vm")
    limits = "anonymous_per_min = 1000000\nsender_per_min = 1000000\n"
    (place.config / "vm.toml").write_text(f"[http]\nsocket = true\n[limits]\n{limits}")
    return place


def _connected(place: NodePlace) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(START_S)
    sock.connect(str(Path(place.socket).with_name("http.sock")))
    return sock


def _cpu_s(pid: int) -> float:
    """Seconds that a process has used (proc_pid_stat(5))."""
    words = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(words[11]) + int(words[12])) / os.sysconf("SC_CLK_TCK")


HOSTILE = {
    "half a header": b"GET /healthz HTTP/1.1\r\nHost: local",
    "half a body": b"POST /v1/messages HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    b"Content-Length: 1000000\r\n\r\n" + b" " * 100_000,
    "a gigabyte": b"POST /v1/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1073741824\r\n\r\n{",
    "nothing": b"",
    "responses that nobody reads": b"GET /v1/openapi.json HTTP/1.1\r\nHost: localhost\r\n\r\n" * 100,
}
EACH = 100
FILINGS = 500
BESIDE_TARGET = 1.5
HOSTILE_MIB = 100.0


def hostile(base: Path) -> bool:
    """What 500 clients that keep the node waiting cost others: ``comm.file`` before they come, and beside them."""
    place = _place(base)
    to = membership.join(place.client("reader")).handle
    with place.running() as pid, place.connect() as sock, ExitStack() as opened:

        def file() -> list[float]:
            return [timed(lambda: exchange(sock, filing(to, TEXT))) for _ in range(FILINGS)]

        file()
        alone, before = file(), memory_mib(pid)
        for data in HOSTILE.values():
            for _ in range(EACH):
                client = opened.enter_context(_connected(place))
                client.setblocking(False)
                if data:
                    client.send(data)
        beside, memory = file(), memory_mib(pid) - before
    clients = EACH * len(HOSTILE)
    print(f"comm.file alone: {ms(alone)}; beside {clients} hostile clients: {ms(beside)}, {memory:.0f} MiB more")
    return at_most("beside / alone", ratio(beside, alone), BESIDE_TARGET) and memory <= HOSTILE_MIB


BENCHMARKS = (posts, streams, hostile)
