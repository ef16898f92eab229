"""Queries for the recipients of other nodes.

The answers are not trusted. An entry for a recipient on a third node is dropped, and a list that is too long makes the
query to that node fail.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import trio

from sotbus.config.key import is_dotted
from sotbus.errors import BadRequest, Refused, SotbusError
from sotbus.folder.registry.handles import is_handle
from sotbus.links.links import LIST_S
from sotbus.machine.text import seconds
from sotbus.state.sessions.shortest import by_label, is_typable
from sotbus.state.status_fields import add_status, read_status
from sotbus.wire.activity import Activity
from sotbus.wire.address import Address, Instance, Name, Subagent, is_service, parse
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.label import clean
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.listing import EVERYBODY, MAX_SUMMARY, SERVICE_STATES, Filter, project_name
from sotbus.wire.message import to_valid_unicode
from sotbus.wire.peer_operations import PeerRecipients
from sotbus.wire.resolve.directory import Claim
from sotbus.wire.results import Listed, NodeAnswer
from sotbus.wire.topics import listed_topics

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from sotbus.links.links import Links
    from sotbus.wire.address import Recipient

    TakeListings = Callable[[list["NodeListing"]], object]


MAX_ROWS = 10_000
"""Maximum number of recipients accepted from one node. A longer list counts as a failure."""

MAX_MATCHES = 100
"""Maximum number of recipients accepted from one node when looking up a single name."""

MAX_DETAIL = 200
"""Maximum length of a node's failure text, in characters. It is short because one error may quote many nodes."""


class NodeListing(NamedTuple):
    """The recipients that one node listed. ``rows`` is empty unless the status is ``OK``.

    ``colleague`` names the node's hub, which may be the node itself, if it was listed over a link for all boxes.
    ``is_denied`` is true if the node does not grant the right to list it. ``retry_after_s`` is set if its rate
    limit has refused the query.
    """

    answer: NodeAnswer
    rows: list[Listed]
    omitted: int = 0
    colleague: str = ""
    is_denied: bool = False
    retry_after_s: int = 0

    def claims(self) -> list[Claim]:
        named = ((listed, parse(listed.address).recipient) for listed in self.rows)
        return [self._claim(listed, recipient) for listed, recipient in named if not isinstance(recipient, Subagent)]

    def _claim(self, listed: Listed, recipient: Instance | Name) -> Claim:
        is_up = listed.state == Activity.UP if listed.state in SERVICE_STATES else None
        claim = Claim(listed.kind, recipient, self.answer.node, listed.live, listed.parked, listed.label)
        return claim._replace(is_up=is_up, instance=listed.instance)


class BoxQuery(NamedTuple):
    """A query of the nodes behind a hub. ``deadline`` is on trio's clock.

    :param selector: the text after an ``@`` that the nodes must match, or ``""`` for all.
    :param take: gets the listings that have just arrived. It must not block.
    :param states: see :class:`PeerRecipients`.
    :param colleagues: also ask for colleagues' boxes.
    """

    selector: str
    deadline: float
    wanted: Filter
    take: TakeListings
    states: bool = True
    colleagues: bool = True


async def list_nodes(
    links: Links,
    nodes: Iterable[str],
    deadline: float,
    to: str = "",
    is_enough: Callable[[dict[str, NodeListing]], object] = lambda _: False,
    wanted: Filter = EVERYBODY,
    states: bool = False,
    named: bool = False,
) -> dict[str, NodeListing]:
    """Ask these nodes concurrently for their recipients, for at most ``LIST_S`` seconds.

    :param to: list only the recipients that answer to this name or ID.
    :param is_enough: called after each answer; once it is true, the other nodes are not waited for.
    :param states: ask for each row's details too; see :class:`PeerRecipients`.
    :param named: see :class:`PeerRecipients`.
    """
    found: dict[str, NodeListing] = {}
    deadline = min(deadline, trio.current_time() + LIST_S)

    async def ask(node: str) -> None:
        found[node] = await list_node(links, node, deadline, to, wanted, states, named=named)
        if is_enough(found):
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for node in nodes:
            nursery.start_soon(ask, node)
    return found


