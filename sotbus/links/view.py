"""The resolution of addresses across nodes: choosing a node by name, asking peers, and caching their answers."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

import trio

from sotbus.config.all_boxes import is_named_for
from sotbus.errors import SotbusError
from sotbus.folder.registry.handles import is_handle
from sotbus.links.colleagues import missing_grant
from sotbus.links.links import LIST_S
from sotbus.links.listing import list_node
from sotbus.links.lookup import Lookup
from sotbus.links.spokes import OtherSpokes
from sotbus.machine.text import bounded, did_you_mean
from sotbus.wire.address import Address, Instance, Name
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.peer_operations import PeerSpokeMatches
from sotbus.wire.resolve.directory import Claim
from sotbus.wire.resolve.errors import LIST_HINT, Ambiguous, Unavailable, UnknownNode, unlisted
from sotbus.wire.resolve.local import ResolvedTarget, ResolveResult, rank
from sotbus.wire.resolve.nodes import KnownNode, select, similar_nodes
from sotbus.wire.resolve.view import choose, claim_address, looked_up

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.config.peers import Peer
    from sotbus.links.links import Links
    from sotbus.links.name_exchange import NameExchange
    from sotbus.wire.address import Recipient

CACHED_S = 60.0
"""Seconds for which this node remembers which peer runs a session, so that sends to its ID skip the lookup.

Using a cached entry does not extend its life.
"""

MAX_CACHED = 10_000

REFRESH_S = 1.0
"""Seconds that a send waits for the hub's list of spokes, before it relies on the stored one."""

LAST_SEEN_S = 0.5
"""Seconds that the hub has to say from memory which spoke has a name. A link that was just cut still looks up."""

HANDLE_HINT = "'sotbus send @HANDLE TEXT' works across linked boxes"


def remote(address: Address, peer: str) -> ResolvedTarget:
    """Build the destination for an address that another node will resolve.

    ``peer`` is that node, or a node that forwards to it.
    """
    return ResolvedTarget(RecipientKind.REMOTE, address, node=peer)


