"""Frames of one connection from tasks and from other threads: each whole, none within another, no response twice."""

from __future__ import annotations

import json
import socket
from collections.abc import AsyncIterator

import pytest
import trio
import trio.testing

from sotbus.client.kept import enter
from sotbus.machine.runtime_folder import peer_of
from sotbus.node.sockets.frame_writer import FrameWriter, Response
from sotbus.node.sockets.unix_stream import UnixStream
from sotbus.wire.frames import Frame, encode

LARGE = "x" * (1 << 19)
"""More than a socket's buffer takes."""

FILED = {"ok": True}


class Ends:
    """A writer, and the client that reads what it writes."""

    def __init__(self) -> None:
        near, far = socket.socketpair()
        self.near, self.client = UnixStream(near, peer_of(near)), UnixStream(far, peer_of(far))
        self.writer = FrameWriter(self.near)

    async def write(self, data: bytes) -> None:
        await enter(self.writer.room)
        await self.writer.write(data)

    async def frames(self, count: int) -> list[tuple[int, int]]:
        """ID and length of the text of so many frames, all of them valid, and nothing after them."""
        data = b""
        while data.count(b"\n") < count:
            data += await self.client.receive_some()
        assert data.endswith(b"\n")
        assert data.count(b"\n") == count
        found = [json.loads(line) for line in data.splitlines()]
        return [(one["id"], len(one["payload"].get("text", ""))) for one in found]


@pytest.fixture
async def ends() -> AsyncIterator[Ends]:
    made = Ends()
    async with made.near, made.client:
        yield made


def response(number: int) -> Response:
    return Response(Frame(number, "req", "comm.file", {}))


async def test_another_thread_responds_while_no_task_runs(ends: Ends) -> None:
    one = response(1)
    ends.writer.respond_now(one, FILED)
    assert ends.writer.close(one)
    await ends.write(b"")
    assert await ends.frames(1) == [(1, 0)]


async def test_what_the_socket_does_not_take_at_once_is_written_before_any_other_frame(ends: Ends) -> None:
    first, second = response(1), response(2)
    ends.writer.respond_now(first, {"text": LARGE})
    ends.writer.respond_now(second, FILED)
    assert ends.writer.close(first)
    assert not ends.writer.close(second), "it would be in the middle of the first one"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ends.write, encode(2, "res", "comm.file", FILED))
        assert await ends.frames(2) == [(1, len(LARGE)), (2, 0)]


async def test_no_other_thread_writes_into_the_frame_of_a_task(ends: Ends) -> None:
    one = response(2)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ends.write, encode(1, "res", "comm.file", {"text": LARGE}))
        await trio.testing.wait_all_tasks_blocked()
        ends.writer.respond_now(one, FILED)
        assert not ends.writer.close(one)
        assert await ends.frames(1) == [(1, len(LARGE))]


async def test_nothing_follows_a_frame_that_was_cut_off(ends: Ends) -> None:
    with trio.CancelScope() as scope:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ends.write, encode(1, "res", "comm.file", {"text": LARGE}))
            await trio.testing.wait_all_tasks_blocked()
            scope.cancel()
    assert ends.writer.torn
    while data := await read_now(ends.client):
        assert b"\n" not in data
    ends.writer.respond_now(response(2), FILED)
    await ends.write(encode(3, "res", "comm.file", FILED))
    assert await read_now(ends.client) == b""


async def read_now(stream: UnixStream) -> bytes:
    """What has come already."""
    with trio.move_on_after(0):
        return await stream.receive_some()
    try:
        return stream._sock.recv(1 << 16)
    except BlockingIOError:
        return b""


async def test_a_response_that_is_left_to_its_task_is_written_by_no_other_thread(ends: Ends) -> None:
    one = response(1)
    assert not ends.writer.close(one)
    ends.writer.respond_now(one, FILED)
    await ends.write(encode(2, "res", "comm.file", FILED))
    assert await ends.frames(1) == [(2, 0)]
