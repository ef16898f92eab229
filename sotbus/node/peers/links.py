"""The nodes that this one is linked to: their roles, and the requests to them."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Protocol

import trio

from sotbus.comm.settings import Settings
from sotbus.comm.topology import HUB, LINKED
from sotbus.config.peers import clash
from sotbus.errors import SotbusError
from sotbus.node.log.rate import Rate
from sotbus.node.operation import FILE_S, GRACE_S
from sotbus.plugin.protocols import Destination, Filing, NotSentError, OutcomeUnknownError
from sotbus.text import seconds
from sotbus.wire.operations import FileRequest, HelloRequest
from sotbus.wire.response import Response, read_response, refusal_payload

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from sotbus.config.peers import Peer
    from sotbus.plugin.protocols import Delivery
    from sotbus.wire.fields import Request

DEADLINES_S = {HelloRequest.op: 5.0, FileRequest.op: FILE_S}
"""How long a peer has for each operation."""

OFFER_MORE_S = 1.0
"""How much longer than an inbox lock is waited for each linked box has for an offer (sot-comm v1, The wire)."""

WRITE_WAIT_S = 1.0
"""How long a request to a socket client waits while other frames are written to it; past that nothing was sent."""


class SocketLink(Protocol):
    """The connection of another program's daemon, which dialled into ``sotbus.sock`` to receive offers."""

    opened_at: float

    async def ask(self, op: str, payload: dict[str, Any], bound_s: float) -> dict[str, Any]: ...


class Links:
    """The peers of a node, and the deliveries that reach them, by plugin and in the config's order.

    ``hub`` is the hub's node, None where this one has no link to it. ``clients`` are keyed by the name in their hello.
    ``up`` has for each connected peer since when each plugin's link is up, ``asked`` and ``taken`` the rates of
    requests to a peer and from it, and ``called`` the role that this node has for a peer. ``offer_s`` is how long a
    linked box has for an offer.
    """

    def __init__(self, deliveries: Mapping[str, Delivery], peers: Iterable[Peer]) -> None:
        self.deliveries = deliveries
        self.offer_s = Settings().inbox_lock_wait_s + OFFER_MORE_S
        self.clients: dict[str, SocketLink] = {}
        self.peers: dict[str, Peer] = {}
        self.hub: str | None = None
        self.up: dict[str, dict[str, float]] = {}
        self.called: dict[str, str] = {}
        self.asked: dict[str, Rate] = {}
        self.taken: dict[str, Rate] = {}
        self.replace(peers)

    def replace(self, peers: Iterable[Peer]) -> None:
        """Replace the peers."""
        self.peers = {peer.name: peer for peer in peers}
        self.hub = next((name for name, peer in self.peers.items() if peer.role == HUB), None)
        self.asked = {name: self.asked.get(name) or Rate() for name in self.peers}
        self.taken = {name: self.taken.get(name) or Rate() for name in self.peers}
        self.called = {name: role for name, role in self.called.items() if name in self.peers}

    def role(self, node: str) -> str:
        """The role of a node for this one; ``""`` for an unknown node."""
        peer = self.peers.get(node)
        return peer.role if peer is not None else ""

    def clash(self, node: str) -> str:
        """Why the roles that the two ends of a link have for each other do not fit; ``""`` where they do, or where the
        peer has not sent its own.
        """
        return clash(self.role(node), self.called.get(node, ""))

    async def greet(self, node: str) -> None:
        """Exchange roles with a peer; one of another release may refuse. *Errors*: as of :meth:`ask`."""
        response = await self.ask(node, HelloRequest(self.role(node)))
        if response.ok and isinstance(role := response.payload.get("role"), str):
            self.called[node] = role

    def linked(self, without: str = "") -> list[str]:
        """The linked boxes, each once: nodes of the peers file, and boxes that dialled into the socket for offers."""
        listed = (name for name, peer in self.peers.items() if peer.role == LINKED)
        return [name for name in dict.fromkeys([*listed, *self.clients]) if name != without]

    async def ask(self, node: str, operation: Request[Any], bound_s: float = math.inf) -> Response:
        """A node's response, which may be a refusal, within the operation's deadline and ``bound_s`` seconds.

        Links that are up come first; the others follow, since a transport need not report its state. The next one is
        tried only if the request was certainly not sent.

        *Errors*: SotbusError: nothing was sent, unless ``outcome_unknown``.
        *Cancellation*: the operation may be carried out.
        """
        bound_s = max(0.0, min(bound_s, DEADLINES_S[operation.op]))
        deadline = trio.current_time() + bound_s
        mail = operation if isinstance(operation, FileRequest) else None
        if mail is not None and node in self.asked:
            self.asked[node].note()
        if mail is not None and node in self.clients:
            return read_response(await self.clients[node].ask(mail.op, mail.payload(), bound_s), node)
        destination, up = Destination(node, mail.to if mail is not None else ""), self.up.get(node, ())
        failure: NotSentError | None = None
        for plugin in sorted(self.deliveries, key=lambda name: name not in up):
            delivery = self.deliveries[plugin]
            try:
                if hasattr(delivery, "ask"):
                    if delivery.reaches(destination):
                        return read_response(await delivery.ask(node, operation.op, operation.payload(), bound_s), node)
                elif mail is not None and delivery.reaches(destination):
                    return await _deliver(delivery, node, mail, bound_s)
            except NotSentError as error:
                failure, bound_s = failure or error, deadline - trio.current_time()
                if bound_s <= 0:
                    break
        raise failure or NotSentError(f"no link of this node reaches {node}; nothing was sent")


async def _deliver(delivery: Delivery, node: str, mail: FileRequest, bound_s: float) -> Response:
    """Ask through a delivery that carries mail and no other operation."""
    filing = Filing(mail.sender, mail.to, "daemon", mail.text, mail.broadcast, mail.message_id, node, more=mail.more)
    try:
        await deliver_by(delivery, filing, bound_s)
    except SotbusError as error:
        if error.outcome_unknown or isinstance(error, NotSentError):
            raise
        return read_response(refusal_payload(error), node)
    return Response()


async def deliver_by(delivery: Delivery, filing: Filing, bound_s: float) -> None:
    """Call a plugin's ``deliver``, and cancel it if it ignores its deadline."""
    with trio.move_on_after(bound_s + GRACE_S):
        await delivery.deliver(filing, bound_s)
        return
    raise OutcomeUnknownError(f"the delivery to @{filing.to} took more than {seconds(bound_s)}; the outcome is unknown")
