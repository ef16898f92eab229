"""Links under load and against hostile peers: no wake-up lost, nothing answered twice, nothing left over."""

from __future__ import annotations

import os
import random
import sys
import threading
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest
import trio
import zmq
from sotbus_zmq import frames
from sotbus_zmq.frames import FrameKind
from sotbus_zmq.transport import ZmqTransport
from support.hostile import dealer, random_message
from support.zmq_ends import (
    PATIENT,
    PATIENT_S,
    Node,
    Proxy,
    eventually,
    proxied,
    reserved,
    serving,
    until_down,
    until_up,
)

from sotbus.api import NotSentError, OutcomeUnknownError
from sotbus.testing import FakeInbound

pytestmark = [pytest.mark.faults, pytest.mark.slow]

FUZZ_ROUNDS = 300
"""How long each fuzzer goes on, in seconds."""


class Tally:
    """Asks one peer under numbers, and checks each outcome against what the peer saw."""

    def __init__(self, transport: ZmqTransport, node: str, seen: Counter[bytes]) -> None:
        self.transport = transport
        self.node = node
        self.seen = seen
        self.outcomes: Counter[str] = Counter()
        self.by_request: dict[bytes, str] = {}

    async def ask(self, first: int, number: int) -> None:
        """Requests one after another; what was not sent is tried again under the same number."""
        for at in range(first, first + number):
            request = b"%s %d" % (self.node.encode(), at)
            while True:
                try:
                    answer = await self.transport.request(self.node, request, 10.0)
                except NotSentError:
                    self.outcomes["not sent"] += 1
                    await trio.sleep(0.005)
                    continue
                except OutcomeUnknownError:
                    outcome = "unknown"
                else:
                    assert answer == request[::-1]
                    outcome = "answered"
                self.by_request[request] = outcome
                self.outcomes[outcome] += 1
                break

    def check(self) -> None:
        """Each answered request was seen once, however often it was not sent before; each other one at most once."""
        for request, outcome in self.by_request.items():
            allowed = {"answered": {1}, "unknown": {0, 1}}[outcome]
            assert self.seen[request] in allowed, (request, outcome, self.seen[request])


@pytest.mark.parametrize(
    "comes_and_goes",
    [
        pytest.param(False, id="steady"),
        pytest.param(True, id="cut on and on"),
    ],
)
async def test_ten_thousand_requests_both_ways_each_have_their_outcome(
    near: Node, far: Node, comes_and_goes: bool
) -> None:
    seen: tuple[Counter[bytes], Counter[bytes]] = (Counter(), Counter())

    def inbound(number: int) -> FakeInbound:
        async def answer(_peer: str, request: bytes) -> bytes:
            seen[number][request] += 1
            if request.endswith(b"7"):
                await trio.sleep(0)
            return request[::-1]

        return FakeInbound(answer)

    async with proxied(str(far.listens)) as proxy:
        one, other = near.to(far.peer(address=proxy.address)), far.to(near.peer())
        async with serving(other, inbound(1)) as theirs, serving(one, inbound(0)) as own:
            await until_up(own, far.name)
            await until_up(theirs, near.name)
            forth, back = Tally(one, far.name, seen[1]), Tally(other, near.name, seen[0])
            async with trio.open_nursery() as cutting:
                if comes_and_goes:
                    cutting.start_soon(cut_on_and_on, proxy)
                with trio.fail_after(4 * PATIENT_S):
                    async with trio.open_nursery() as nursery:
                        for task in range(20):
                            nursery.start_soon(forth.ask, task * 250, 250)
                            nursery.start_soon(back.ask, task * 250, 250)
                cutting.cancel_scope.cancel()
            for tally in (forth, back):
                assert len(tally.by_request) == 5000
                tally.check()
                if not comes_and_goes:
                    assert tally.outcomes == {"answered": 5000}
            if comes_and_goes:
                assert one.statistics().peers[0].connects > 3
                assert min(forth.outcomes["answered"], back.outcomes["answered"]) > 500
                assert forth.outcomes["not sent"] > 0
            for transport in (one, other):
                peer = transport.statistics().peers[0]
                assert (peer.in_flight, peer.malformed) == (0, 0)


async def cut_on_and_on(proxy: Proxy) -> None:
    rng = random.Random(5)
    while True:
        await trio.sleep(rng.uniform(0.05, 0.3))
        proxy.cut()


def open_files() -> Counter[str]:
    """What this process has open, by kind."""
    kinds: Counter[str] = Counter()
    for name in os.listdir("/proc/self/fd"):
        with suppress(OSError):
            kinds[os.readlink(f"/proc/self/fd/{name}").partition(":")[0]] += 1
    return kinds


def changed_since(changes: int, inbound: FakeInbound) -> bool:
    return len(inbound.changes) > changes


