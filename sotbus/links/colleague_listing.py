"""Queries for the recipients on all boxes of colleagues (docs/links.md, All boxes).

Each colleague gets one request, however many boxes they have, so that lists leave room for mail on a spoke's link.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from typing import TYPE_CHECKING

import trio

from sotbus.config.all_boxes import is_named_for
from sotbus.errors import Refused, SotbusError
from sotbus.links import rights
from sotbus.links.links import LIST_S
from sotbus.links.listing import (
    MAX_DETAIL,
    MAX_ROWS,
    NodeListing,
    checked_row,
    failed,
    timed_out,
)
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.peer_operations import PeerAllRecipients
from sotbus.wire.results import NodeAnswer, Recipients

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.config.peers import Peer
    from sotbus.links.links import Links
    from sotbus.links.listing import BoxQuery
    from sotbus.wire.results import Listed

MAX_NODES = 1000
"""Maximum number of nodes accepted from one colleague."""


async def list_colleagues(links: Links, hubs: Sequence[str], query: BoxQuery) -> None:
    """List the boxes of these colleagues' hubs concurrently. A spoke asks through its own hub.

    Of a colleague who does not answer, only the hub is named. The query's selector must be a node's full name.
    """
    node = query.selector
    wanted = query.wanted
    deadline = min(query.deadline, trio.current_time() + LIST_S)

    async def ask(hub: str) -> None:
        request = PeerAllRecipients(hub, node, wanted.status, wanted.name, down=wanted.down, topic=wanted.topic)
        try:
            listings = _split_by_node(await _fetch_pages(links, request, deadline))
        except SotbusError as error:
            listings = [timed_out(hub) if trio.current_time() >= deadline else failed(hub, error, links.hub or "")]
        query.take([listing._replace(colleague=hub) for listing in listings])

    async with trio.open_nursery() as nursery:
        for hub in _find_hubs(hubs, node) if node else hubs:
            nursery.start_soon(ask, hub)


def _find_hubs(hubs: Sequence[str], node: str) -> list[str]:
    """Return the hubs that may speak for a node, judging by their names. A hub's own host may have dots."""
    user = node.rpartition(".")[0]
    exact = [hub for hub in hubs if is_named_for(hub, user)]
    return exact or [hub for hub in hubs if hub.startswith(f"{user}.")]


async def fetch_page(links: Links, hub: Peer, request: PeerAllRecipients, bound_s: float) -> Recipients:
    """Ask a colleague's hub for one page, and keep only the nodes for which it speaks. *Errors*: SotbusError."""
    page = await links.call(hub.name, request, bound_s)
    page["nodes"] = [answer for answer in page.nodes if links.speaks_for(hub, answer.node)]
    return page


async def _fetch_pages(links: Links, request: PeerAllRecipients, deadline: float) -> Recipients:
    pages = []
    while True:
        bound_s = deadline - trio.current_time()
        hub = links.peers.get(request.hub)
        if hub is not None and hub.all_boxes:
            page = await fetch_page(links, hub, request, bound_s)
        else:
            page = await links.call(links.hub or "", request, bound_s)
        pages.append(page)
        request = replace(request, skip=request.skip + len(page.recipients))
        if request.skip > MAX_ROWS or (page.more and not page.recipients):
            raise Refused(f"it lists more than {MAX_ROWS} recipients", "too_large")
        if not page.more:
            return Recipients.joined(pages)


def _split_by_node(whole: Recipients) -> list[NodeListing]:
    """Sanitise a colleague's list. A row counts only if its node is named as having answered."""
    rows: dict[str, list[Listed]] = defaultdict(list)
    for listed in whole.recipients:
        node = listed.address.partition("@")[2]
        if row := checked_row(listed, node, states=True):
            rows[node].append(row)
    listings = []
    omitted = max(0, whole.omitted)
    for answer in whole.nodes[:MAX_NODES]:
        if not rights.is_node_name(answer.node):
            continue
        if answer.status == QueryStatus.OK:
            answered = NodeAnswer(node=answer.node, status=QueryStatus.OK)
            answered.mark(roams=answer.roams)
            listings.append(NodeListing(answered, rows[answer.node], omitted))
            omitted = 0  # the number is for all nodes together
        else:
            missing = NodeAnswer(node=answer.node, status=QueryStatus.UNREACHABLE, detail=answer.detail[:MAX_DETAIL])
            missing.mark(roams=answer.roams)
            listings.append(NodeListing(missing, []))
    return listings
