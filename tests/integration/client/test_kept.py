"""What a bus sends through its box's node: over one connection, which it keeps, and never twice."""

from __future__ import annotations

import os
import signal
import socket
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing
from support.fake_daemon import FakeDaemon, Script
from support.node_world import NodeWorld
from support.world import WAIT_S, until

from sotbus.bus.bus import Bus, open_bus_over
from sotbus.client import kept
from sotbus.client.connection import FEDERATED_WAIT_S
from sotbus.client.node import NodeClient
from sotbus.errors import NeedsNode, Refused
from sotbus.folder.settings import Settings
from sotbus.testing.forks import Fork, JsonChannel
from sotbus.wire.operations import FileRequest

SENDERS = 64

Send = Callable[[str], Awaitable[object]]

HELLO = b'{"v":1,"id":0,"kind":"res","op":"hello","payload":{"protocol":3}}\n'
FILED = b'{"v":1,"id":%d,"kind":"res","op":"comm.file","payload":{"ok":true}}\n'


@asynccontextmanager
async def bus_of(nodes: NodeWorld) -> AsyncIterator[Bus]:
    nodes.join("far")
    make = partial(nodes.client, "p", settings=Settings(node_socket=str(nodes.socket)))
    async with open_bus_over(make, join="p") as bus:
        yield bus


def texts(nodes: NodeWorld) -> list[str]:
    return [line["msg"] for line in nodes.lines("far")]


def clients(nodes: NodeWorld) -> int:
    """Connections to the node besides the one that asks."""
    count: int = nodes.state()["clients"]
    return count - 1


# ---- a real node


@pytest.mark.quick
@pytest.mark.parametrize("to", ["far", "@far"])
async def test_many_senders_share_one_connection_which_is_closed_with_the_bus(nodes: NodeWorld, to: str) -> None:
    nodes.serve()
    async with bus_of(nodes) as bus:
        async with trio.open_nursery() as nursery:
            for number in range(SENDERS):
                nursery.start_soon(bus.send, to, f"one {number}")
        for number in range(SENDERS):
            assert (await bus.send(to, f"two {number}")).id
        assert clients(nodes) == 1
    assert sorted(texts(nodes)[:SENDERS]) == sorted(f"one {number}" for number in range(SENDERS))
    assert texts(nodes)[SENDERS:] == [f"two {number}" for number in range(SENDERS)]
    until(lambda: clients(nodes) == 0)


async def test_a_node_that_is_restarted_between_two_sends_files_both(nodes: NodeWorld) -> None:
    node = nodes.serve()
    async with bus_of(nodes) as bus:
        await bus.send("far", "one")
        assert node.end() == 0
        nodes.serve()  # no task of the bus has run since
        await bus.send("far", "two")
        await bus.send("far", "three")
        assert clients(nodes) == 1
    assert texts(nodes) == ["one", "two", "three"]


@pytest.mark.never_rerun
async def test_a_node_that_is_killed_while_it_files_leaves_the_outcome_unknown(nodes: NodeWorld) -> None:
    node = nodes.serve(env={"TEST_HANGS": str(nodes.hangs)})
    async with bus_of(nodes) as bus:
        await bus.send("far", "one")
        nodes.hang(nodes.inbox("far"))

        async def kill() -> None:
            await trio.to_thread.run_sync(nodes.until_hung)
            node.end(signal.SIGKILL)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(kill)
            with pytest.raises(Refused, match="it closed the connection") as refused:
                await bus.send("far", "two")
        assert refused.value.outcome_unknown
        nodes.hangs.unlink()
        nodes.serve()
        await bus.send("far", "three")
    assert texts(nodes) == ["one", "three"]


@pytest.mark.never_rerun
async def test_a_request_unread_by_a_killed_node_is_sent_again(nodes: NodeWorld) -> None:
    node = nodes.serve()
    async with bus_of(nodes) as bus:
        await bus.send("far", "one")
        node.tell(signal.SIGSTOP)

        async def replace() -> None:
            await trio.testing.wait_all_tasks_blocked()  # it is written by now
            node.end(signal.SIGKILL)
            nodes.serve()  # before the bus sees the end, however long that takes

        async with trio.open_nursery() as nursery:
            nursery.start_soon(replace)
            await bus.send("far", "two")
    assert texts(nodes) == ["one", "two"]


