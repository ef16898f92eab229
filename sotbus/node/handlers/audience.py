"""The choice of the recipients of a message to many, from each box's listing as it arrives (docs/topics.md).

Boxes that share a comm folder all list its handles. A session is left to the box on which it runs, which alone knows
whether it still does, and wakes it soonest. Only if that box cannot be asked does another take its place.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import trio

from sotbus.errors import BadRequest, SotbusError
from sotbus.links.listing import BoxQuery, NodeListing, failed, list_node
from sotbus.links.spokes import describe_missing_spokes
from sotbus.machine.text import seconds
from sotbus.wire.kinds import RecipientKind, Role
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.listing import SERVICE_STATES, Filter, ListStatus
from sotbus.wire.resolve.nodes import may_select
from sotbus.wire.results import NodeAnswer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from sotbus.config.peers import Peer
    from sotbus.links.routing import Router
    from sotbus.node.handlers.recipients import Roster
    from sotbus.state.values import Sender
    from sotbus.wire.fan_out import SendManyRequest
    from sotbus.wire.results import Listed

NO_ADDRESSES = "its link carries only mail for handles; run 'sotbus link' to enable addresses"

SOT_COMM = "it runs sot-comm, which cannot list its sessions"


class Addressee(NamedTuple):
    """A session or a service that gets a copy.

    :param address: where the copy goes: its handle or else its ID, and the node that has listed it.
    :param identity: the same address, whichever node has listed it.
    :param session: its session ID, or ``""``.
    :param owner: tells the sessions of different users apart; ``""`` for this user.
    :param home: the node on which it runs, if another node has listed it.
    """

    address: str
    identity: str
    session: str
    owner: str
    home: str = ""

    @property
    def retry_name(self) -> str:
        """The name under which a repeated send knows this recipient. Unlike a handle, a session's ID never moves."""
        return f"{self.session}@{self.owner}" if self.session else self.identity


