"""The nodes behind hubs: the user's other spokes, and colleagues' boxes (docs/links.md, Forwarding).

A spoke asks its hub for their names, and then for the recipients of each. The lists are only shown:
:mod:`sotbus.links.lookup` finds bare names on these nodes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from sotbus.config.all_boxes import is_named_for
from sotbus.errors import SotbusError
from sotbus.links import rights
from sotbus.links.colleague_listing import list_colleagues
from sotbus.links.links import LIST_S
from sotbus.links.listing import BoxQuery, NodeListing, failed, list_node, list_nodes
from sotbus.links.spoke_relay import lacking_options
from sotbus.machine.text import bounded
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.peer_operations import PeerSpokes
from sotbus.wire.resolve.errors import UnknownNode
from sotbus.wire.resolve.nodes import may_select
from sotbus.wire.results import NodeAnswer, Spokes

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.config.peers import Peer
    from sotbus.links.links import Links
    from sotbus.wire.listing import Filter

REFETCH_S = 1.0
"""Seconds between two background requests for the hub's list. The hub also greets a spoke whenever it lists it."""

MAX_SPOKES = 1000
"""Maximum number of spokes accepted from a hub."""

ALSO_MISSING = "any other spokes of it are missing too"
"""The remark on a hub that does not answer."""

AT_ONCE = 32
"""Maximum number of spokes that are listed at once. A hub serves at most 64 such requests of one peer."""


