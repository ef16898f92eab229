"""A node that did not run for a while: what its senders have given up on is refused, and what is fresh is not."""

from __future__ import annotations

import json
import os
import signal
import socket
from typing import Any

import pytest
import trio
import trio.testing
from support.node_world import HELLO, NodeWorld, request
from support.told_view import fake_pipeline, service_of
from support.world import Clock

from sotbus.client.connection import RESPONSE_WAIT_S
from sotbus.machine.runtime_folder import peer_credentials
from sotbus.node.sockets.connection import Connection, SocketServer
from sotbus.node.sockets.listener import UnixStream
from sotbus.state.standstill import DRAIN_S, TICK_S, Standstill


def test_a_request_read_just_after_a_standstill_gets_its_age() -> None:
    clock, noticed = Clock(), list[float]()
    standstill = Standstill(clock, noticed.append)
    for _ in range(8):  # a busy machine
        clock.now += TICK_S + 0.5
        assert standstill.age_s() == 0.0
    clock.now += 40.0
    assert standstill.age_s() == 40.0
    clock.now += DRAIN_S / 2
    assert standstill.age_s() == 40.0 + DRAIN_S / 2
    clock.now += DRAIN_S
    assert standstill.age_s() == 0.0
    assert noticed == [40.0]


class Asked:
    """A connection of a client that stays, to a node that files whatever it is asked to."""

    def __init__(self, clock: Clock) -> None:
        self.bounds: list[float] = []
        self.wire = SocketServer(service_of(fake_pipeline(self._file)), "vm", Standstill(clock))
        near, far = socket.socketpair()
        self.near, self.far = UnixStream(near, peer_credentials(near)), UnixStream(far, peer_credentials(far))
        self.connection = Connection(self.far, self.wire)
        self._buffer = b""

    async def _file(self, new) -> None:
        await trio.lowlevel.checkpoint()
        self.bounds.append(new.deadline - trio.current_time())

    async def ask(self, data: bytes) -> dict[str, Any]:
        await self.near.send_all(data)
        while b"\n" not in self._buffer:
            self._buffer += await self.near.receive_some()
        line, _, self._buffer = self._buffer.partition(b"\n")
        payload: dict[str, Any] = json.loads(line)["payload"]
        return payload


@pytest.mark.real_timeouts
async def test_a_client_that_stays_is_told_that_its_request_came_too_late() -> None:
    clock = Clock()
    asked = Asked(clock)
    mail = request(1, "comm.file", {"from": "a", "to": "b", "text": "t"})
    async with asked.near, asked.far, trio.open_nursery() as nursery:
        nursery.start_soon(asked.connection.run)
        await asked.ask(HELLO)
        assert await asked.ask(mail) == {"ok": True}
        clock.now += 40.0
        refused = await asked.ask(mail)
        assert (refused["code"], "request expired" in refused["error"]) == ("file_failed", True)
        assert len(asked.bounds) == 1
        query = await asked.ask(request(2, "sotbus.peers", {}))
        assert (query["code"], "nothing was filed" in query["error"]) == ("busy", False)
        clock.now += DRAIN_S + 0.1
        assert await asked.ask(mail) == {"ok": True}
        nursery.cancel_scope.cancel()
    assert all(bound_s < RESPONSE_WAIT_S for bound_s in asked.bounds)


def test_nothing_is_filed_for_a_client_that_left_before_its_request_started(nodes: NodeWorld) -> None:
    nodes.join("a", "far")
    node = nodes.serve()
    with nodes.wire() as stays:
        stays.greet()
        os.kill(node.pid, signal.SIGSTOP)
        with nodes.wire() as gone:
            gone.say(HELLO + request(1, "comm.file", {"from": "a", "to": "far", "text": "gone"}))
        stays.ask_later("comm.file", {"from": "a", "to": "far", "text": "stays"})
        os.kill(node.pid, signal.SIGCONT)
        heard = stays.hear()
        assert heard is not None
        assert heard["payload"] == {"ok": True}
        assert stays.ask("sotbus.status", {})["status"]["clients"] == 1
    assert [line["msg"] for line in nodes.lines("far")] == ["stays"]


async def test_the_status_is_answered_just_after_a_standstill():
    clock = Clock()
    asked = Asked(clock)
    async with asked.near, asked.far, trio.open_nursery() as nursery:
        nursery.start_soon(asked.connection.run)
        await asked.ask(HELLO)
        clock.now += 40.0
        assert (await asked.ask(request(1, "sotbus.status", {}))).get("ok")
        nursery.cancel_scope.cancel()
