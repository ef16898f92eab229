"""What one connection of the socket may hold, and for how long: torn frames, slow frames, and too many connections."""

from __future__ import annotations

import json
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest
import trio
import trio.testing
from support.node_world import HELLO
from support.told_view import fake_pipeline, service_of

from sotbus.client.connection import RESPONSE_WAIT_S
from sotbus.machine.runtime_folder import peer_credentials
from sotbus.node.sockets.connection import (
    FRAME_S,
    LOOK_S,
    MAX_IN_FLIGHT,
    SILENCE_S,
    WRITE_WAIT_S,
    Connection,
    Connections,
    SocketServer,
)
from sotbus.node.sockets.listener import UnixStream
from sotbus.protocols import NotSentError, OutcomeUnknownError
from sotbus.wire.frame_lines import MAX_FRAME_BYTES
from sotbus.wire.frames import encode

LINK = HELLO.replace(b'"cli"', b'"link"')
LARGE = {"text": "x" * (1 << 19)}
"""More than a socket's buffer takes."""


class Client:
    """The far end of a connection that a node serves, byte for byte."""

    def __init__(self, wire: SocketServer) -> None:
        near, far = socket.socketpair()
        self.stream = UnixStream(far, peer_credentials(far))
        self.served = UnixStream(near, peer_credentials(near))
        self.connection = Connection(self.served, wire)
        self.over = trio.Event()

    async def serve(self) -> None:
        async with self.served:
            await self.connection.run()
        self.over.set()

    async def rest(self) -> bytes:
        """Everything that comes until the end."""
        data = b""
        while piece := await self.stream.receive_some():
            data += piece
        return data


def node_wire(answer_s: float = 0.0) -> SocketServer:
    async def file(*_: object, **__: object) -> None:
        await trio.sleep(answer_s)

    return SocketServer(service_of(fake_pipeline(file)), "vm")


@asynccontextmanager
async def client_of(wire: SocketServer, hello: bytes = LINK) -> AsyncIterator[Client]:
    client = Client(wire)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(client.serve)
        if hello:
            await client.stream.send_all(hello)
            await client.stream.receive_some()
        yield client
        nursery.cancel_scope.cancel()
    await client.stream.aclose()