class OtherSpokes:
    """The asking side, which also adds colleagues' boxes. It can name the spokes while the hub is down.

    ``daemons`` names the hub's linked boxes of sot-comm, by its last list.

    :param select: returns the names of the nodes that a selector matches on this node, which includes itself.
    :param user: the user in this node's name.
    """

    def __init__(self, links: Links, select: Callable[[str], list[str]], user: str) -> None:
        self._links = links
        self._user = user
        self._select = select
        self._colleagues: list[str] = []
        self._roaming: set[str] = set()
        self.daemons: list[str] = []
        self._is_denied = False
        self._outdated = trio.Event()

    @property
    def _known(self) -> dict[str, str]:
        """The spokes to show. Those of a hub that now withholds its list count only in :meth:`on_host`."""
        return {} if self._is_denied else self._links.known_spokes.selectors(self.hub)

    @property
    def hub(self) -> str:
        """The user's own hub, if mail for unknown nodes goes there; otherwise ``""``."""
        links = self._links
        return links.hub if links.hub and links.hub == links.default_route and links.peers[links.hub].same_user else ""

    @property
    def remedy(self) -> str:
        """How to complete the entry for a hub that has this node's user, but is not :attr:`hub`; otherwise ``""``."""
        entry = self._links.federated.get(self._links.hub or "")
        if entry and (entry.same_user or entry.user == self._user) and (lacks := lacking_options(entry)):
            return f"run 'sotbus keys trust {entry.name} {lacks}' on this box"
        return ""

    def selector(self, node: str) -> str:
        """Return the shortest text that selects another spoke after the ``@``, or ``""`` if it is not one."""
        short = self._known.get(node, "") if node not in self._links.federated else ""
        return node if short and self._select(short) else short

    def on_host(self, host: str) -> list[str]:
        """Return the other spokes on a host, by the hub's last list."""
        known = self._links.known_spokes.selectors(self._links.hub or "")
        return [node for node in sorted(known) if may_select(host, node)]

    def is_own(self, node: str) -> bool:
        """Check whether the full name of a node behind the hub is that of one of this user's boxes."""
        users = [self._user]
        if self.hub:
            users.append(self._links.peers[self.hub].user)
        return node.lower() in map(str.lower, self._known) or any(is_named_for(node, user) for user in users)

    def may_be_colleagues(self, node: str) -> bool:
        """Check whether a node's full name is that of a box behind a colleague's hub, judging by the hubs' names."""
        user = node.rpartition(".")[0]
        return bool(user) and any(hub.startswith(f"{user}.") for hub in self._list_colleagues_hubs())

    def _list_colleagues_hubs(self) -> list[str]:
        return self._colleagues if self.hub else [hub.name for hub in self._links.colleagues.values()]

    def is_same(self, selector: str, other: str) -> bool:
        """Check whether two selectors may name one node behind a hub. An own spoke's host names no other node."""
        host, node = sorted((selector.lower(), other.lower()), key=len)
        if host == node:
            return True
        if "." in host:  # or the name lee.gpu would match ann.lee.gpu
            return node == f"{self._user.lower()}.{host}"
        if own := self.on_host(host):
            return node in map(str.lower, own)
        return may_select(host, node)

    def note_greeting(self, peer: str) -> None:
        """Note a peer's ``hello``. The hub sends one when its link comes up or its peers have changed."""
        if peer == self._links.hub:
            self._outdated.set()

    async def keep_current(self) -> None:
        """Fetch the hub's list after its greetings, until cancelled."""
        while True:
            await self._outdated.wait()
            self._outdated = trio.Event()
            await self.refresh(trio.current_time() + LIST_S)
            await trio.sleep(REFETCH_S)

    async def refresh(self, deadline: float) -> None:
        """Fetch and store the hub's list, if mail for other spokes goes there. A failure keeps the last one."""
        hub = self._links.hub
        if hub and hub == self._links.default_route:
            await self._learn_names(hub, deadline)

    async def names(self, deadline: float) -> list[str]:
        """Return the names of the other spokes. If the hub does not answer, they are those that it last gave."""
        if not (hub := self.hub):
            return []
        await self._learn_names(hub, deadline)
        return self.known_names()

    async def learn_own(self, deadline: float) -> str:
        """Ask the user's hub for its other spokes. Return why :meth:`known_names` may lack some, or ``""``.

        A hub that is down is no such reason, since its last list counts.
        """
        hub = self._links.hub or ""
        if self.hub:
            problem = await self._learn_names(hub, deadline)
            return problem if self._is_denied else ""
        if remedy := self.remedy:
            listed, _ = await self._ask_names(hub, deadline)
            return remedy if listed and listed.spokes else ""
        return ""

    def roams(self, node: str) -> bool:
        """Return whether a peer, or a node behind a hub, is expected to be offline often."""
        peer = self._links.peers.get(node)
        return peer.roams if peer else node in self._roaming

    def known_names(self) -> list[str]:
        """Return the other spokes in the hub's last list, except those to which this node has a link."""
        return [node for node in sorted(self._known) if not self._select(node)]

    def mark(self, listing: NodeListing) -> None:
        """Add to a node's answer whether it roams, and whether it is a colleague's."""
        node = listing.answer.node
        peer = self._links.peers.get(node)
        is_colleague = self.is_colleague(peer) if peer else bool(listing.colleague)
        listing.answer.mark(roams=self.roams(node), colleague=is_colleague)

    def is_colleague(self, peer: Peer) -> bool:
        """Check whether a peer is another user's. A hub or a spoke with this user's name is not, even if unmarked."""
        return peer.is_colleague or not (peer.same_user or peer.user == self._user)

    async def with_peers(self, peers: Sequence[str], deadline: float, wanted: Filter) -> dict[str, NodeListing]:
        """List these peers, the other spokes and colleagues' boxes concurrently, with details. The peers come first.

        If the other spokes cannot all be named, the ``detail`` of the hub's answer says so.
        """
        found: dict[str, NodeListing] = {}

        async def list_peers() -> None:
            found.update(await list_nodes(self._links, peers, deadline, wanted=wanted, states=True))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(list_peers)
            behind, problem = await self._collect("", deadline, wanted)
        if problem:
            answer = found[self._links.hub or ""].answer
            answer["detail"] = describe_missing_spokes(answer, problem)
        merged = {node: found[node] for node in peers}
        for node, listing in behind.items():
            merged[node] = _prefer_direct(merged[node], listing) if node in merged else listing
        return merged

    async def selected(self, selector: str, deadline: float, wanted: Filter) -> dict[str, NodeListing]:
        """List the nodes behind a hub that match a selector. *Errors*: UnknownNode if this node's hub names none."""
        found, problem = await self._collect(selector, deadline, wanted)
        if problem and not found:
            raise self.not_listed(selector, problem)
        return found

    def not_listed(self, selector: str, problem: str) -> UnknownNode:
        """Build the error for a node that may be one of the spokes that the hub did not name."""
        hint = f"the spokes of {self.hub} cannot be listed: {problem}"
        return UnknownNode(f"unknown node {bounded(selector)}", hint=hint)

    async def _collect(self, selector: str, deadline: float, wanted: Filter) -> tuple[dict[str, NodeListing], str]:
        """Return the listing of each node behind a hub, own ones first, and the result of :meth:`ask`."""
        listings: list[NodeListing] = []
        problem = await self.ask(BoxQuery(selector, deadline, wanted, listings.extend))
        listings.sort(key=lambda listing: (bool(listing.colleague), listing.answer.node))
        return {listing.answer.node: listing for listing in listings}, problem

    async def ask(self, query: BoxQuery) -> str:
        """List the nodes behind hubs concurrently. Return why the hub did not name its spokes, or ``""``."""
        query = query._replace(deadline=min(query.deadline, trio.current_time() + LIST_S))
        hub = self._links.hub or ""
        if self.hub:
            return await self._ask_through_hub(query)
        if (remedy := self.remedy) and not query.selector:
            listed, problem = await self._ask_names(hub, query.deadline)
            is_missing_any = problem or (listed and (listed.spokes or listed.colleagues))
            return "; also, ".join(filter(None, (remedy, problem))) if is_missing_any else ""
        await self._ask_colleagues(query)
        return ""

    async def _ask_through_hub(self, query: BoxQuery) -> str:
        hub = self.hub
        problem = await self._learn_names(hub, query.deadline)
        nodes = [node for node in self.known_names() if not query.selector or may_select(query.selector, node)]
        if problem:
            missing = f"its hub {hub} cannot list it: {problem}"
            query.take(
                [
                    NodeListing(NodeAnswer(node=node, status=QueryStatus.UNREACHABLE, detail=missing), [])
                    for node in nodes
                ]
            )
            return problem
        room = trio.CapacityLimiter(AT_ONCE)

        async def ask(node: str) -> None:
            async with room:
                listing = await list_node(self._links, node, query.deadline, "", query.wanted, query.states, via=hub)
            query.take([listing])

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(ask, node)
            await self._ask_colleagues(query)
        return ""

    async def _ask_colleagues(self, query: BoxQuery) -> None:
        """List colleagues' boxes, except any whose name selects another node on this box."""
        if not query.colleagues or self.is_own(query.selector):
            return

        def take(listings: list[NodeListing]) -> None:
            query.take([found for found in listings if self._select(found.answer.node) in ([], [found.answer.node])])

        await list_colleagues(self._links, self._list_colleagues_hubs(), query._replace(take=take))

    async def _learn_names(self, hub: str, deadline: float) -> str:
        """Ask the hub for its other spokes, and remember them. Return why that failed, or ``""``."""
        listed, problem = await self._ask_names(hub, deadline)
        if listed is not None:
            self._colleagues = list(filter(rights.is_node_name, listed.colleagues[:MAX_SPOKES]))
            self._roaming = {spoke.node for spoke in listed.spokes[:MAX_SPOKES] if spoke.roams}
            self.daemons = list(map(bounded, listed.daemons[:MAX_SPOKES]))
            self._roaming.update(listed.roaming[:MAX_SPOKES])
            await self._links.known_spokes.replace(hub, _read_selectors(listed), deadline)
        return problem

    async def _ask_names(self, hub: str, deadline: float) -> tuple[Spokes | None, str]:
        """Return the hub's list, or None without an answer; and why any spokes are missing, or ``""``."""
        try:
            response = await self._links.ask(hub, PeerSpokes(), deadline - trio.current_time())
            self._is_denied = response.code == "op_denied"
            response.check()
            listed = Spokes.read(response.payload)
        except SotbusError as error:
            return None, failed(hub, error).answer.detail
        except ValueError:
            return None, "it sent an invalid response"
        return listed, f"it has more than {MAX_SPOKES} spokes" if len(listed.spokes) > MAX_SPOKES else ""


