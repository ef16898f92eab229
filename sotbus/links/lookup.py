"""The search for a name or an ID without ``@node``: which nodes are asked, and when (docs/addressing.md).

:mod:`sotbus.wire.resolve.view` decides on their answers.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.errors import SotbusError
from sotbus.links import rights
from sotbus.links.links import LIST_S
from sotbus.links.listing import MAX_DETAIL, NodeListing, checked_row, list_node, list_nodes
from sotbus.wire.address import Name
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.peer_operations import PeerSpokeMatches
from sotbus.wire.resolve.errors import NotFound, Unavailable
from sotbus.wire.resolve.view import (
    OWN_USER,
    Decision,
    NodeClaims,
    decide,
    decide_beyond,
    decide_own,
    is_lacking,
    looked_up,
)
from sotbus.wire.results import NodeAnswer

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from sotbus.links.links import Links
    from sotbus.wire.address import Recipient
    from sotbus.wire.resolve.directory import Claim
    from sotbus.wire.results import Listed

ROAMING_S = 1.0
"""Seconds that a box outside the view has for an answer on which little depends.

Such a box is usually a laptop, whose link still looks up for a while after it falls asleep.
"""


class Lookup:
    """One search. ``answers`` has what each node said, beginning with this one.

    :param hub: the user's own hub, if mail for other spokes goes there; otherwise ``""``.
    :param claims: the matching recipients of this node.
    :param is_guest: true if this box mounts the registry of another box. If that is the hub, both nodes list the same
        handles, which must be counted only once.
    :param deadline: on trio's clock.
    """

    def __init__(
        self,
        links: Links,
        hub: str,
        here: str,
        wanted: Recipient,
        claims: Sequence[Claim],
        deadline: float,
        *,
        is_guest: bool,
    ) -> None:
        self._links = links
        self._hub = hub
        self._here = here
        self._wanted = wanted
        self._text = str(looked_up(wanted))
        self._claims = claims
        self._deadline = deadline
        self._folder_hub = links.hub if is_guest else None
        # A node's name does not prove its user. So without a certificate, each key counts as a separate user.
        self._users = {
            name: OWN_USER if peer.same_user else peer.owner or peer.public_key or name
            for name, peer in links.in_view.items()
        }
        self._own = {name for name, user in self._users.items() if user == OWN_USER}
        self.answers: list[NodeClaims] = []

    async def run(self) -> Decision:
        if isinstance(self._wanted, Name):
            return await self._find_name(self._wanted)
        return await self._find_id()

    async def _find_id(self) -> Decision:
        def is_own(found: dict[str, NodeListing]) -> bool:
            return decide_own(self._wanted, self._here, self._read(found)) is not None

        def is_decided(found: dict[str, NodeListing]) -> bool:
            return self._own <= found.keys() and is_own(found)

        asked = self._own if is_own({}) else self._users  # do not reveal a local ID to other users' nodes
        self.answers = self._read(await list_nodes(self._links, asked, self._deadline, self._text, is_decided))
        return decide(self._wanted, self._here, self.answers)

    async def _find_name(self, name: Name) -> Decision:
        """Ask the nodes that matter for a handle. Search more thoroughly only before refusing the name."""
        skipped = {node for node in self._users if not self._links.is_up(node) and self._had(node) is False}
        found = {node: _down(node) for node in skipped}
        found |= await self._ask(self._users.keys() - skipped)
        if not self._claims:
            found = await _ask_guests(self._links, found, self._text, self._deadline)
        decision = await self._decide(name, found)
        if isinstance(decision.outcome, Unavailable) and skipped.issuperset(decision.outcome.nodes):
            found |= await self._ask(skipped)  # a request makes the transport dial at once
            return await self._decide(name, found)
        if isinstance(decision.outcome, NotFound) and self._own:
            again = await self._ask(self._own, named=True)  # a session may have been renamed a moment ago
            labelled = {node: listing for node, listing in again.items() if any(row.label for row in listing.rows)}
            if labelled:
                return await self._decide(name, found | labelled)
        return decision

    async def _ask(self, nodes: Iterable[str], *, named: bool = False) -> dict[str, NodeListing]:
        found = await list_nodes(self._links, nodes, self._deadline, self._text, named=named)
        if not named:
            for listing in found.values():
                _remember(self._links, self._text, listing)
        return found

    async def _decide(self, name: Name, found: dict[str, NodeListing]) -> Decision:
        in_view = self._read(found)
        self.answers = in_view
        if not is_lacking(name, in_view):
            return decide(name, self._here, in_view)
        beyond = [_answer(listing, had=True) for listing in await self._ask_beyond(found)]
        self.answers = [*in_view, *beyond]
        return decide_beyond(name, self._here, in_view, beyond)

    async def _ask_beyond(self, found: dict[str, NodeListing]) -> list[NodeListing]:
        """Ask the user's boxes outside the view. Return their listings as :func:`ask_own_boxes` does."""
        links, hub = self._links, self._hub
        outside = [name for name, peer in links.federated.items() if peer.same_user and not peer.in_view]
        listings: list[NodeListing] = []

        async def ask_hub() -> None:
            listings.extend(await self._ask_spokes(hub))

        async with trio.open_nursery() as nursery:
            if hub and (hub not in found or found[hub].answer.status == QueryStatus.OK):
                nursery.start_soon(ask_hub)
            listings.extend(await ask_own_boxes(links, outside, self._text, self._deadline))
        listings = [listing for listing in _without_repeats(listings) if listing.rows or self._blocks(listing)]
        return sorted(listings, key=lambda listing: listing.answer.node)

    def _blocks(self, listing: NodeListing) -> bool:
        return listing.answer.status != QueryStatus.OK and self._had(listing.answer.node) is not False

    async def _ask_spokes(self, hub: str) -> list[NodeListing]:
        """Ask the hub for the matches on its other spokes, except those to which this node has a link."""
        try:
            page = await self._links.call(hub, PeerSpokeMatches(self._text), self._deadline - trio.current_time())
        except SotbusError:
            return []
        listings = []
        for answer in page.nodes:
            node = answer.node
            if not rights.is_node_name(node) or node == self._here or node in self._links.federated:
                continue
            if answer.status == QueryStatus.OK:
                rows = filter(None, (checked_row(row, node, False) for row in page.recipients))
                listings.append(NodeListing(NodeAnswer(node=node, status=QueryStatus.OK), list(rows)))
            else:
                listings.append(_down(node, answer.detail[:MAX_DETAIL] or "no reason given"))
        return listings

    def _had(self, node: str) -> bool | None:
        return self._links.known_names.had(node, self._text, handles=node != self._folder_hub)

    def _read(self, found: dict[str, NodeListing]) -> list[NodeClaims]:
        """Return this node's answer, and those of the view."""
        hub = found.get(self._folder_hub or "")
        handles = {claim.recipient for claim in self._claims if claim.kind == RecipientKind.HANDLE}
        twice = (
            [claim for claim in hub.claims() if claim.kind == RecipientKind.HANDLE and claim.recipient in handles]
            if hub
            else []
        )
        owner = twice[0].node if twice else self._here
        own = [claim._replace(node=owner) if claim.kind == RecipientKind.HANDLE else claim for claim in self._claims]
        answers = [NodeClaims(self._here, OWN_USER, own)]
        for node, listing in sorted(found.items()):
            claims = [claim for claim in listing.claims() if claim not in twice]
            had = self._had(node) if listing.answer.detail else None
            answers.append(NodeClaims(node, self._users[node], claims, listing.answer.detail, had))
        return answers


