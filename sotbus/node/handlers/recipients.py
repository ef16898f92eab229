"""The listing of recipients.

A local agent gets the recipients of all nodes. A peer gets only those of this node that it is allowed to see.
"""

from __future__ import annotations

import json
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from sotbus.client.session.mail import SessionMailbox
from sotbus.errors import BadRequest, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.links import public
from sotbus.links.listing import NodeListing, list_nodes
from sotbus.state.paging import Paging
from sotbus.state.sessions.shortest import ShortestAddresses
from sotbus.state.values import in_thread
from sotbus.wire.address import Address, Name
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.listing import EVERYBODY, Filter, ListStatus, live_first, service_state
from sotbus.wire.resolve.local import claims_on, rank
from sotbus.wire.results import Listed, NodeAnswer, Recipients

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.client.session.client import Client
    from sotbus.client.session.status import Status
    from sotbus.config.peers import Peer
    from sotbus.links.routing import Router
    from sotbus.state.sessions.registry_view import RegistrySnapshot
    from sotbus.supervision.overview_rows import LocalSessions
    from sotbus.wire.address import Instance
    from sotbus.wire.resolve.directory import Claim

THREADS = 4

PAGE = 1000
"""Maximum number of recipients in one response, because a frame is limited to 1 MiB."""

PAGE_BYTES = 700_000
"""Maximum size of the recipients in one response, which long summaries can reach before ``PAGE``."""


class _WholeList(NamedTuple):
    """The recipients of all pages, and what the details of a page are made from."""

    rows: list[Listed]
    omitted: int
    agents: Mapping[str, Any]
    shortest: ShortestAddresses
    answers: list[NodeAnswer]
    statuses: dict[str, Status]


class _PeerList(NamedTuple):
    """The same for a peer, which gets only the recipients of this node."""

    rows: list[Listed]
    omitted: int
    agents: Mapping[str, Any]
    statuses: dict[str, Status]


