"""A list of recipients that takes several pages is built once, for a peer as for an agent."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from sotbus.config.peers import Peer
from sotbus.links.listing import NodeListing
from sotbus.node.handlers import recipients
from sotbus.node.handlers.all_recipients import AllRecipients
from sotbus.node.handlers.peers import PeerService
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.peer_operations import PeerAllRecipients, PeerRecipients
from sotbus.wire.results import Listed, NodeAnswer

ROWS = [Listed(kind="service", address=f"s{number}@u.hub", live=True) for number in range(5)]
SPOKE = Peer("u", "laptop", same_user=True, allow=("list",))


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(recipients, "PAGE", 2)


@pytest.fixture
def router():
    router = Mock(snapshot=AsyncMock(return_value=Mock(guest=False, agents={})))
    router.recipients.selected.return_value = ROWS, 0
    router.links.peers = {SPOKE.name: SPOKE}
    return router


async def fetch(get_page):
    pages = [await get_page(0)]
    while pages[-1].more:
        pages.append(await get_page(2 * len(pages)))
    assert [row.address for page in pages for row in page.recipients] == [row.address for row in ROWS]


async def test_the_recipients_of_this_node(router):
    roster = recipients.Roster(router, {}, Mock(ask_wakers=AsyncMock()))
    for lists in (1, 2):
        await fetch(lambda skip: roster.for_peer(SPOKE, skip, trio.current_time() + 60, states=True))
        assert router.recipients.selected.call_count == lists


async def test_a_peer_that_has_lost_its_rights_gets_no_further_page(router):
    roster, deadline = recipients.Roster(router, {}, Mock()), trio.current_time() + 60
    router.is_target = lambda peer, *_: peer.targets is None
    assert (await roster.for_peer(SPOKE, 0, deadline)).more
    assert (await roster.for_peer(replace(SPOKE, targets=()), 2, deadline)).recipients == []


async def test_the_recipients_of_a_spoke(router, monkeypatch):
    relayed = AsyncMock(return_value=NodeListing(NodeAnswer(node="u.gpu", status=QueryStatus.OK), ROWS))
    monkeypatch.setattr("sotbus.links.spoke_relay.SpokeRelay.recipients", relayed)
    service, caller = PeerService(Mock(router=router), *[Mock()] * 9), Mock()
    caller.name = SPOKE.name
    await fetch(lambda skip: service.recipients(PeerRecipients(skip, node="u.gpu"), caller, 60))
    assert relayed.call_count == 1


async def test_all_boxes_for_a_colleague():
    roster = Mock(for_peer=AsyncMock(return_value=Mock(recipients=ROWS, more=False, omitted=0)))
    boxes = AllRecipients(Mock(here="u.hub", peers={}), roster, "u")
    colleague = Peer("bob", "hub", all_boxes=True, allow=("list",), targets=("s0",))
    await fetch(lambda skip: boxes.answer(PeerAllRecipients("u.hub", skip=skip), colleague, 60))
    assert roster.for_peer.call_count == 1