async def ask_own_boxes(links: Links, nodes: Iterable[str], name: str, deadline: float) -> list[NodeListing]:
    """Ask these peers concurrently for their matches for a name that the asker's view lacks.

    A peer that cannot be asked is in the result only if it was last seen to have the name.
    """
    found: dict[str, NodeListing] = {}

    async def ask(node: str, *, had: bool) -> None:
        now = trio.current_time()
        bound_s = min(deadline - now, ROAMING_S if links.peers[node].roams and not had else LIST_S)
        listing = await list_node(links, node, now + bound_s, name)
        _remember(links, name, listing)
        if listing.answer.status == QueryStatus.OK or had:
            found[node] = listing

    async with trio.open_nursery() as nursery:
        for node in nodes:
            had = bool(links.known_names.had(node, name))
            if had or links.is_up(node):
                nursery.start_soon(partial(ask, node, had=had))
    return list((await _ask_guests(links, found, name, deadline)).values())


async def _ask_guests(
    links: Links, found: dict[str, NodeListing], name: str, deadline: float
) -> dict[str, NodeListing]:
    """Look for a handle on the guests of a comm folder whose owner, which lists their handles, may be off.

    Return ``found``, with the answer of the guest that runs the handle's session in place of the owner's.
    """
    own = {node for node, peer in links.federated.items() if peer.same_user}
    failed = {node for node, listing in found.items() if listing.answer.status != QueryStatus.OK}
    is_any_off = bool(failed & own) or not all(map(links.is_up, own - found.keys()))
    if not is_any_off or any(listing.rows for listing in found.values()):
        return found
    owners = [node for node in failed if links.known_names.had(node, name)]
    if len(owners) > 1 or any(links.known_names.had(node, name, handles=False) for node in owners):
        return found
    named = await list_nodes(links, own & (found.keys() - failed), deadline, name, named=True)
    homes = [node for node, listing in named.items() if any(map(_is_at_home, listing.rows))]
    if len(homes) != 1:
        return found
    others = {node: listing for node, listing in found.items() if node not in owners}
    return others | {homes[0]: named[homes[0]]}


def _without_repeats(listings: list[NodeListing]) -> list[NodeListing]:
    """Drop a guest's row for a handle that the owner of its comm folder has listed too."""
    on_guests = {row.instance for listing in listings for row in listing.rows if row.host and row.instance}
    return [
        listing._replace(rows=[row for row in listing.rows if not (_is_at_home(row) and row.instance in on_guests)])
        for listing in listings
    ]


def _is_at_home(row: Listed) -> bool:
    """Check whether a row is a handle that accepts mail, and whose session belongs to the box that has listed it."""
    return row.kind == RecipientKind.HANDLE and (row.live or row.parked) and not row.host


def _remember(links: Links, name: str, listing: NodeListing) -> None:
    node = listing.answer.node
    if listing.answer.status == QueryStatus.OK:
        links.known_names.note_one(node, name, listing.claims())
    elif listing.is_denied:  # what it once listed would never be corrected
        links.known_names.forget(node)


def _down(node: str, why: str = "not connected") -> NodeListing:
    return NodeListing(NodeAnswer(node=node, status=QueryStatus.UNREACHABLE, detail=why), [])


def _answer(listing: NodeListing, *, had: bool) -> NodeClaims:
    return NodeClaims(listing.answer.node, OWN_USER, listing.claims(), listing.answer.detail, had)