class Roster:
    """The handler of requests that list recipients. Deadlines use trio's clock.

    :param clients: the folder client for each kind of mailbox.
    """

    def __init__(self, router: Router, clients: Mapping[RecipientKind, Client], sessions: LocalSessions) -> None:
        self._router = router
        self._recipients = router.recipients
        self._clients = clients
        self._sessions = sessions
        self._threads = trio.CapacityLimiter(THREADS)
        self._paging: Paging[_WholeList] = Paging()
        self._peer_paging: Paging[_PeerList] = Paging()

    async def for_agent(self, selector: str, skip: int, deadline: float, wanted: Filter = EVERYBODY) -> Recipients:
        """Return a page of the recipients of all nodes, or of the nodes that match ``selector``.

        *Errors*: UnknownNode.
        """
        key = (selector, wanted.key)
        whole = self._paging.find(key, skip) or await self._list_all(selector, deadline, wanted)
        page = _page(whole.rows, skip, whole.omitted)

        def add_details() -> None:
            own = [listed for listed in page.recipients if listed.address.partition("@")[2] == self._recipients.node]
            self._add_unread([listed for listed in own if listed.parked])
            self._sessions.with_states(own, whole.agents, whole.statuses)
            whole.shortest.add_to(page.recipients)
            _fit(page)

        await in_thread(add_details, deadline - trio.current_time(), self._threads)
        self._paging.note_page(key, whole, has_more=page.more)
        if self._router.links.federated:
            page["nodes"] = whole.answers
        return page

    async def _list_all(self, selector: str, deadline: float, wanted: Filter) -> _WholeList:
        here, links = self._recipients.node, self._router.links
        view = self._router.nodes
        direct = view.select(selector) if selector else [here, *sorted(links.federated)]
        snapshot = await self._router.snapshot(deadline, since=trio.current_time())  # the caller may have just joined
        rows, omitted = await self._own(snapshot, deadline, wanted) if here in direct else ([], 0)
        if not wanted.name:
            rows = [row for row in rows if not self._sessions.has_copy(row)]
        peers = [node for node in direct if node != here]
        if not selector:
            found = await view.spokes.with_peers(peers, deadline, wanted)
        elif direct:
            found = await list_nodes(links, peers, deadline, wanted=wanted, states=True)
        elif not (found := await view.spokes.selected(selector, deadline, wanted)):
            raise view.unknown(selector)
        nodes = list(dict.fromkeys([*direct, *found]))
        if snapshot.guest and links.hub in found and found[links.hub].answer.status == QueryStatus.OK:
            rows = [listed for listed in rows if listed.kind != RecipientKind.HANDLE]  # the folder's hub lists them
        own_rows = list(rows)
        rows += (row for node in nodes if node != here for row in found[node].rows)
        omitted += sum(listed.omitted for listed in found.values())
        is_whole = here in nodes and not (wanted.name or wanted.topic) and wanted.status in ("", ListStatus.LIVE)
        is_whole &= all(node in found and found[node].answer.status == QueryStatus.OK for node in links.in_view)
        selectors = {node: view.selector(node) for node in nodes}
        host = (snapshot.guest and links.hub) or ""
        folder_nodes = (here, host, view.spokes.hub)
        colleagues = {node: listing.colleague for node, listing in found.items()}

        def name_rows() -> ShortestAddresses:
            self._recipients.confirm_labels(own_rows, snapshot.agents, self._router.is_live)
            return ShortestAddresses(
                rows, here, links.in_view, is_whole, folder_nodes, selectors.__getitem__, self._expand, host, colleagues
            )

        shortest = await in_thread(name_rows, deadline - trio.current_time(), self._threads)
        for listing in found.values():
            view.spokes.mark(listing)
        answers = [
            found[node].answer if node != here else NodeAnswer(node=here, status=QueryStatus.OK) for node in nodes
        ]
        await self._sessions.ask_wakers()
        return _WholeList(live_first(rows), omitted, snapshot.agents, shortest, answers, {})

    async def for_peer(
        self, peer: Peer, skip: int, deadline: float, wanted: Filter = EVERYBODY, *, states: bool = False
    ) -> Recipients:
        """Return a page of this node's recipients that a peer may see.

        :param states: include each recipient's details; see :class:`PeerRecipients`.
        """
        key = (peer, wanted.key, states)
        whole = self._peer_paging.find(key, skip) or await self._list_for_peer(peer, deadline, wanted, states=states)
        page = _page(whole.rows, skip, whole.omitted)

        def add_details() -> None:
            self._sessions.with_states(page.recipients, whole.agents, whole.statuses)
            self._recipients.confirm_labels(page.recipients, whole.agents, self._router.is_live)
            _fit(page)

        if states:
            await in_thread(add_details, deadline - trio.current_time(), self._threads)
        self._peer_paging.note_page(key, whole, has_more=page.more)
        return page

    async def _list_for_peer(self, peer: Peer, deadline: float, wanted: Filter, *, states: bool) -> _PeerList:
        snapshot = await self._router.snapshot(deadline, since=trio.current_time())
        is_limited = peer.targets is not None  # such a peer must not learn even the number of hidden recipients
        fetched = wanted if peer.same_user else public.widen_filter(wanted)
        rows, omitted = await self._own(snapshot, deadline, EVERYBODY if is_limited else fetched)
        if not peer.same_user:
            rows = public.filter_rows(rows)
        if snapshot.guest:
            rows = _without_handles(rows)
        rows, more_omitted = wanted.apply(self._visible(peer, rows, snapshot))
        if states:
            await self._sessions.ask_wakers()
        return _PeerList(rows, omitted + more_omitted, snapshot.agents, {})

    async def list_here(self, deadline: float, wanted: Filter, *, states: bool) -> NodeListing:
        """List this node's own recipients, with all handles of its comm folder. *Errors*: SotbusError."""
        snapshot = await self._router.snapshot(deadline, since=trio.current_time())
        rows, omitted = await self._own(snapshot, deadline, wanted)
        if states:
            add_states = partial(self._sessions.with_states, rows, snapshot.agents, {})
            await in_thread(add_states, deadline - trio.current_time(), self._threads)
        return NodeListing(NodeAnswer(node=self._recipients.node, status=QueryStatus.OK), rows, omitted)

    async def matches(self, peer: Peer, wanted: Instance | Name, deadline: float, *, named: bool = False) -> Recipients:
        """Return the local recipients that best match a name or an ID, limited to those that ``peer`` may send to.

        A registered service can match even if it is not running.

        :param named: see :class:`PeerRecipients`.
        """
        if named:
            await self._router.read_renames(deadline)
        else:
            await self._router.confirm_label(Address(wanted), deadline)
        snapshot = await self._router.snapshot(deadline)
        directory = self._recipients.directory(snapshot.agents, self._router.is_live, is_public=not peer.same_user)
        claims = claims_on(wanted, directory)
        _, best = rank(wanted, (claim for claim in claims if named or _is_own(claim.kind, snapshot)))
        rows = list(map(_describe_claim, best))
        for row in rows:
            if row.kind == RecipientKind.HANDLE:
                entry = Entry.find_or_empty(snapshot.agents, str(wanted))
                row["instance"] = entry.instance
                if not entry.is_on(self._router.host):
                    row["host"] = entry.host
        return Recipients(recipients=self._visible(peer, rows, snapshot))

    def _expand(self, name: str) -> str:
        return str(self._recipients.person.expand(Address(Name(name))))

    def _visible(self, peer: Peer, rows: list[Listed], snapshot: RegistrySnapshot) -> list[Listed]:
        """Return the recipients in ``rows`` that the node ``peer`` may send to."""
        return [row for row in rows if self._router.is_target(peer, row.kind, row.address.partition("@")[0], snapshot)]

    async def _own(self, snapshot: RegistrySnapshot, deadline: float, wanted: Filter) -> tuple[list[Listed], int]:
        work = partial(self._recipients.selected, snapshot.agents, self._router.is_live, wanted)
        return await in_thread(work, deadline - trio.current_time(), self._threads)

    def _add_unread(self, parked: list[Listed]) -> None:
        """Add the unread count and the time of the oldest unread message to each parked (closed) session's row.

        A row is left unchanged if its mailbox cannot be read now.
        """
        for row in parked:
            with suppress(SotbusError):
                backlog = self._sessions.unread.summaries.get(
                    SessionMailbox(self._clients[row.kind], row.address.partition("@")[0])
                )
                if backlog is not None and backlog.unread:
                    row.update(unread=backlog.unread, unread_since=backlog.oldest)


