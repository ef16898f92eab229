"""The nodes that this one is linked to: their roles, and the requests to them."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

import trio

from sotbus.config.peers import Right, clash
from sotbus.errors import BadRequest, Refused, SotbusError
from sotbus.folder.settings import Settings
from sotbus.links import public
from sotbus.links.clocks import PeerClocks
from sotbus.links.daemons import Daemons, LinkedDaemon
from sotbus.links.greetings import Greetings
from sotbus.links.in_progress import RequestsInProgress
from sotbus.links.known_names import KnownNames
from sotbus.links.known_spokes import KnownSpokes
from sotbus.plugin.faults import PluginFaults
from sotbus.protocols import Destination, Filing, NotSentError, OutcomeUnknownError
from sotbus.state.log.log import Rate
from sotbus.state.process import drop_tracebacks
from sotbus.state.standstill import elapsed_s
from sotbus.state.values import FILE_S
from sotbus.wire.address import parse
from sotbus.wire.boxes import PeerBox, PeerSpokeBoxes
from sotbus.wire.history import PeerNameHint, PeerSpokeHints
from sotbus.wire.kinds import Role
from sotbus.wire.message_fields import with_time_left
from sotbus.wire.operations import FileRequest, HelloRequest
from sotbus.wire.oversight import OverseeRequest
from sotbus.wire.peer_operations import (
    GuestFile,
    PeerAck,
    PeerAllRecipients,
    PeerHolder,
    PeerMessage,
    PeerMoved,
    PeerNamesChanged,
    PeerRecipients,
    PeerSend,
    PeerSpokeMatches,
    PeerSpokes,
)
from sotbus.wire.response import Response, read_response, refusal_payload

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from sotbus.config.peers import Peer
    from sotbus.protocols import Delivery
    from sotbus.wire.fields import R, Request

LIST_S = 5.0

FOLLOW_UP_S = 3.0
"""Timeout for asking a peer about an earlier message, in seconds. It must be below the client's own 5 s timeout."""

DEADLINES_S = {
    HelloRequest.op: 5.0,
    FileRequest.op: FILE_S,
    GuestFile.op: FILE_S,
    PeerSend.op: 5.0,
    PeerMoved.op: 5.0,
    PeerRecipients.op: LIST_S,
    PeerAllRecipients.op: LIST_S,
    PeerSpokes.op: LIST_S,
    PeerSpokeMatches.op: LIST_S,
    OverseeRequest.op: LIST_S,
    PeerBox.op: LIST_S,
    PeerSpokeBoxes.op: LIST_S,
    PeerAck.op: FOLLOW_UP_S,
    PeerMessage.op: FOLLOW_UP_S,
    PeerHolder.op: FOLLOW_UP_S,
    PeerNameHint.op: FOLLOW_UP_S,
    PeerSpokeHints.op: FOLLOW_UP_S,
    PeerNamesChanged.op: FOLLOW_UP_S,
}
"""The timeout of each operation on a peer, in seconds."""

MAX_CANDIDATES = 100
"""Maximum number of candidate addresses that are passed on from a peer's error response."""

OFFER_MORE_S = 1.0
"""Seconds added to the inbox lock timeout to give the timeout of an offer (sot-comm v1, The wire).

An offer asks a linked box to file a message if it has the recipient's handle.
"""

WRITE_WAIT_S = 1.0
"""Seconds that a request to a daemon on the socket waits for earlier writes, before it fails as not sent."""


