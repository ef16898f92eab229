"""The fake transport under its contract, by itself and behind its guard, and other correct designs."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing
from support.memory_broker import Broker, Brokered, BrokeredContract, InMemoryContract

from sotbus.api import NotSentError, OutcomeUnknownError
from sotbus.plugin.guards import GuardedTransport
from sotbus.testing import Ends, FakeInbound, FakeTransport


class TestFake(InMemoryContract):
    @pytest.fixture
    def ends(self) -> Ends:
        near, far = FakeTransport.pair("near", "far")
        return Ends(near, far, "near", "far", outage=near.outage)


class TestGuarded(InMemoryContract):
    @pytest.fixture
    def ends(self) -> Ends:
        fakes = FakeTransport.pair("a", "b")
        near, far = (GuardedTransport(f"plugin {end.name!r}", end, print) for end in fakes)
        return Ends(near, far, "a", "b", outage=fakes[1].outage)


class TestBrokerThatLosesMessages(BrokeredContract):
    pass


class TestBrokerThatKeepsMessages(BrokeredContract):
    keeps = True


class OneRequestAtATime(Brokered):
    async def take(self, number, request):
        await self.answer(number, request)


class TestOneRequestAtATime(BrokeredContract):
    kind = OneRequestAtATime


class TestOutageThatNoEndNotices(InMemoryContract):
    @pytest.fixture
    def ends(self):
        @asynccontextmanager
        async def outage():
            broker.cut = {"near", "far"}
            yield
            broker.cut = set()
            broker.announce()

        broker = Broker(keeps=True)
        return Ends(Brokered(broker, "near", "far"), Brokered(broker, "far", "near"), "near", "far", outage=outage)


class LearnsLate(FakeTransport):
    """An end that finds its link up some time after the other end did, as at the end of a handshake."""

    seen = FakeInbound()

    async def serve(self, inbound):
        self.seen, early = inbound, FakeInbound(inbound.answer)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(super().serve, early)
            while True:
                await early.until(lambda _: early.peers)
                await trio.sleep(0.05)
                inbound.up(self._far.name)
                await early.until(lambda _: not early.peers)
                inbound.down(self._far.name)

    async def request(self, node, request, deadline_s):
        if node not in self.seen.peers:
            raise NotSentError(f"{node} is not connected")
        return await super().request(node, request, deadline_s)


@pytest.mark.parametrize("late", ["near", "far"])
class TestOneEndLearnsLate(InMemoryContract):
    @pytest.fixture
    def ends(self, late) -> Ends:
        near, far = ((LearnsLate if name == late else FakeTransport)(name) for name in ("near", "far"))
        near._far, far._far = far, near
        return Ends(near, far, "near", "far", outage=near.outage)


@pytest.fixture
async def pair(nursery: trio.Nursery) -> tuple[FakeTransport, FakeTransport, FakeInbound]:
    """Two ends that serve, and what the far one hands requests to."""
    near, far = FakeTransport.pair()
    inbound = FakeInbound()
    nursery.start_soon(near.serve, FakeInbound())
    nursery.start_soon(far.serve, inbound)
    await trio.testing.wait_all_tasks_blocked()
    return near, far, inbound


Pair = tuple[FakeTransport, FakeTransport, FakeInbound]


async def test_a_request_that_the_fake_loses_is_not_seen(pair: Pair, autojump_clock: object) -> None:
    near, _, inbound = pair
    near.lose_requests = 1
    with pytest.raises(OutcomeUnknownError):
        await near.request("far", b"one", 5.0)
    assert inbound.requests == []
    assert await near.request("far", b"two", 5.0) == b"two"


async def test_a_request_whose_answer_the_fake_loses_is_seen(pair: Pair, autojump_clock: object) -> None:
    near, _, inbound = pair
    near.lose_answers = 1
    with pytest.raises(OutcomeUnknownError):
        await near.request("far", b"one", 5.0)
    assert inbound.requests == [("near", b"one")]
    assert await near.request("far", b"two", 5.0) == b"two"


async def test_the_fake_delays_a_request_by_the_clock(pair: Pair, autojump_clock: object) -> None:
    near, _, inbound = pair
    near.delay_s = 3.0
    began = trio.current_time()
    assert await near.request("far", b"one", 5.0) == b"one"
    assert trio.current_time() - began == pytest.approx(3.0)
    with pytest.raises(OutcomeUnknownError):
        await near.request("far", b"two", 2.0)
    assert inbound.requests == [("near", b"one")]