def describe_missing_spokes(hub: NodeAnswer, problem: str) -> str:
    """Return the ``detail`` for the answer of a hub that did not name its spokes, for the reason ``problem``."""
    if hub.status != QueryStatus.OK:
        return f"{hub.detail}; {ALSO_MISSING}"
    return f"its other spokes are not listed: {problem}"


def _read_selectors(listed: Spokes) -> dict[str, str]:
    """Return the selector of each spoke with a valid name in a hub's list."""
    return {
        spoke.node: spoke.selector if may_select(spoke.selector, spoke.node) and spoke.selector else spoke.node
        for spoke in listed.spokes[:MAX_SPOKES]
        if rights.is_node_name(spoke.node)
    }


def _prefer_direct(direct: NodeListing, through_hub: NodeListing) -> NodeListing:
    """Combine the two listings of a colleague's node that is a peer too. Mail for it takes the direct link."""
    is_hub = through_hub.colleague == direct.answer.node
    if is_hub and direct.answer.status == QueryStatus.OK and through_hub.answer.status != QueryStatus.OK:
        direct.answer["detail"] = f"its spokes are not listed: {through_hub.answer.detail}"
    if through_hub.answer.status == QueryStatus.OK:  # the colleague's hub has counted for all its boxes
        direct = direct._replace(omitted=through_hub.omitted)
    return direct._replace(colleague=through_hub.colleague)