class Links:
    """A node's peers, the state of its links to them, and the means to send them requests.

    - ``deliveries``: the delivery plugins that reach peers, by name, in config order.
    - ``hub``: the name of the peer with the role ``hub``, which gets the mail for unknown handles; or None.
    - ``daemons``: the daemons of sot-comm boxes, which link to the socket instead of being peers.
    - ``up``: for each connected peer, the time at which each plugin's link came up.
    - ``asked``: the rate of requests sent to each peer.
    - ``taken``: the rate of requests received from each peer.
    - ``in_progress``: the requests of peers that have not ended.
    - ``called``: the role that each peer has configured for this node.
    - ``greetings``: whether each peer and this node, named ``here``, can link: their releases and names must fit.
    - ``offer_s``: the seconds that a linked box has to answer when it is asked to file mail for a handle.
    - ``federated``: the peers that can be reached by ``NAME@NODE`` addresses.
    - ``in_view``: the peers on which names without ``@node`` are looked up.
    - ``colleagues``: by user, the hubs with which this node has linked all boxes.
    - ``hellos``: each peer's last response to ``hello``, unchecked.
    - ``clocks``: the peers' clocks, as those responses gave them.
    - ``known_names``: the handles and services that the peers were last seen to have.
    - ``known_spokes``: on a spoke, its hub's last list of the other spokes.
    - ``awaits_peers``: whether peers appear by themselves, as the hosts of a login pool do.
    """

    def __init__(
        self,
        deliveries: Mapping[str, Delivery],
        peers: Iterable[Peer],
        here: str = "",
        faults: PluginFaults | None = None,
    ) -> None:
        self.deliveries = deliveries
        self._faults = faults or PluginFaults()
        self.here = here
        self.greetings = Greetings(here)
        self.offer_s = Settings().inbox_lock_wait_s + OFFER_MORE_S
        self.daemons = Daemons()
        self.peers: dict[str, Peer] = {}
        self.hub: str | None = None
        self.awaits_peers = False
        self.up: dict[str, dict[str, float]] = {}
        self.clocks = PeerClocks()
        self.hellos: dict[str, Mapping[str, object]] = {}
        self.known_names = KnownNames()
        self.known_spokes = KnownSpokes()
        self.called: dict[str, str] = {}
        self.asked: dict[str, Rate] = {}
        self.taken: dict[str, Rate] = {}
        self.in_progress = RequestsInProgress()
        self.replace(peers)

    def replace(self, peers: Iterable[Peer]) -> None:
        """Replace the set of peers, keeping the statistics of those that remain."""
        before, self.peers = self.peers, {peer.name: peer for peer in peers}
        for name in before:
            if before[name] != self.peers.get(name):
                self.greetings.forget(name)
                self.in_progress.outdate(name)
        self._by_spelling: dict[str, list[Peer]] = {}
        for peer in self.peers.values():
            for spelling in {peer.name.lower(), peer.host.lower(), (peer.nickname or "").lower()}:
                self._by_spelling.setdefault(spelling, []).append(peer)
        self.hub = next((name for name, peer in self.peers.items() if peer.role == Role.HUB), None)
        self.federated = {name: peer for name, peer in self.peers.items() if peer.is_federated}
        self.in_view = {name: peer for name, peer in self.peers.items() if peer.in_view}
        self.known_names.keep_only(self.federated)
        self.default_route = next((name for name, peer in self.federated.items() if peer.default_route), None)
        self.colleagues = {peer.user: peer for peer in self.peers.values() if peer.all_boxes}
        self.hellos = {name: hello for name, hello in self.hellos.items() if name in self.peers}
        self.asked = {name: self.asked.get(name) or Rate() for name in self.peers}
        self.taken = {name: self.taken.get(name) or Rate() for name in self.peers}
        self.called = {name: role for name, role in self.called.items() if name in self.peers}

    def spelt_as(self, selector: str) -> Sequence[Peer]:
        """Return the peers with this name, host or nickname, in any case. A selector can match no others."""
        return self._by_spelling.get(selector.lower(), ())

    def role(self, node: str) -> str:
        """Return a peer's configured role, or ``""`` for an unknown node."""
        peer = self.peers.get(node)
        return peer.role if peer is not None else ""

    def is_up(self, node: str) -> bool:
        """Return whether a peer is connected, and nothing is known to keep its link from being used."""
        return bool(self.up.get(node)) and node not in self.greetings.problems

    def may(self, node: str, right: Right) -> bool:
        """Return whether this node grants a right to a peer."""
        return node in self.federated and self.federated[node].may(right)

    def sees_private(self, node: str) -> bool:
        """Return whether a node is a peer that gets more than the public fields."""
        return node in self.peers and self.peers[node].sees_private

    def has_all_boxes(self, node: str) -> bool:
        """Return whether ``node`` is a colleague's hub with which this node has linked all boxes."""
        return node in self.peers and self.peers[node].all_boxes

    def colleague_for(self, node: str) -> Peer | None:
        """Return the colleague's hub that speaks for a node named ``USER.HOST``, with no dot in the host; or None.

        None speaks for a node that is known to be another user's, such as ``ann.lee.gpu`` on ann's host ``lee.gpu``.
        """
        hub = self.colleagues.get(node.rpartition(".")[0])
        if hub is None or node.lower() == self.here.lower():
            return None
        for peer in self.spelt_as(node):
            if peer.name.lower() == node.lower() and not (peer.is_colleague and peer.user == hub.user):
                return None
        return hub

    def speaks_for(self, peer: Peer, node: str) -> bool:
        """Return whether a node is this peer itself, or a box for which it speaks by the grant for all boxes."""
        return node == peer.name or self.colleague_for(node) == peer

    def way_back(self, via: str, origin: str) -> str | None:
        """Choose the peer to send a reply or acknowledgement to, for a message that came from another node.

        Prefer ``via``, the peer that delivered the message, and then ``origin``, the sender's node. If neither is a
        peer that can be reached by address, return the hub of that colleague, the default route, or None.
        """
        for node in (via, origin):
            if node in self.federated and not self._came_through_hub(self.federated[node], via, origin):
                return node
        hub = self.colleague_for(origin)
        return hub.name if hub else self.default_route

    def _came_through_hub(self, peer: Peer, via: str, origin: str) -> bool:
        """Check whether a spoke's own link with a colleague cannot have brought a message, so that it has no way back.

        The hub has then filed the message in a comm folder that the spoke shares.
        """
        is_spoke = self.hub is not None and self.hub == self.default_route
        if not (is_spoke and peer.is_colleague) or via in ("", origin):
            return False
        return peer.name != via or not peer.may(Right.RELAYED)

    def clash(self, node: str) -> str:
        """Describe how the roles (such as hub) that this node and a peer have configured for each other conflict.

        Return ``""`` if no conflict is known.
        """
        return clash(self.role(node), self.called.get(node, ""))

    async def greet(self, node: str, bound_s: float = math.inf) -> Response:
        """Send a peer a hello request, in which each end states the role that it has configured for the other.

        *Errors*: see :meth:`ask`.
        """
        asked_at = elapsed_s()
        response = await self.ask(node, HelloRequest(self.role(node)), bound_s)
        if response.ok and isinstance(role := response.payload.get("role"), str):
            self.called[node] = role
        if node in self.peers:
            self.greetings.note(self.peers[node], response)
            if response.ok:
                self.hellos[node] = response.payload
                self.clocks.note(node, response.payload.get("clock"), asked_at)
        return response

    async def check_greeting(self, node: str, bound_s: float) -> None:
        """Greet a peer, and check that the link can be used. *Errors*: NotSentError."""
        try:
            await self.greet(node, bound_s)
        except OutcomeUnknownError:
            raise NotSentError(f"{node} did not answer; nothing was sent") from None
        if problem := self.greetings.problems.get(node):
            raise NotSentError(f"the link to {node} is not used: {problem.why}; nothing was sent", hint=problem.hint)

    def linked(self, without: str = "") -> list[str]:
        """Return the names of the boxes to ask when mail is for an unknown handle, except the name ``without``.

        These are the peers with the role ``linked``, and the daemons of sot-comm boxes.
        """
        listed = (name for name, peer in self.peers.items() if peer.role == Role.LINKED)
        return [name for name in dict.fromkeys([*listed, *self.linked_daemons()]) if name != without]

    def linked_daemons(self) -> dict[str, LinkedDaemon]:
        """Return the daemons of sot-comm boxes by name, except those that are down and whose box is now a peer."""
        if not self.daemons.known:
            return {}
        moved = {peer.host.lower() for peer in self.peers.values()}
        return {
            name: daemon
            for name, daemon in self.daemons.known.items()
            if daemon.link or not (daemon.host.lower() in moved or name in self.peers)
        }

    async def call(self, node: str, operation: Request[R], bound_s: float) -> R:
        """Run an operation on a peer and return its parsed result.

        *Errors*: see :meth:`ask`; Refused with the peer's error code.
        """
        if bound_s <= 0:
            raise NotSentError(f"timed out before contacting {node}; nothing was sent")
        response = await self.ask(node, operation, bound_s)
        return read_result(node, operation, response)

    async def ask(self, node: str, operation: Request[Any], bound_s: float = math.inf) -> Response:
        """Send a request to a peer and return its response, which may be an error response.

        The timeout is the operation's standard timeout or ``bound_s``, whichever is shorter.

        Several delivery plugins may each have a link to the peer. Those that report their link as up are tried first.
        The others are tried too, because a plugin need not report its state. The next plugin is tried only if the
        request was certainly not sent. Nothing but ``hello`` is sent while the link fails :meth:`check_greeting`.

        Another user's node gets only the request's public fields.

        *Errors*: SotbusError: nothing was sent, unless the error's ``outcome_unknown`` is true.
        *Cancellation*: the peer may still carry out the operation.
        """
        bound_s = max(0.0, min(bound_s, DEADLINES_S[operation.op]))
        deadline = trio.current_time() + bound_s
        mail = operation if isinstance(operation, FileRequest) else None
        if operation.op != HelloRequest.op and node in self.asked:
            self.asked[node].note()
        if mail is not None and node in self.linked_daemons():
            return await self.daemons.offer(node, mail, bound_s)
        if node in self.daemons.known and node not in self.peers:
            raise NotSentError(f"{node} is not a sotbus node, and reports nothing about the mail that it has filed")
        destination = Destination(node, mail.to if mail is not None else "")
        payload = operation.payload()
        if node in self.peers and not self.sees_private(node):
            payload = public.filter_request(node, operation.op, payload)
        needs_greeting = self.greetings.is_due(node) or self.clocks.is_due(node, payload.get("sotbus", {}))
        if operation.op != HelloRequest.op and needs_greeting and self.can_greet(node):
            await self.check_greeting(node, bound_s)
            bound_s = max(0.0, deadline - trio.current_time())
        up = self.up.get(node, ())
        failures: list[NotSentError] = []
        for plugin in sorted(self.deliveries, key=lambda name: name not in up):
            delivery = self.deliveries[plugin]
            try:
                if hasattr(delivery, "ask"):
                    if delivery.reaches(destination):
                        return await self._ask_through(delivery, node, operation.op, payload, bound_s)
                elif mail is not None and delivery.reaches(destination):
                    return await _deliver(delivery, node, FileRequest.read(payload), bound_s)
            except SotbusError as error:
                drop_tracebacks(error)  # the transport's frames hold the request, and often the error
                if not isinstance(error, NotSentError):
                    raise
                failures.append(error)
                if (bound_s := deadline - trio.current_time()) <= 0:
                    break
        if failures:
            raise failures.pop(0)
        why = "".join(f": {fault.text}" for fault in self._faults.current(subject=node) if "reaches" in fault.method)
        raise NotSentError(f"no link to {node}{why}; nothing was sent")

    async def _ask_through(
        self, delivery: Any, node: str, op: str, payload: dict[str, Any], bound_s: float
    ) -> Response:
        """Send a request through a plugin that has ``ask``, in a form that does not depend on two clocks agreeing.

        A refusal in the response names the node that raised it.
        """
        if "sotbus" in payload:
            fields = self.clocks.convert(node, payload["sotbus"])
            payload = {**payload, "sotbus": with_time_left(fields)}
        return read_response(await delivery.ask(node, op, payload, bound_s), node)

    def can_greet(self, node: str) -> bool:
        """Return whether a node is a peer whose link carries a ``hello``. Some plugins carry only mail for handles."""
        if node not in self.peers:
            return False
        reaching = [delivery for delivery in self.deliveries.values() if delivery.reaches(Destination(node, ""))]
        return bool(reaching) and all(hasattr(delivery, "ask") for delivery in reaching)