def _describe_claim(claim: Claim) -> Listed:
    address = str(Address(claim.recipient, claim.node))
    row = Listed(kind=claim.kind, address=address, label=claim.label, live=claim.live, parked=claim.parked)
    if claim.is_up is not None:
        row["state"] = service_state(is_up=claim.is_up)
    return row


def _is_own(kind: RecipientKind, snapshot: RegistrySnapshot) -> bool:
    """Check whether this node lists a kind of recipient to its peers. A comm folder's owner lists its handles."""
    return kind != RecipientKind.HANDLE or not snapshot.guest


def _without_handles(rows: list[Listed]) -> list[Listed]:
    """Return a guest's rows for a peer. The comm folder's owner lists the handles, so each session names its own."""
    handles = {row.instance: row.address.partition("@")[0] for row in rows if row.kind == RecipientKind.HANDLE}
    others = [row for row in rows if row.kind != RecipientKind.HANDLE]
    for row in others:
        if row.live and (handle := handles.get(row.address.partition("@")[0])):
            row["handle"] = handle
    return others


def confirm_topic(page: Recipients, wanted: Filter) -> Recipients:
    """Repeat a peer's topic in the response. The peer may check that the list was filtered by it."""
    if wanted.topic:
        page["topic"] = wanted.topic
    return page


def fitted_page(rows: list[Listed], skip: int, omitted: int) -> Recipients:
    """Return the page of complete rows that begins at ``skip`` and fits into a response."""
    page = _page(rows, skip, omitted)
    _fit(page)
    return page


def _fit(page: Recipients) -> None:
    """Leave recipients to the next page until this one fits into a response."""
    while len(json.dumps(page.recipients)) > PAGE_BYTES:
        page.update(recipients=page.recipients[: len(page.recipients) // 2], more=True)


def _page(rows: list[Listed], skip: int, omitted: int) -> Recipients:
    if skip < 0:
        raise BadRequest("recipients: 'skip' must not be negative")
    copies = [Listed(**row) for row in rows[skip : skip + PAGE]]  # others may page through the same list
    page = Recipients(recipients=copies, more=len(rows) > skip + PAGE)
    if omitted:
        page["omitted"] = omitted
    return page