class View:
    """The resolver for addresses on other nodes. Use it in the trio thread; deadlines use trio's clock."""

    def __init__(self, own: KnownNode, links: Links, names: NameExchange) -> None:
        self.names = names
        self._own = own
        self._links = links
        self._cache: dict[str, tuple[ResolvedTarget, float]] = {}
        self._cached_for = links.peers
        self.spokes = OtherSpokes(links, self.select, own.user)

    def select(self, selector: str, *, nicknames: bool = True) -> list[str]:
        """Return the names of the nodes that match ``selector``, the part of an address after the ``@``.

        The candidates are this node and the peers that can be reached by address.

        :param nicknames: false for another node's selector. Only a nickname that is an own box's host counts then.
        """
        known = [_as_known(peer, nicknames) for peer in self._links.spelt_as(selector) if peer.is_federated]
        return select(selector, [self._own, *known])

    def select_own(self, selector: str) -> list[str]:
        """Return the nodes that match a name or a host, leaving out those of colleagues."""
        peers = self._links.federated.values()
        known = [KnownNode(peer.user, peer.host) for peer in peers if not peer.is_colleague]
        return select(selector, [self._own, *known])

    def candidates(self, selector: str, *, nicknames: bool = True) -> list[str]:
        """Return the result of :meth:`select`, and on the host of a colleague's node also this user's spokes there."""
        nodes = self.select(selector, nicknames=nicknames)
        if self._is_colleagues_host(selector, nodes):
            return list(dict.fromkeys([*self.spokes.on_host(selector), *nodes]))
        return nodes

    async def refresh_candidates(self, selector: str, deadline: float) -> None:
        """Ask the hub for its spokes, if a new one could change the result of :meth:`candidates`."""
        if self._links.hub and self._is_colleagues_host(selector, self.select(selector)):
            await self.spokes.refresh(min(deadline, trio.current_time() + REFRESH_S))

    def _is_colleagues_host(self, selector: str, selected: list[str]) -> bool:
        """Check whether a selector has matched a colleague's node by its host, not by its name or nickname."""
        host = selector.lower()
        for peer in filter(None, map(self._links.federated.get, selected)):
            is_nickname = host == (peer.nickname or "").lower()
            if peer.is_colleague and peer.host.lower() == host and not is_nickname:
                return True
        return False

    def selector(self, node: str) -> str:
        """Return the shortest text that selects a node after the ``@``: its nickname, its host or its name."""
        if through_hub := self.spokes.selector(node):
            return through_hub
        peer = self._links.federated.get(node)
        shorter = (peer.nickname, peer.host) if peer else (self._own.host,)
        if peer and peer.all_boxes:  # the host alone would look like one of this user's boxes
            shorter = (peer.nickname or node,)
        return min((*(text for text in shorter if text and self.candidates(text) == [node]), node), key=len)

    def unknown(self, selector: str) -> UnknownNode:
        """Build the error for an address whose part after the ``@`` matches no node, with a hint on what to do."""
        links, hint = self._links, f"this node is {self._own.name}"
        if ungranted := self._behind_colleague(selector):
            return ungranted
        if named := select(selector, [KnownNode(peer.user, peer.host) for peer in links.peers.values()]):
            hint += f"; run 'sotbus link' to enable addresses on the link to {named[0]}; {HANDLE_HINT}"
        elif other := self._sot_comm_hint(selector):
            hint += f"; {other}"
        elif links.colleagues:
            hint += f"; name a colleague's box as USER.HOST; {LIST_HINT}"
        elif self.spokes.hub:
            hint += f"; its hub {self.spokes.hub} has no such spoke of yours"
        elif self.spokes.remedy:
            hint += f"; to list the other spokes of {links.hub}, {self.spokes.remedy}"
        elif links.default_route:
            hint += f"; {links.default_route} forwards mail for NAME@{selector}, but cannot list its recipients"
        elif links.federated:
            hint += "; run 'sotbus peers' to list the others"
        elif links.peers:
            hint += f"; {HANDLE_HINT}"
        return UnknownNode(f"unknown node {selector}", hint=did_you_mean(self.similar(selector), hint))

    def similar(self, selector: str) -> list[str]:
        """Return the selectors that an unknown one may mean. They are for this user, never for a peer."""
        known = [self._own, *(_as_known(peer, nicknames=True) for peer in self._links.federated.values())]
        for name in self.spokes.known_names():
            user, _, host = name.rpartition(".")
            known.append(KnownNode(user, host))
        return [] if select(selector, known) else similar_nodes(selector, known)

    async def check_spelling(self, to: ResolvedTarget, deadline: float) -> None:
        """Check the host of an address that the hub will resolve only later, when nobody is there to see an error.

        *Errors*: UnknownNode if the hub lists no such spoke, but a similar node is known. A full name always passes.
        """
        assert isinstance(to.address, Address)
        selector = to.address.node
        if "." in selector or not self.spokes.hub or not self.similar(selector):
            return
        await self.spokes.refresh(min(deadline, trio.current_time() + REFRESH_S))
        if self.similar(selector):
            raise self.unknown(selector)

    def _behind_colleague(self, selector: str) -> UnknownNode | None:
        """Build the error for an unknown node of a colleague with whom this hub has not linked all boxes."""
        links = self._links
        if links.hub or links.colleague_for(selector) or any(peer.is_called(selector) for peer in links.peers.values()):
            return None
        for peer in links.federated.values():
            if peer.is_colleague and peer.user != self._own.user and is_named_for(selector, peer.user):
                why = missing_grant(self._own.name, peer.name)
                return UnknownNode(f"unknown node {selector}; {why}", hint=why.hint)
        return None

    def _sot_comm_hint(self, selector: str) -> str:
        hosts = {daemon.host.lower() for daemon in self._links.linked_daemons().values()}
        return f"{selector} runs sot-comm, which has no addresses; {HANDLE_HINT}" if selector.lower() in hosts else ""

    def explicit(self, address: Address, *, forwarding: bool = False) -> ResolvedTarget | None:
        """Return the destination for a ``NAME@NODE`` address, or None if ``NODE`` is this node.

        Mail for an unknown ``NODE`` goes to the colleague's hub that speaks for it, or else to the default route.

        :param forwarding: true if the request comes from another node. This node's nicknames for its peers and its
            default route are then not used.

        *Errors*: Ambiguous, UnknownNode.
        """
        nodes, route = self.candidates(address.node, nicknames=not forwarding), self._links.default_route
        if len(nodes) > 1:
            candidates = [Address(address.recipient, node) for node in nodes]
            raise Ambiguous(f"{len(nodes)} nodes are on the host {address.node}", candidates)
        if nodes:
            return None if nodes[0] == self._own.name else remote(Address(address.recipient, nodes[0]), nodes[0])
        if hub := self._links.colleague_for(address.node):
            return remote(address, hub.name)
        if forwarding:
            hint = self._sot_comm_hint(address.node) or LIST_HINT
            raise self._behind_colleague(address.node) or UnknownNode(f"unknown node {address.node}", hint=hint)
        if route is None:
            raise self.unknown(address.node)
        return remote(address, route)

    async def inspect(self, to: ResolvedTarget, deadline: float) -> ResolveResult:
        """Resolve a ``NAME@NODE`` address for ``sotbus resolve``, by asking ``NODE`` for its matching recipients.

        A send does not ask first: it lets ``NODE`` resolve the name.
        """
        assert isinstance(to.address, Address)
        wanted, node, deadline = to.address.recipient, to.address.node, min(deadline, trio.current_time() + LIST_S)
        if node != to.node:
            carrier = "its hub" if self._links.colleague_for(node) else "the default route"
            return ResolveResult(to, [("node", f"not a peer; a send would be forwarded by {carrier} {to.node}")])
        listing = await list_node(self._links, node, deadline, str(looked_up(wanted)), named=True)
        steps = [_step(node, listing.claims(), listing.answer.detail)]
        if listing.answer.status != QueryStatus.OK:
            down = Unavailable(f"cannot query {node} ({listing.answer.detail})")
            return ResolveResult(to if self._links.is_up(node) else down, steps)
        rule, best = rank(looked_up(wanted), listing.claims())
        if rule is None:
            return ResolveResult(unlisted(f"{node} has no recipient {bounded(str(wanted))}"), steps)
        return _resolution(wanted, choose(wanted, node, rule, best), [*steps, ("rule", rule)])

    async def decide(
        self, wanted: Recipient, claims: Sequence[Claim], deadline: float, is_guest: bool
    ) -> tuple[ResolveResult, bool]:
        """Resolve a name or ID that has no ``@node``, by asking other nodes.

        This node's own recipients are candidates too. Return the result, and whether all the best matches are on this
        node. If they are, the caller makes the final choice by resolving the name locally.

        ``claims`` and ``is_guest`` are as for :class:`Lookup`.
        """
        lookup = Lookup(self._links, self.spokes.hub, self._own.name, wanted, claims, deadline, is_guest=is_guest)
        decision = await lookup.run()
        heard = lookup.answers
        for answer in heard:
            if not (answer.failure or self._links.known_names.is_listed(answer.node)):
                self.names.request_list(answer.node)  # the attempt when its link came up has failed
        steps = [_step(one.node, one.claims, one.failure) for one in heard] + [("rule", decision.rule)]
        found = _resolution(wanted, decision.outcome, steps)
        found.unreachable = decision.unreachable
        if isinstance(found.outcome, ResolvedTarget) and found.outcome.node not in self._links.federated:
            found.outcome = replace(found.outcome, node=self.spokes.hub)
        chosen = [decision.outcome] if isinstance(decision.outcome, Claim) else decision.best
        return found, bool(chosen) and all(one in heard[0].claims for one in chosen)

    def not_found_hint(self, wanted: Recipient, error: SotbusError) -> str:
        """Return the hint for a name or ID that no node is known to have: other ways to address the recipient."""
        links, hub = self._links, self.spokes.hub
        failed = error.nodes if isinstance(error, Unavailable) else ()
        behind = self.spokes.known_names() if hub in failed or not links.is_up(hub) else []
        if behind:
            box = self.selector(behind[0]) if len(behind) == 1 else "BOX"
            where = box if len(behind) == 1 else "another of your boxes"
            return f"send to {bounded(str(wanted))}@{box} if it is on {where}; that mail waits until {hub} is back"
        if failed:
            return f"no box was last seen to have such a handle or service; {LIST_HINT}"
        if links.default_route is None and len(links.in_view) == len(links.federated):
            return LIST_HINT
        if isinstance(wanted, Name):
            return f"if it is on a box that is off or is not yours, use {bounded(wanted.text)}@NODE; {LIST_HINT}"
        return f"if it is outside this node's view, use {bounded(str(wanted))}@NODE; {LIST_HINT}"

    async def find_last_seen(self, name: str) -> list[str]:
        """Return the user's other nodes that were last seen with a handle or service. Only a connected hub is asked."""
        links, hub = self._links, self.spokes.hub
        nodes = [node for node, peer in links.peers.items() if peer.same_user and links.known_names.had(node, name)]
        behind = self.spokes.known_names()
        if not nodes and behind and links.is_up(hub) and is_handle(name):
            with suppress(SotbusError):
                page = await links.call(hub, PeerSpokeMatches(name, last_seen=True), LAST_SEEN_S)
                nodes = [answer.node for answer in page.nodes if answer.node in behind]
        return nodes

    def cached(self, to: str) -> ResolvedTarget | None:
        """Return the cached destination of a session ID that was recently found running on a peer, or None."""
        if self._cached_for is not self._links.peers:  # the peers file was read again
            self._cache, self._cached_for = {}, self._links.peers
        if not self._cache:
            return None
        destination, until = self._cache.get(to.lower(), (None, 0.0))
        return destination if trio.current_time() < until else None

    def remember(self, to: str, found: ResolveResult) -> None:
        """Cache a message's destination, if ``to`` is a session ID without ``@node`` that a peer listed as running."""
        if found.claim is None or not found.claim.live or not isinstance(found.claim.recipient, Instance):
            return
        if to.lower() == str(found.claim.recipient):
            self.forget(to)
            self._cache[to.lower()] = found.destination(), trio.current_time() + CACHED_S
            if len(self._cache) > MAX_CACHED:
                del self._cache[next(iter(self._cache))]

    def forget(self, to: str) -> None:
        self._cache.pop(to.lower(), None)


def _resolution(wanted: Recipient, outcome: Claim | SotbusError, steps: list[tuple[str, str]]) -> ResolveResult:
    if isinstance(outcome, SotbusError):
        return ResolveResult(outcome, steps)
    return ResolveResult(remote(claim_address(outcome, wanted), outcome.node), steps, claim=outcome)


def _step(node: str, claims: Sequence[Claim], failure: str) -> tuple[str, str]:
    """Summarise one node's answer as a step in the output of ``sotbus resolve``."""
    if failure:
        return node, f"query failed ({failure})"
    listed = [f"{claim.kind} {claim.recipient} ({_describe_state(claim)})" for claim in claims]
    return node, ", ".join(listed) or "no match"


def _describe_state(claim: Claim) -> str:
    if claim.is_up is False:
        return "down"
    if claim.live:
        return "live"
    return "parked" if claim.parked else "down"


def _as_known(peer: Peer, nicknames: bool) -> KnownNode:
    nickname = peer.nickname or ""
    is_own_host = nickname.lower() == peer.host.lower() and not peer.is_colleague
    return KnownNode(peer.user, peer.host, nickname if nicknames or is_own_host else "")