def read_result(node: str, operation: Request[R], response: Response) -> R:
    """Parse a peer's response. *Errors*: Refused with the peer's error code; OutcomeUnknownError if it is invalid."""
    if not response.ok:
        raise _refusal(node, response)
    try:
        return operation.result.read(response.payload)
    except ValueError as error:
        raise OutcomeUnknownError(f"{node} sent an invalid response ({error}); the outcome is unknown") from None


def _refusal(node: str, response: Response) -> Refused:
    error = response.as_error(f"{node}: {response.error}", response.code or SotbusError.code)
    candidates = response.payload.get("candidates")
    error.candidates = tuple(filter(_is_address, candidates[:MAX_CANDIDATES])) if isinstance(candidates, list) else ()
    return error


def _is_address(text: object) -> bool:
    try:
        return isinstance(text, str) and bool(parse(text).node)
    except BadRequest:
        return False


async def _deliver(delivery: Delivery, node: str, mail: FileRequest, bound_s: float) -> Response:
    """Send mail to a peer through a plugin that has only ``deliver``, not ``ask``. Return the outcome as a response."""
    filing = Filing(mail.sender, mail.to, "daemon", mail.text, mail.broadcast, mail.message_id, node, more=mail.more)
    try:
        await delivery.deliver(filing, bound_s)
    except SotbusError as error:
        if error.outcome_unknown or isinstance(error, NotSentError):
            raise
        return read_response(refusal_payload(error), node)
    return Response()