async def list_node(
    links: Links,
    node: str,
    deadline: float,
    to: str = "",
    wanted: Filter = EVERYBODY,
    states: bool = False,
    via: str = "",
    named: bool = False,
) -> NodeListing:
    """List one node's recipients, as :func:`list_nodes` does. With ``via``, ask that hub for them.

    :param named: see :class:`PeerRecipients`.
    """
    rows: list[Listed] = []
    most, taken = MAX_MATCHES if to else MAX_ROWS, 0
    try:
        while True:
            request = PeerRecipients(
                taken, to, wanted.status, wanted.name, states, node if via else "", named, wanted.down, wanted.topic
            )
            page = await links.call(via or node, request, deadline - trio.current_time())
            taken += len(page.recipients)
            if taken > most or (page.more and (to or not page.recipients)):
                raise Refused(f"it lists more than {most} recipients", "too_large")
            rows += filter(None, (checked_row(listed, node, states) for listed in page.recipients))
            if not page.more:
                return NodeListing(NodeAnswer(node=node, status=QueryStatus.OK), rows, max(0, page.omitted))
    except SotbusError as error:
        if trio.current_time() >= deadline:
            return timed_out(node)
        return failed(node, error, via)


def timed_out(node: str) -> NodeListing:
    """Build the listing of a node that has not answered in time."""
    return NodeListing(
        NodeAnswer(node=node, status=QueryStatus.TIMEOUT, detail=f"no answer within {seconds(LIST_S)}"), []
    )


def failed(node: str, error: SotbusError, via: str = "") -> NodeListing:
    """Build the listing of a node that could not be queried, directly or through the hub ``via``."""
    detail = str(error).removeprefix(f"{via}: ").removeprefix(f"{node}: ").removeprefix(f"{node} is ")
    detail = detail.removesuffix("; nothing was sent").removesuffix("; the outcome is unknown") or "no reason given"
    answer = NodeAnswer(node=node, status=QueryStatus.UNREACHABLE, detail=detail[:MAX_DETAIL])
    return NodeListing(answer, [], is_denied=error.code == "op_denied", retry_after_s=error.retry_after_s)


def checked_row(listed: Listed, node: str, states: bool) -> Listed | None:
    """Sanitise one entry of a peer's recipient list, keeping only known fields.

    Return None if the entry is invalid, or names a recipient on another node than that peer.
    """
    if not (address := address_on(node, listed.address, listed.kind)):
        return None
    row = Listed(
        kind=listed.kind,
        address=address,
        label=clean(listed.label) or "",
        live=listed.live,
        parked=listed.parked and not listed.live,
        since=listed.since,
        busy=listed.busy,
    )
    if listed.public_label is not None:
        row["public_label"] = clean(listed.public_label) or ""
    if listed.kind == RecipientKind.HANDLE and 0 < len(listed.instance) <= MAX_DETAIL:
        row["instance"] = listed.instance
    if listed.kind == RecipientKind.HANDLE and is_dotted(listed.host) and len(listed.host) <= MAX_DETAIL:
        row["host"] = listed.host
    if listed.kind == RecipientKind.INSTANCE and is_handle(listed.handle):
        row["handle"] = listed.handle
    if topics := listed_topics(listed.topics):
        row["topics"] = topics
    if listed.state in SERVICE_STATES:
        row["state"] = listed.state
    if (row.parked or states) and (project := project_name(listed.project)):
        row["project"] = project
    if row.parked and (was := clean(listed.was)):
        row["was"] = was
    if states:
        row.update(harness=clean(listed.harness) or "", state=clean(listed.state) or "")
        add_status(row, read_status(listed.state, listed.status))
        if listed.summary:
            row["summary"] = to_valid_unicode(listed.summary[:MAX_SUMMARY])
        if (
            listed.to
            and listed.kind in (RecipientKind.INSTANCE, RecipientKind.SUBAGENT)
            and row.label
            and is_typable(by_label(row))
        ):
            row["to"] = by_label(row)
    return row


def address_on(node: str, text: str, kind: RecipientKind) -> str:
    """Return an address from a peer in its usual form, or ``""`` unless it names this kind of recipient on ``node``."""
    try:
        address = parse(text)
    except BadRequest:
        return ""
    is_valid = address.node.lower() == node.lower() and is_kind(kind, address.recipient)
    return str(Address(address.recipient, node)) if is_valid else ""


def is_kind(kind: RecipientKind, recipient: Recipient) -> bool:
    """Return whether a recipient's name is valid for the given kind of recipient."""
    if isinstance(recipient, Name):
        return (
            is_service(recipient.text)
            if kind == RecipientKind.SERVICE
            else kind == RecipientKind.HANDLE and len(recipient.text) <= MAX_DETAIL
        )
    return kind == (RecipientKind.INSTANCE if isinstance(recipient, Instance) else RecipientKind.SUBAGENT)
