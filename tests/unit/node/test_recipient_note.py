"""Messages that wait together share one look at their recipient, and no note is older than its message."""

import math
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from sotbus.client.session.status import Status
from sotbus.node.handlers.recipient_note import RecipientNotes
from sotbus.state.values import Dispatch, Outgoing, anonymous
from sotbus.wire.activity import Activity
from sotbus.wire.address import Instance
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.operations import SendRequest
from sotbus.wire.resolve.directory import RegisteredSession

X = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"
Y = "4f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"


class Agents:
    """An idle agent ``X`` and a working one ``Y``, with a list of the looks at them."""

    def __init__(self):
        self.states = {X: Activity.IDLE, Y: Activity.WORKING}
        self.registry = {}
        self.looks = []
        self.found = []
        instances = SimpleNamespace(
            with_id=lambda name: [RegisteredSession(Instance(name), "claude")], is_moving=lambda _: False
        )
        names = SimpleNamespace(of_session=lambda *_: "")
        router = SimpleNamespace(recipients=SimpleNamespace(instances=instances, names=names), snapshot=self.snapshot)
        statuses = SimpleNamespace(needs_wakers=lambda _: False, status=self.status)
        self.notes = RecipientNotes(router, None, statuses, SimpleNamespace(find_reader=AsyncMock(return_value=None)))

    async def snapshot(self, _deadline):
        return SimpleNamespace(agents=self.registry)

    def status(self, session, registry):
        name = str(session.instance)
        self.looks.append(name)
        return Status(registry.get(name) or self.states[name])

    async def note(self, to):
        new = Outgoing.of_send(SendRequest(to, "text"), anonymous("ci", "u.vm"), math.inf, None)
        result = {}
        await self.notes.add_to(result, new, Dispatch("", RecipientKind.INSTANCE, to, "", "", ""))
        self.found.append((to, result["recipient"]["state"]))


@pytest.fixture
def agents(mock_clock):
    return Agents()


async def test_the_messages_of_a_batch_share_one_look_at_each_recipient(agents, nursery):
    async with trio.open_nursery() as senders:
        for to in [X, Y] * 5:
            senders.start_soon(agents.note, to)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(agents.notes.run)
    assert sorted(agents.looks) == [X, Y]
    assert sorted(agents.found) == [(X, Activity.IDLE)] * 5 + [(Y, Activity.WORKING)] * 5


async def test_a_later_message_gets_a_new_look(agents, nursery):
    nursery.start_soon(agents.notes.run)
    await agents.note(X)
    agents.states[X] = Activity.WORKING
    await agents.note(X)
    assert agents.found == [(X, Activity.IDLE), (X, Activity.WORKING)]


async def test_a_message_shares_no_look_that_rests_on_an_older_registry(agents, nursery):
    async with trio.open_nursery() as senders:
        senders.start_soon(agents.note, X)
        await trio.testing.wait_all_tasks_blocked()
        agents.registry = {X: Activity.WORKING}
        senders.start_soon(agents.note, X)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(agents.notes.run)
    assert sorted(agents.found) == [(X, Activity.IDLE), (X, Activity.WORKING)]
