"""A hub's handler of ``all_recipients``: it lists its boxes for a colleague, or asks a colleague for its own spoke."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from sotbus.config.all_boxes import why_not_covered
from sotbus.config.peers import Right
from sotbus.errors import Refused, SotbusError
from sotbus.links import public, rights
from sotbus.links.colleague_listing import fetch_page
from sotbus.links.colleagues import is_open_to, missing_grant, open_spokes
from sotbus.links.listing import NodeListing
from sotbus.links.spoke_relay import list_spoke
from sotbus.machine.text import bounded
from sotbus.node.handlers.recipients import confirm_topic, fitted_page
from sotbus.state.paging import Paging
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.listing import EVERYBODY, Filter
from sotbus.wire.results import NodeAnswer, Recipients

if TYPE_CHECKING:
    from sotbus.config.peers import Peer
    from sotbus.links.links import Links
    from sotbus.node.handlers.recipients import Roster
    from sotbus.wire.peer_operations import PeerAllRecipients

BOXES_SHARE = 0.75
"""The part of its time for which a hub waits for its boxes, so that a silent box does not hide the others."""

NO_LIST = "it is offline, or its hub cannot list it"
"""The public reason why a box is missing. The link's own reason may name hosts and logins."""


class AllRecipients:
    """The handler. ``user`` is the user in this node's name."""

    def __init__(self, links: Links, roster: Roster, user: str) -> None:
        self._links = links
        self._roster = roster
        self._user = user
        self._paging: Paging[list[NodeListing]] = Paging()

    async def answer(self, request: PeerAllRecipients, peer: Peer, bound_s: float) -> Recipients:
        """Return one page. *Errors*: Refused with ``op_denied``; those of the colleague's hub."""
        rights.require(peer, Right.LIST)
        if peer.same_user:
            return await self._ask_colleague(request, peer, bound_s)
        if not peer.all_boxes:
            raise missing_grant(self._links.here, peer.name)
        return await self._page_of_boxes(request, peer, trio.current_time() + bound_s * BOXES_SHARE)

    async def _ask_colleague(self, request: PeerAllRecipients, spoke: Peer, bound_s: float) -> Recipients:
        rights.require(spoke, Right.FORWARD)
        if spoke.targets is not None:
            raise Refused(f"it limits {spoke.name} to some targets", "op_denied")
        if why := why_not_covered(spoke, self._user):
            raise Refused(why, "op_denied")
        hub = self._links.peers.get(request.hub)
        if hub is None or not hub.all_boxes:
            raise missing_grant(self._links.here, bounded(request.hub))
        return await fetch_page(self._links, hub, request, bound_s)

    async def _page_of_boxes(self, request: PeerAllRecipients, colleague: Peer, deadline: float) -> Recipients:
        wanted = Filter(request.status, request.name, down=request.down, topic=request.topic)
        key = (colleague, request.node, wanted.key)
        boxes = self._paging.find(key, request.skip)
        if boxes is None:
            boxes = await self._list_boxes(colleague, request.node, wanted, deadline)
        rows = [row for box in boxes for row in box.rows]
        page = fitted_page(rows, request.skip, sum(box.omitted for box in boxes))
        page["nodes"] = [box.answer for box in boxes]
        self._paging.note_page(key, boxes, has_more=page.more)
        return confirm_topic(page, wanted)

    async def _list_boxes(self, colleague: Peer, only: str, wanted: Filter, deadline: float) -> list[NodeListing]:
        here = self._links.here
        spokes = {spoke.name: spoke for spoke in open_spokes(self._links, self._user, colleague)}
        nodes = [node for node in (here, *spokes) if only.lower() in ("", node.lower())]
        found: dict[str, NodeListing] = {}

        async def ask(node: str) -> None:
            try:
                if node == here:
                    found[node] = await self._list_hub(colleague, deadline, wanted)
                else:
                    found[node] = await self._list_spoke(colleague, spokes[node], deadline, wanted)
            except SotbusError:
                found[node] = NodeListing(NodeAnswer(node=node, status=QueryStatus.UNREACHABLE, detail=NO_LIST), [])

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(ask, node)
        for node, listing in found.items():
            listing.answer.mark(roams=node in spokes and spokes[node].roams)
        return [found[node] for node in nodes]

    async def _list_spoke(self, colleague: Peer, spoke: Peer, deadline: float, wanted: Filter) -> NodeListing:
        is_limited = colleague.targets is not None  # it must not learn even the number of hidden recipients
        fetched = EVERYBODY if is_limited else public.widen_filter(wanted)
        whole = await list_spoke(self._links, spoke, deadline, fetched, states=True)
        visible = [row for row in whole.rows if is_open_to(colleague, spoke, row.address.partition("@")[0])]
        rows, omitted = wanted.apply(public.filter_rows(visible))
        return NodeListing(whole.answer, rows, whole.omitted + omitted)

    async def _list_hub(self, colleague: Peer, deadline: float, wanted: Filter) -> NodeListing:
        page = await self._roster.for_peer(colleague, 0, deadline, wanted, states=True)
        rows = list(page.recipients)
        while page.more:
            page = await self._roster.for_peer(colleague, len(rows), deadline, wanted, states=True)
            rows += page.recipients
        return NodeListing(NodeAnswer(node=self._links.here, status=QueryStatus.OK), rows, page.omitted)