async def test_a_late_response_is_not_given_to_another_request(
    nodes: NodeWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = nodes.serve()
    async with bus_of(nodes) as bus:
        await bus.send("far", "one")
        node.tell(signal.SIGSTOP)
        monkeypatch.setattr(kept, "wait_for", lambda _request: 0.2)
        with pytest.raises(Refused, match="did not answer") as refused:
            await bus.send("far", "late")
        monkeypatch.undo()
        assert refused.value.outcome_unknown
        node.tell(signal.SIGCONT)
        await bus.send("far", "two")
        assert clients(nodes) == 1
    assert [text for text in texts(nodes) if text != "late"] == ["one", "two"]


async def test_a_send_that_is_under_way_returns_its_answer_though_it_is_cancelled(nodes: NodeWorld) -> None:
    node = nodes.serve()
    async with bus_of(nodes) as bus:
        await bus.send("far", "one")
        node.tell(signal.SIGSTOP)
        filed = []

        async def send(text: str) -> None:
            await bus.send("far", text)
            filed.append(text)

        async with trio.open_nursery() as nursery:
            for number in range(SENDERS):
                nursery.start_soon(send, str(number))
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
            node.tell(signal.SIGCONT)
        assert len(filed) == kept.MAX_IN_FLIGHT
        await bus.send("far", "two")
    assert sorted(texts(nodes)) == sorted(["one", *filed, "two"])


async def test_a_send_that_is_cancelled_before_it_begins_files_nothing(nodes: NodeWorld) -> None:
    nodes.serve()
    async with bus_of(nodes) as bus:
        await bus.send("far", "one")
        with trio.CancelScope() as scope:
            scope.cancel()
            await bus.send("far", "two")
        assert scope.cancelled_caught
    assert texts(nodes) == ["one"]


async def test_a_large_message_is_sent_whole_while_others_wait(nodes: NodeWorld) -> None:
    node = nodes.serve()
    large = [str(number) * 60_000 for number in range(10)]  # more than a socket's buffer takes
    async with bus_of(nodes) as bus:
        await bus.send("far", "one")
        node.tell(signal.SIGSTOP)
        async with trio.open_nursery() as nursery:
            for text in large:
                nursery.start_soon(bus.send, "far", text)
            await trio.testing.wait_all_tasks_blocked()
            node.tell(signal.SIGCONT)
        assert clients(nodes) == 1
    assert sorted(texts(nodes)) == sorted(["one", *large])


async def test_without_a_node_nothing_is_sent_and_the_next_send_finds_one(nodes: NodeWorld) -> None:
    async with bus_of(nodes) as bus:
        for _ in range(2):
            with pytest.raises(NeedsNode):
                await bus.send("far", "zero")
        nodes.serve()
        await bus.send("far", "one")
    assert texts(nodes) == ["one"]


async def test_a_forked_child_does_not_have_the_connection(nodes: NodeWorld) -> None:
    nodes.serve()

    def work(line: JsonChannel) -> None:
        usable = [one for one in kept._multiplexers if one.usable]
        links = [os.readlink(f"/proc/self/fd/{fd}") for fd in descriptors()]
        line.send([len(usable), [link for link in links if link == ours]])
        line.receive()

    def descriptors() -> list[int]:
        return [fd for fd in map(int, os.listdir("/proc/self/fd")) if os.path.lexists(f"/proc/self/fd/{fd}")]

    async with bus_of(nodes) as bus:
        await bus.send("far", "one")
        [connection] = [one for one in kept._multiplexers if one.usable]
        ours = os.readlink(f"/proc/self/fd/{connection.connection.sock.fileno()}")
        with Fork(work) as child:
            assert child.receive() == [0, []]
            await bus.send("far", "two")
            assert clients(nodes) == 1
            connection.retire()
            until(lambda: clients(nodes) == 0)
    assert texts(nodes) == ["one", "two"]


# ---- a daemon that ends connections


@asynccontextmanager
async def daemon_and_sender(tmp_path: Path, script: Script) -> AsyncIterator[tuple[FakeDaemon, Send]]:
    folder = tmp_path / "run"
    folder.mkdir(mode=0o700)
    fake = FakeDaemon(folder / "s", script)
    connections = kept.KeptConnections(NodeClient({}, "vm", socket=str(fake.path)), trio.to_thread.run_sync)
    try:
        yield fake, lambda text: connections.call(FileRequest("p", "far", text))
    finally:
        connections.close()
        fake.close()


def asked(fake: FakeDaemon) -> list[int]:
    """Filings on each connection."""
    return [got.count(b'"op":"comm.file"') for got in fake.got]


async def test_an_idle_connection_that_the_daemon_closes_is_made_again(tmp_path: Path) -> None:
    def script(fake: FakeDaemon, conn: socket.socket) -> None:
        fake.read(conn)
        conn.sendall(HELLO + FILED % 1)

    async with daemon_and_sender(tmp_path, script) as (fake, send):
        for _ in range(3):
            fake.closed.clear()
            await send("x")
            assert fake.closed.wait(WAIT_S)
    assert asked(fake) == [1, 1, 1]


async def test_a_message_is_sent_again_only_where_the_daemon_has_not_read_it(tmp_path: Path) -> None:
    reads = threading.Event()

    def script(fake: FakeDaemon, conn: socket.socket) -> None:
        fake.read(conn)
        conn.sendall(HELLO + FILED % 1)
        if len(fake.got) == 1:
            conn.recv(1, socket.MSG_PEEK)  # the next request is there, and is not read
        elif reads.is_set():
            fake.read(conn, 3)

    async with daemon_and_sender(tmp_path, script) as (fake, send):
        await send("one")
        await send("two")
        assert asked(fake) == [1, 1]
        reads.set()
        await send("three")
        with pytest.raises(Refused, match="it closed the connection") as refused:
            await send("four")
    assert refused.value.outcome_unknown
    assert asked(fake) == [1, 1, 2]


async def test_a_refused_hello_is_the_answer_to_every_message(tmp_path: Path) -> None:
    refusal = b'{"v":1,"id":0,"kind":"res","op":"hello","payload":{"error":"not you","code":"nope"}}\n'

    def script(fake: FakeDaemon, conn: socket.socket) -> None:
        fake.read(conn)
        conn.sendall(refusal)
        conn.recv(1)

    async with daemon_and_sender(tmp_path, script) as (fake, send):
        for _ in range(2):
            with pytest.raises(Refused, match="hello refused: not you") as refused:
                await send("x")
            assert (refused.value.code, refused.value.outcome_unknown) == ("nope", False)
    assert asked(fake) == [1, 1]


async def test_a_program_with_default_sigpipe_survives_its_nodes_exit(nodes: NodeWorld) -> None:
    node = nodes.serve()
    async with bus_of(nodes) as bus:
        await bus.send("far", "one")
        before = signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        try:
            node.end()
            with pytest.raises(NeedsNode):
                await bus.send("far", "two")
        finally:
            signal.signal(signal.SIGPIPE, before)
    assert texts(nodes) == ["one"]


@pytest.mark.real_timeouts
async def test_an_answer_that_came_while_the_program_was_busy_counts(tmp_path, mock_clock) -> None:
    may_answer, answered = threading.Event(), threading.Event()

    def script(fake: FakeDaemon, conn: socket.socket) -> None:
        fake.read(conn)
        conn.sendall(HELLO + FILED % 1)
        if b"comm.file" in fake.got[-1] and may_answer.wait(WAIT_S):
            fake.read(conn, 3)
            conn.sendall(FILED % 2)
            answered.set()

    async with daemon_and_sender(tmp_path, script) as (fake, send), trio.open_nursery() as nursery:
        await send("one")
        nursery.start_soon(send, "two")
        await trio.testing.wait_all_tasks_blocked()
        mock_clock.jump(FEDERATED_WAIT_S + 1)
        may_answer.set()
        assert answered.wait(WAIT_S)
    assert asked(fake) == [2]
