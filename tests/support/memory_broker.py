"""A correct transport through a broker in memory, in the designs that real brokers allow."""

import itertools
import math
from contextlib import asynccontextmanager

import pytest
import trio

from sotbus.api import NotSentError, OutcomeUnknownError
from sotbus.testing import Ends, TransportContract
from support.mock_time import InMockTime


class Broker:
    """:param keeps: whether messages from or for a node that is cut off wait for its return, instead of being lost."""

    def __init__(self, keeps):
        self.keeps, self.clients, self.cut, self.kept = keeps, {}, set(), []

    def is_online(self, name):
        return name in self.clients and name not in self.cut

    def publish(self, sender, to, message):
        if self.is_online(sender) and self.is_online(to):
            self.clients[to].send_nowait(message)
        elif self.keeps:
            self.kept.append((sender, to, message))

    def announce(self):
        """Tell each client whether it and its peer are online, and pass on what was kept."""
        for client in self.clients.values():
            client.send_nowait(("presence", None, all(map(self.is_online, ("near", "far")))))
        kept, self.kept = self.kept, []
        for letter in kept:
            self.publish(*letter)

    @asynccontextmanager
    async def outage(self, names):
        self.cut = set(names)
        self.announce()
        yield
        self.cut = set()
        self.announce()


class Brokered:
    """It publishes a request even while the link is down, and waits for each answer until the deadline."""

    def __init__(self, broker, name, peer):
        self.broker, self.name, self.peer = broker, name, peer
        self.is_up, self.pending, self.numbers = False, {}, itertools.count()

    def reaches(self, node):
        return node == self.peer

    async def request(self, node, request, deadline_s):
        if node != self.peer:
            raise NotSentError(f"{node} is not a peer")
        number, (send, receive) = next(self.numbers), trio.open_memory_channel(math.inf)
        self.pending[number] = request, send
        self.publish("request", number, request)
        try:
            with trio.move_on_after(deadline_s):
                if isinstance(outcome := await receive.receive(), Exception):
                    raise outcome
                return outcome
        finally:
            del self.pending[number]
        raise OutcomeUnknownError(f"{node} did not answer")

    async def serve(self, inbound):
        self.broker.clients[self.name], messages = trio.open_memory_channel(math.inf)
        self.inbound, self.is_up = inbound, False
        self.broker.announce()
        try:
            async with trio.open_nursery() as self.tasks:
                async for kind, number, body in messages:
                    if kind == "request":
                        await self.take(number, body)
                    elif kind == "answer":
                        self.finish(number, body)
                    elif body != self.is_up:
                        self.is_up = body
                        self.came_up() if body else self.went_down()
        finally:
            del self.broker.clients[self.name]
            self.broker.announce()

    def publish(self, *message):
        self.broker.publish(self.name, self.peer, message)

    def finish(self, number, outcome):
        if number in self.pending:
            self.pending[number][1].send_nowait(outcome)

    def finish_all(self, outcome):
        for number in self.pending:
            self.finish(number, outcome)

    def came_up(self):
        self.inbound.up(self.peer)

    def went_down(self):
        self.inbound.down(self.peer)

    async def take(self, number, request):
        self.tasks.start_soon(self.answer, number, request)

    async def answer(self, number, request):
        self.publish("answer", number, await self.inbound.answer(self.peer, request))


class InMemoryContract(InMockTime, TransportContract):
    """The suite for ends that are joined in memory, and so have no logins."""

    test_a_false_name_is_refused = None


class BrokeredContract(InMemoryContract):
    kind, keeps, cuts = Brokered, False, ("near",)

    @pytest.fixture
    def ends(self):
        broker = Broker(self.keeps)
        near, far = self.kind(broker, "near", "far"), self.kind(broker, "far", "near")
        return Ends(near, far, "near", "far", outage=lambda: broker.outage(self.cuts))