async def test_two_hundred_reconnects_leave_nothing_behind(near: Node, far: Node) -> None:
    quick = replace(PATIENT, reconnect_min_s=0.001, reconnect_max_s=0.002)
    async with proxied(str(far.listens)) as proxy:
        one, other = near.to(far.peer(address=proxy.address), settings=quick), far.to(near.peer())
        async with serving(other) as theirs, serving(one) as own:

            async def reconnect() -> None:
                await until_up(own, far.name)
                await until_up(theirs, near.name)
                assert await one.request(far.name, b"x", PATIENT_S) == b"x"
                before = [(inbound, len(inbound.changes)) for inbound in (own, theirs)]
                proxy.cut()
                with trio.fail_after(PATIENT_S):
                    for inbound, changes in before:
                        await inbound.until(partial(changed_since, changes))

            def holds() -> tuple[int, int, int]:
                tasks = trio.lowlevel.current_statistics().tasks_living
                return tasks, threading.active_count(), sum(open_files().values())

            async def settled() -> tuple[int, int, int]:
                await until_up(own, far.name)
                await until_up(theirs, near.name)
                await trio.sleep(0.3)
                return holds()

            for _ in range(5):
                await reconnect()
            before = await settled()
            for _ in range(200):
                await reconnect()
            with trio.fail_after(PATIENT_S):
                while any(now > then + 2 for now, then in zip(await settled(), before, strict=True)):
                    await trio.sleep(0.1)
            assert one.statistics().peers[0].connects >= 205
            for transport in (one, other):
                for state in transport._book:
                    assert len(state.links) == 1
                    assert all(not link._pending and len(link._pings) < 10 for link in state.links)
            listener = next(iter(other._book)).links[0]._closed.func.__self__  # type: ignore[attr-defined]
            assert len(listener._accepted) == 1
            assert len(listener._refused) <= 1024


async def test_many_starts_and_stops_leave_nothing_behind(near: Node, far: Node) -> None:
    async def once() -> None:
        async with serving(far.to(near.peer())), serving(near.to(far.peer())) as own:
            await until_up(own, far.name)

    for _ in range(3):
        await once()
    before, threads = sum(open_files().values()), threading.active_count()
    for _ in range(30):
        await once()
    assert sum(open_files().values()) <= before + 2
    assert threading.active_count() <= threads + 2


# Hostile peers


async def test_random_frames_of_a_known_peer_harm_nobody(near: Node, far: Node) -> None:
    good = Node("eve", "good")
    server, client = far.to(near.peer(), good.peer()), good.to(far.peer())
    inbound = FakeInbound()
    rng = random.Random(7)
    asked = 0

    def of(node):
        return next(peer for peer in server.statistics().peers if peer.name == node.name)

    async with serving(server, inbound), serving(client) as own:
        await until_up(own, far.name)
        with dealer(far, near) as hostile, trio.fail_after(4 * PATIENT_S):
            while asked < FUZZ_ROUNDS or min(of(near).malformed, of(near).connects) <= 3:
                for _ in range(rng.randrange(40)):
                    with suppress(zmq.Again):
                        hostile.send_multipart(random_message(rng), zmq.NOBLOCK)
                while hostile.poll(0):
                    hostile.recv_multipart()
                assert await client.request(far.name, b"%d" % asked, PATIENT_S) == b"%d" % asked
                asked += 1
            assert of(good).malformed == 0
    assert own.changes == [("up", far.name), ("down", far.name)]
    assert {request for peer, request in inbound.requests if peer == good.name} == {b"%d" % at for at in range(asked)}


def zmtp_start(rng: random.Random) -> bytes:
    """The beginning of a handshake (ZeroMQ RFC 23), with something wrong in it or after it."""
    greeting = bytearray(b"\xff\0\0\0\0\0\0\0\x01\x7f\x03\x00CURVE".ljust(32, b"\0") + bytes(32))
    if rng.random() < 0.5:
        greeting[rng.randrange(len(greeting))] = rng.randrange(256)
    hello = b"\x04\xc8\x05HELLO\x01\x00" + rng.randbytes(192)
    return bytes(greeting) + rng.choice([b"", hello, hello[:50], rng.randbytes(rng.randrange(400))])