async def test_a_write_that_is_abandoned_ends_the_connection_and_no_frame_follows_it(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with client_of(node_wire()) as client:
        with pytest.raises(OutcomeUnknownError):
            await client.connection.ask("comm.file", LARGE, 0.2)
        with pytest.raises(NotSentError):
            await client.connection.ask("comm.file", {}, 0.2)
        await client.over.wait()
        data = await client.rest()
    assert data.count(b"{") == 2, "the one frame, its payload, and not all of that"
    assert b"\n" not in data


async def test_waiting_to_write_does_not_count_against_a_requests_timeout(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with client_of(node_wire()) as client, trio.open_nursery() as nursery:

        async def first() -> None:
            with pytest.raises(OutcomeUnknownError):
                await client.connection.ask("comm.file", LARGE, 60)

        nursery.start_soon(first)
        await trio.testing.wait_all_tasks_blocked()
        began = trio.current_time()
        with pytest.raises(NotSentError, match="is not reading from its connection"):
            await client.connection.ask("comm.file", {"text": "second"}, 0.2)
        assert trio.current_time() - began == pytest.approx(WRITE_WAIT_S)
        waiting: list[dict[str, Any]] = []

        async def third() -> None:
            waiting.append(await client.connection.ask("comm.file", {"text": "third"}, 0.2))

        nursery.start_soon(third)
        await trio.sleep(WRITE_WAIT_S / 2)  # more than its own bound
        data = b""
        while b"third" not in data:
            data += await client.stream.receive_some()
        number = json.loads(data.splitlines()[-1])["id"]
        answer = {"v": 1, "id": number, "kind": "res", "op": "comm.file", "payload": {"ok": True}}
        await client.stream.send_all(json.dumps(answer).encode() + b"\n")
        await trio.testing.wait_all_tasks_blocked()
        assert waiting == [{"ok": True}]
        assert b"second" not in data
        await client.stream.aclose()


@pytest.mark.parametrize("first", [HELLO, b""], ids=["after the hello", "instead of it"])
async def test_an_op_too_long_for_its_answer_is_refused_and_the_connection_goes_on(first: bytes) -> None:
    async with client_of(node_wire(), first) as client:
        whole = encode(1, "req", "", {})
        await client.stream.send_all(encode(1, "req", "x" * (MAX_FRAME_BYTES - len(whole)), {}))
        answers = [json.loads(await line_of(client.stream))]
        if first:
            await client.stream.send_all(encode(2, "req", "comm.file", {"from": "a", "to": "b", "text": "t"}))
            answers.append(json.loads(await line_of(client.stream)))
    codes = [(answer["id"], answer["payload"].get("code")) for answer in answers]
    assert codes == ([(1, "too_large"), (2, None)] if first else [(1, "hello_required")])


async def line_of(stream: UnixStream) -> bytes:
    data = b""
    while not data.endswith(b"\n"):
        piece = await stream.receive_some()
        assert piece, "the connection has ended"
        data += piece
    return data


@pytest.mark.parametrize("hello", [HELLO, LINK], ids=["a session", "another box's daemon"])
async def test_a_filing_is_answered_before_the_sender_times_out(hello: bytes, mock_clock) -> None:
    bounds: list[float] = []
    wire = node_wire()

    async def send(new):
        bounds.append(new.deadline - trio.current_time())

    wire.service.pipeline.send = send
    async with client_of(wire, hello) as client:
        payload = {"from": "a", "to": "b", "text": "t", "forwarded": hello == LINK}
        await client.stream.send_all(encode(1, "req", "comm.file", payload))
        assert b'"ok":true' in await client.stream.receive_some()
    (bound_s,) = bounds
    assert 3.0 < bound_s < RESPONSE_WAIT_S - (0.9 if hello == LINK else 0.4), (
        "and its own daemon has time to pass it on"
    )


async def test_a_client_answers_a_request_by_its_id_and_op() -> None:
    async with client_of(node_wire()) as client, trio.open_nursery() as nursery:

        async def ask() -> None:
            assert await client.connection.ask("comm.file", {}, 60) == {"ok": True}

        nursery.start_soon(ask)
        asked = json.loads(await client.stream.receive_some())
        for op, payload in (("hello", {"error": "not about the message"}), ("comm.file", {"ok": True})):
            answer = {"v": 1, "id": asked["id"], "kind": "res", "op": op, "payload": payload}
            await client.stream.send_all(json.dumps(answer).encode() + b"\n")


async def ended_after(client: Client, table: Connections, piece: bytes, every_s: float) -> float:
    """Send a piece again and again, until the node ends the connection; how long it took."""
    table.add(client.connection)
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(table.run)
        while not client.over.is_set():
            try:
                await client.stream.send_all(piece)
            except trio.BrokenResourceError:
                break
            with trio.move_on_after(every_s):
                await client.over.wait()
        await client.over.wait()
        nursery.cancel_scope.cancel()
    return trio.current_time() - began


async def test_a_frame_that_comes_a_byte_at_a_time_ends_its_connection(autojump_clock: trio.testing.MockClock) -> None:
    ended: list[str] = []
    table = Connections(lambda _connection, why: ended.append(why))
    async with client_of(node_wire()) as client:
        assert FRAME_S <= await ended_after(client, table, b"{", 1.0) <= FRAME_S + 2 * LOOK_S
    assert ended == [f"the client left a frame incomplete for {FRAME_S:g}s"]
    assert len(table) == 0


async def test_a_client_that_never_reads_is_disconnected_but_an_idle_one_is_not(
    autojump_clock: trio.testing.MockClock,
) -> None:
    ended: list[Connection] = []
    table = Connections(lambda connection, _why: ended.append(connection))
    wire = node_wire()
    async with client_of(wire) as deaf, client_of(wire) as quiet, client_of(wire) as busy:
        table.add(quiet.connection)
        table.add(busy.connection)
        await busy.stream.send_all(b'{"v":1,"id":1,"kind":"req","op":"comm.file",')  # in time, in two pieces
        with trio.move_on_after(FRAME_S - 1):
            await table.run()
        await busy.stream.send_all(b'"payload":{"from":"a","to":"b","text":"t"}}\n')
        assert json.loads(await busy.stream.receive_some())["payload"] == {"ok": True}
        flood = b'{"v":1,"id":1,"kind":"req","op":"%s","payload":{}}\n' % (b"y" * 60) * 100
        assert FRAME_S <= await ended_after(deaf, table, flood, 0.0) <= FRAME_S + 2 * LOOK_S
        assert ended == [deaf.connection]


async def test_the_longest_idle_connection_is_evicted_and_a_busy_one_is_not(
    autojump_clock: trio.testing.MockClock,
) -> None:
    ended: list[tuple[Connection, str]] = []
    table = Connections(lambda connection, why: ended.append((connection, why)), most=4)
    wire = node_wire(answer_s=1000)
    async with AsyncExitStack() as stack:
        kinds = (LINK, HELLO, b"", HELLO, HELLO, HELLO)
        clients = []
        for hello in kinds:
            clients.append(await stack.enter_async_context(client_of(wire, hello)))
            await trio.sleep(0.1)
        link, works, silent, idle, newer, last = clients
        await works.stream.send_all(b'{"v":1,"id":1,"kind":"req","op":"comm.file","payload":{"from":"a","to":"b",')
        await works.stream.send_all(b'"text":"t"}}\n')
        await trio.sleep(1)
        for client in (link, works, silent, idle):
            assert table.add(client.connection)
        assert table.add(newer.connection)
        await silent.over.wait()
        assert table.add(last.connection)
        await idle.over.wait()
        assert [one for one, _ in ended] == [silent.connection, idle.connection]
        assert "idle longest" in ended[0][1]
        full = Connections(lambda connection, why: ended.append((connection, why)), most=1)
        assert full.add(works.connection)
        assert not full.add(idle.connection)
        assert "none is idle" in ended[-1][1]


async def test_a_request_does_not_wait_for_a_slow_one_before_it(autojump_clock):
    wire = node_wire(answer_s=1000)
    async with client_of(wire, HELLO) as client:
        for number in (1, 3):
            await client.stream.send_all(encode(number, "req", "comm.file", {"from": "a", "to": "b", "text": "t"}))
            await trio.testing.wait_all_tasks_blocked()
            await client.stream.send_all(encode(number + 1, "req", "unknown", {}))
            assert json.loads(await line_of(client.stream))["id"] == number + 1


async def test_a_connection_has_a_bounded_number_of_requests_under_way(autojump_clock):
    begun, filed = [], trio.Semaphore(0)

    async def send(new):
        begun.append(new)
        await filed.acquire()

    async with client_of(SocketServer(service_of(fake_pipeline(send)), "vm"), HELLO) as client:
        payload = {"from": "a", "to": "b", "text": "t"}
        await client.stream.send_all(b"".join(encode(n, "req", "comm.file", payload) for n in range(MAX_IN_FLIGHT + 2)))
        await trio.testing.wait_all_tasks_blocked()
        assert len(begun) == MAX_IN_FLIGHT
        assert not client.connection.is_idle
        filed.release()
        assert json.loads(await line_of(client.stream))["payload"] == {"ok": True}
        await trio.testing.wait_all_tasks_blocked()
        assert len(begun) == MAX_IN_FLIGHT + 1


async def test_responses_that_do_not_fit_into_the_socket_are_not_interleaved(monkeypatch):
    async def respond(*_):
        await trio.lowlevel.checkpoint()
        return LARGE

    wire = node_wire()
    monkeypatch.setattr(wire.service, "respond", respond)
    async with client_of(wire, HELLO) as client:
        await client.stream.send_all(b"".join(encode(number, "req", "node", {}) for number in (1, 2, 3)))
        await trio.testing.wait_all_tasks_blocked()
        data = b""
        while data.count(b"\n") < 3:
            data += await client.stream.receive_some()
    responses = {frame["id"]: frame["payload"] for frame in map(json.loads, data.splitlines())}
    assert responses == dict.fromkeys((1, 2, 3), LARGE)


async def test_a_link_that_has_pinged_is_dropped_after_a_silence_and_one_that_never_did_is_kept(autojump_clock):
    wire, connections = node_wire(), Connections(lambda *_: None)
    known = wire.service.links.daemons.known
    async with client_of(wire) as pinging, client_of(wire, LINK.replace(b"projA-vm", b"mute")) as mute:
        connections.add(pinging.connection)
        connections.add(mute.connection)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(connections.run)
            for number in range(2, 8):
                await pinging.stream.send_all(encode(number, "req", "ping", {}, 4))
                assert json.loads(await line_of(pinging.stream))["payload"] == {"ok": True}
                await trio.sleep(SILENCE_S / 3)
            await trio.sleep(SILENCE_S / 2)
            with pytest.raises(OutcomeUnknownError, match="disconnected"):  # the node's own frames do not count
                await pinging.connection.ask("comm.file", {}, SILENCE_S / 2)
            await pinging.over.wait()
            assert (known["projA-vm"].link, known["mute"].link) == (None, mute.connection)
            assert "sent nothing" in known["projA-vm"].why
            nursery.cancel_scope.cancel()