class Audience:
    """The search for the recipients of one message. Trio thread only.

    ``retry_after_s`` has the seconds to wait for each box whose rate limit has refused its listing.

    :param choose: gets each recipient once, as soon as it is known. It must not block.

    *Errors*: BadRequest for an invalid topic.
    """

    def __init__(
        self,
        router: Router,
        roster: Roster,
        request: SendManyRequest,
        sender: Sender,
        choose: Callable[[Addressee], object],
    ) -> None:
        self.retry_after_s: dict[str, int] = {}
        self._router = router
        self._roster = roster
        self._links = router.links
        self._spokes = router.nodes.spokes
        self._here = router.recipients.node
        self._request = request
        self._wanted = Filter(ListStatus.LIVE, topic=request.topic or "")
        self._only_agents = request.topic is None
        self._choose = choose
        self._answers: dict[str, NodeAnswer] = {}
        self._unlisted_colleagues: dict[str, str] = {}  # for a colleague's hub, why it did not list its boxes
        self._left_to_home: list[Addressee] = []
        self._taken = {("", str(sender.recipient).partition("/")[0])}  # a subagent's parent may be waiting for it
        if sender.handle:
            self._taken.add(("", f"{sender.handle}@{self._here}"))

    async def search(self, bound_s: float) -> list[NodeAnswer]:
        """Ask the selected boxes concurrently, and return those that could not be asked within ``bound_s`` seconds.

        *Errors*: UnknownNode; BadRequest if the request names a colleague's box, but leaves out colleagues.
        """
        selector = self._request.node
        deadline = trio.current_time() + bound_s
        direct = self._router.nodes.select(selector) if selector else [self._here, *self._links.peers]
        problem = ""
        async with trio.open_nursery() as nursery:
            for node in filter(self._is_selected, direct):
                nursery.start_soon(self._ask, node, deadline)
            if not (selector and direct) or self._router.nodes.candidates(selector) != direct:
                query = BoxQuery(selector, deadline, self._wanted, self._take)
                query = query._replace(states=self._only_agents, colleagues=self._request.colleagues)
                problem = await self._spokes.ask(query)
        for answer in self._answers.values():
            if answer.status == QueryStatus.TIMEOUT:
                answer["detail"] = f"no answer within {seconds(bound_s)}"
        if not selector:
            self._note_missing_boxes(problem)
        elif not self._answers:
            raise self._explain_no_box(selector, direct, problem)
        for addressee in self._left_to_home:
            self._add(addressee)
        return [answer for answer in self._answers.values() if answer.detail]

    def _is_selected(self, node: str) -> bool:
        peer = self._links.peers.get(node)
        return peer is None or self._request.colleagues or not self._spokes.is_colleague(peer)

    async def _ask(self, node: str, deadline: float) -> None:
        """List this node or a peer."""
        peer = self._links.peers.get(node)
        if peer is None:
            try:
                listing = await self._roster.list_here(deadline, self._wanted, states=self._only_agents)
            except SotbusError as error:
                listing = failed(node, error)
        elif peer.is_federated:
            listing = await list_node(self._links, node, deadline, wanted=self._wanted, states=self._only_agents)
        elif self._shares_folder(peer):
            return
        else:
            listing = _unasked(node, NO_ADDRESSES)
        self._take([listing])

    def _shares_folder(self, peer: Peer) -> bool:
        """Check whether this node lists a peer's handles anyway."""
        snapshot = self._router.view.last
        is_guest = snapshot is not None and snapshot.guest
        return peer.role == Role.GUEST or (is_guest and peer.name == self._links.hub)

    def _take(self, listings: list[NodeListing]) -> None:
        """Choose the recipients in listings that have just arrived, and those that were waiting for them."""
        for listing in listings:
            self._spokes.mark(listing)
            earlier = self._answers.get(listing.answer.node)  # a colleague may be listed directly and by their hub
            if earlier is None or earlier.status != QueryStatus.OK:
                self._answers[listing.answer.node] = listing.answer
            if listing.retry_after_s:
                self.retry_after_s[listing.answer.node] = listing.retry_after_s
            if listing.colleague == listing.answer.node and listing.answer.status != QueryStatus.OK:
                self._unlisted_colleagues[listing.colleague] = listing.answer.detail
        found = [addressee for listing in listings for addressee in self._read(listing)]
        undecided = [*self._left_to_home, *found]
        self._left_to_home = []
        for addressee in undecided:
            if addressee.home and addressee.home not in self._answers:
                self._left_to_home.append(addressee)
            elif not addressee.home or self._answers[addressee.home].status != QueryStatus.OK:
                self._add(addressee)

    def _read(self, listing: NodeListing) -> Iterator[Addressee]:
        """Yield the recipients in one box's listing. Handles come first, so that they stand for their sessions."""
        node = listing.answer.node
        owner = node.partition(".")[0] if listing.answer.colleague else ""
        rows = [row for row in listing.rows if row.harness or not self._only_agents]
        for row in rows:
            if row.kind != RecipientKind.HANDLE:
                continue
            if not row.host:
                yield Addressee(row.address, row.address, row.instance, owner)
            elif not self._request.node:
                yield self._read_foreign_handle(row, owner)
        for row in rows:
            if row.kind == RecipientKind.INSTANCE:
                address = f"{row.handle}@{node}" if row.handle else row.address
                yield Addressee(address, address, row.address.partition("@")[0], owner)

    def _read_foreign_handle(self, row: Listed, owner: str) -> Addressee:
        """Describe a handle whose session is on another host of the listing node's comm folder."""
        handle, _, lister = row.address.partition("@")
        user = lister.partition(".")[0]
        known = (self._here, *self._links.federated, *self._spokes.known_names(), *self._answers)
        homes = [node for node in known if node.startswith(f"{user}.") and may_select(row.host, node)]
        peer = self._links.peers.get(lister)
        if not homes and peer is not None and peer.all_boxes:  # the list of all its boxes is still on its way
            homes = [f"{peer.user}.{row.host}"]
        if not homes:
            return Addressee(row.address, f"{handle}@{user}.{row.host}", row.instance, owner)
        is_session = bool(row.instance) and row.state not in SERVICE_STATES  # a guest lists nothing else
        return Addressee(row.address, f"{handle}@{homes[0]}", row.instance, owner, homes[0] if is_session else "")

    def _add(self, addressee: Addressee) -> None:
        names = {(addressee.owner, name) for name in (addressee.identity, addressee.session) if name}
        if self._taken.isdisjoint(names):
            self._choose(addressee)
        self._taken |= names

    def _note_missing_boxes(self, problem: str) -> None:
        """Record the boxes that cannot be listed: those of sot-comm, and the spokes that a hub did not name."""
        for name in (*self._links.linked_daemons(), *self._spokes.daemons):
            self._answers.setdefault(name, _unasked(name, SOT_COMM).answer)
        if problem and (hub := self._answers.get(self._links.hub or "")) is not None:
            hub["detail"] = describe_missing_spokes(hub, problem)
        for name, why in self._unlisted_colleagues.items():
            # it has listed its own sessions over the direct link
            if (answer := self._answers[name]).status == QueryStatus.OK:
                answer["detail"] = describe_missing_spokes(answer, why)

    def _explain_no_box(self, selector: str, direct: list[str], problem: str) -> SotbusError:
        if not self._request.colleagues and (direct or self._spokes.may_be_colleagues(selector)):
            return BadRequest(f"{selector} is a colleague's box; nothing was sent", hint="add --colleagues")
        if problem:
            return self._spokes.not_listed(selector, problem)
        return self._router.nodes.unknown(selector)


def _unasked(node: str, why: str) -> NodeListing:
    return NodeListing(NodeAnswer(node=node, status=QueryStatus.UNREACHABLE, detail=why), [])