async def test_garbage_over_tcp_harms_nobody_and_is_not_kept(
    near: Node, far: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sotbus_zmq.serving.GREETING_S", 0.5)
    monkeypatch.setattr("sotbus_zmq.listener.HELLO_S", 1.0)
    server, client = far.to(near.peer()), near.to(far.peer())
    host, _, port = str(far.listens).removeprefix("tcp://").rpartition(":")
    rng = random.Random(11)
    idle: list[trio.SocketStream] = []
    async with serving(server), serving(client) as own:
        await until_up(own, far.name)
        before = open_files()["socket"]
        for asked in range(FUZZ_ROUNDS):
            for _ in range(5):
                stream = await trio.open_tcp_stream(host, int(port))
                with suppress(trio.BrokenResourceError):
                    await stream.send_all(rng.choice([zmtp_start(rng), rng.randbytes(rng.randrange(1, 3000)), b"\0"]))
                if rng.random() < 0.2 and len(idle) < 50:
                    idle.append(stream)
                else:
                    await stream.aclose()
            assert await client.request(far.name, b"%d" % asked, PATIENT_S) == b"%d" % asked
        await eventually(
            lambda: sum(server.statistics().refused.get(why, 0) for why in ("broken off", "not ZMTP")) > 10
        )
        for one in idle:
            await one.aclose()
        await eventually(lambda: open_files()["socket"] <= before + 2)
        assert own.changes == [("up", far.name)]


async def test_a_known_peer_that_never_says_hello_is_not_kept(
    near: Node, far: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sotbus_zmq.listener.HELLO_S", 0.3)
    good = Node("eve", "good")
    server = far.to(near.peer(), good.peer())
    async with serving(server) as inbound, serving(good.to(far.peer())) as own:
        await until_up(own, far.name)
        with dealer(far, near) as silent:
            silent.reconnect_ivl = 60000
            watch = silent.get_monitor_socket(zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED)
            await eventually(lambda: watch.poll(0))
            watch.recv_multipart()
            await eventually(lambda: watch.poll(0))
            silent.disable_monitor()
            watch.close()
        await trio.sleep(0.5)
        assert own.changes == [("up", far.name)]
        assert inbound.peers == {good.name}


async def test_a_hostile_listener_harms_no_dialler(near: Node, far: Node) -> None:
    """What a ROUTER with the right key sends instead of a welcome, and after one."""
    rng = random.Random(13)
    good = Node("eve", "good")
    with reserved() as address, zmq.Context() as context, context.socket(zmq.ROUTER) as hostile:
        good.listens = address
        hostile.linger = 0
        hostile.curve_server = True
        hostile.curve_publickey = far.key.public.encode()
        hostile.curve_secretkey = far.key.secret.encode()
        hostile.bind(str(far.listens))
        client = near.to(far.peer(), good.peer())
        async with serving(good.to(near.peer())), serving(client) as own:
            await until_up(own, good.name)
            asked, deadline = 0, trio.current_time() + 4 * PATIENT_S
            while asked < FUZZ_ROUNDS or client.statistics().peers[0].malformed <= 2:
                assert trio.current_time() < deadline
                while hostile.poll(0):
                    route = hostile.recv_multipart()[0]
                    if rng.random() < 0.7:
                        hostile.send_multipart([route, frames.encode(FrameKind.WELCOME)])
                    for _ in range(rng.randrange(6)):
                        hostile.send_multipart([route, *random_message(rng)])
                assert await client.request(good.name, b"%d" % asked, PATIENT_S) == b"%d" % asked
                asked += 1
            peer = client.statistics().peers[0]
            assert peer.state != "up" or peer.connects > 1
        assert [change for change in own.changes if change[1] == good.name][:1] == [("up", good.name)]


async def test_an_oversized_frame_is_rejected(near: Node, far: Node) -> None:
    server = far.to(near.peer())
    async with serving(server) as inbound:
        with dealer(far, near) as hostile:
            hostile.send(frames.encode(FrameKind.HELLO))
            await until_up(inbound, near.name)
            hostile.send(frames.encode(FrameKind.REQUEST, 1, bytes(frames.MAX_BODY_BYTES + 1000)))
            await until_down(inbound, near.name)
        assert inbound.requests == []
        assert server.statistics().peers[0].malformed == 0  # libzmq has not let it through


async def test_remaining_frames_of_a_refused_connection_are_ignored(near: Node, far: Node) -> None:
    server = far.to(near.peer())
    async with serving(server) as inbound:
        with dealer(far, near) as hostile:
            hostile.reconnect_ivl = 60000
            for _ in range(3):
                hostile.send(frames.encode(FrameKind.HELLO))
                for number in range(1, 30):
                    hostile.send(b"rubbish")
                    hostile.send(frames.encode(FrameKind.REQUEST, number, b"x"))
            with trio.fail_after(PATIENT_S):
                await inbound.until(partial(changed_since, 1))
            await trio.sleep(0.2)
        assert server.statistics().peers[0].malformed == 1
        assert inbound.requests == []
        assert inbound.changes == [("up", near.name), ("down", near.name)]


if sys.platform != "linux":  # /proc tells what is open
    del test_two_hundred_reconnects_leave_nothing_behind
