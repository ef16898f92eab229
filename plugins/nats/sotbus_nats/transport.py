"""The transport: requests and responses between nodes through NATS, and which peers are there."""

from __future__ import annotations

import logging
import math
import os
import time
from collections import deque
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import count
from typing import TYPE_CHECKING

import trio

from sotbus.api import NotSentError, OutcomeUnknownError
from sotbus_nats import spiffe
from sotbus_nats.cluster import Cluster
from sotbus_nats.connection import is_no_responder
from sotbus_nats.subjects import token_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from nats.aio.msg import Msg

    from sotbus.api import BoxFacts, Inbound, Peer
    from sotbus_nats.connection import ServerConnection
    from sotbus_nats.settings import NatsSettings

log = logging.getLogger("sotbus.nats")

HEADER = "Sotbus"
"""Marks a message that is for the transport itself, and has a :class:`ControlKind`."""


class ControlKind(StrEnum):
    """The value of ``HEADER``. A peer may send one that is not listed here."""

    PING = "ping"
    BYE = "bye"
    UNKNOWN = "unknown"
    TOO_LARGE = "too-large"
    FAILED = "failed"


PINGS_PER_BEAT = 4
"""Peers are pinged in turn, so that an idle node costs the same in a cluster of any size."""

COPY_S = 60.0
"""How long after a move to another server the second copy of a request is still recognised."""

ABSENT = "no node with the identity {} is connected to the NATS cluster"
NOT_LISTED = "this node is not in its peers file; 'sotbus keys show' prints the command to run there"
NO_RESPONSE: dict[str, str] = {
    ControlKind.TOO_LARGE: "its response is larger than the NATS server's max_payload",
    ControlKind.FAILED: "its node failed; see its log",
}


@dataclass
class NatsPeer:
    """A peer is up from its last message until it is found absent or silent. Requests are sent either way."""

    name: str
    address: str
    token: str
    up: bool = False
    why: str = "it has not answered yet"
    heard_at: float = -math.inf
    pinged_at: float | None = None


@dataclass
class AwaitedResponse:
    """A request that waits. Its ``outcome`` is the response, or the error to raise."""

    peer: NatsPeer
    done: trio.Event = field(default_factory=trio.Event)
    outcome: bytes | Exception | None = None

    def finish(self, outcome: bytes | Exception) -> None:
        if self.outcome is None:
            self.outcome = outcome
            self.done.set()


class NatsTransport:
    """Reaches the peers that have a ``nats:`` address. *Errors*: BadRequest if the certificate files cannot be used."""

    def __init__(self, settings: NatsSettings, peers: Iterable[Peer]) -> None:
        self._cluster = Cluster(settings, self)
        self._subjects = self._cluster.subjects
        self._by_name: dict[str, NatsPeer] = {}
        self._by_token: dict[str, NatsPeer] = {}
        self._turns: deque[NatsPeer] = deque()
        self._pending: dict[str, AwaitedResponse] = {}
        run = os.urandom(6).hex()  # a response to the node's previous run matches no request
        self._ids = (f"{run}{number:x}" for number in count())
        self._serving: tuple[Inbound, trio.Nursery] | None = None
        self._open: dict[trio.Event, ServerConnection] = {}  # the end of each request, sent or received
        self._taken: set[str] = set()  # the reply subjects of the requests that arrived during a move
        self._taken_until = 0.0
        self._set_peers(peers)

    def reaches(self, node: str) -> bool:
        return node in self._by_name

    def prepare(self, box: BoxFacts) -> Callable[[], None]:
        """Take new peers and certificate files; the other settings need a restart. *Errors*: BadRequest."""
        use_files = self._cluster.read_files()

        def commit() -> None:
            use_files()
            self._set_peers(box.peers)

        return commit

    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        """One request, one response.

        *Errors*: NotSentError without a connection, for a node that is absent or does not know this one, and for a
        request that is larger than the server allows. OutcomeUnknownError if it was sent and not answered.
        """
        deadline = trio.current_time() + deadline_s
        await trio.lowlevel.checkpoint_if_cancelled()
        connection, peer = await self._cluster.connected(deadline_s / 2), self._by_name.get(node)
        if peer is None:
            why = "it is not one of this node's NATS peers"
        elif connection is None:
            why = self._cluster.why or "the connection to NATS was just closed"
        elif len(request) > connection.max_payload:
            why = f"the request has {len(request)} bytes, and the server's max_payload is {connection.max_payload}"
        elif deadline <= trio.current_time():
            why = "timed out"
        else:
            return await self._ask(connection, peer, request, deadline)
        await trio.lowlevel.cancel_shielded_checkpoint()
        raise _not_sent(node, why)

    async def _ask(self, connection: ServerConnection, peer: NatsPeer, request: bytes, deadline: float) -> bytes:
        request_id, began = next(self._ids), trio.current_time()
        pending = self._pending[request_id] = AwaitedResponse(peer)
        self._open[pending.done] = connection
        try:
            reply = self._subjects.response_from(peer.token, request_id)
            connection.publish(self._subjects.request_to(peer.token), request, reply)
            with trio.move_on_at(deadline):
                await pending.done.wait()
        finally:
            del self._pending[request_id]
            self._end(pending.done)
        if isinstance(pending.outcome, bytes):
            return pending.outcome
        raise pending.outcome or _unknown(peer, f"no response within {round(deadline - began, 1):g}s")

    def _end(self, request: trio.Event) -> None:
        del self._open[request]
        request.set()

    async def serve(self, inbound: Inbound) -> None:
        """Stay connected, and hand the peers' requests to ``inbound``, until cancelled."""
        if self._serving is not None:
            raise RuntimeError("this transport is already serving")
        try:
            async with trio.open_nursery() as nursery:
                self._serving = inbound, nursery
                await self._cluster.run()
        finally:
            self._serving = None

    def statistics(self) -> dict[str, object]:
        cluster = self._cluster
        return {
            "identity": cluster.certificate.identity.address,
            "certificate_expires": time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(cluster.certificate.expires)),
            "server": cluster.connection.server if cluster.connection else None,
            "connects": cluster.connects,
            "fault": "; ".join(filter(None, (cluster.why, cluster.fault))),
            "peers": [
                {"name": one.name, "why": "" if one.up else cluster.why or one.why} for one in self._by_name.values()
            ],
        }

    # What the cluster calls

    def foreign(self) -> str:
        own = self._cluster.certificate.identity.address
        return self._foreign or spiffe.address_of(f"spiffe://{spiffe.domain_of(own)}/host/other/user/{next(self._ids)}")

    def connected(self, connection: ServerConnection) -> None:
        for peer in self._by_name.values():
            self._ping(connection, peer)

    def beat(self, connection: ServerConnection) -> None:
        if trio.current_time() > self._taken_until:
            self._taken.clear()
        recently = trio.current_time() - 2 * self._cluster.settings.heartbeat_s
        for _ in range(min(PINGS_PER_BEAT, len(self._turns))):
            self._turns.rotate()
            if not self._turns[0].up or self._turns[0].heard_at < recently:
                self._ping(connection, self._turns[0])

    async def finish(self, connection: ServerConnection) -> None:
        for request in [request for request, used in self._open.items() if used is connection]:
            await request.wait()

    def disconnected(self, connection: ServerConnection) -> None:
        for peer in self._by_name.values():
            if peer.up:
                connection.publish(self._subjects.request_to(peer.token), headers={HEADER: ControlKind.BYE})
            self._down(peer, "it has not answered yet")
        for pending in self._pending.values():
            pending.finish(_unknown(pending.peer, self._cluster.why))

    def receive(self, connection: ServerConnection, sender: str, request_id: str | None, message: Msg) -> None:
        peer, kind = self._by_token.get(sender), (message.headers or {}).get(HEADER)
        if request_id is not None:
            if peer is not None and (
                request_id != ControlKind.PING or peer.pinged_at is not None
            ):  # else it is outdated
                self._take_response(peer, self._pending.get(request_id), kind, message)
        elif peer is not None and kind == ControlKind.BYE:
            self._leave(peer, "it has stopped")
        elif not self._subjects.may_respond(sender, message.reply) or self._serving is None:
            return
        elif peer is None:
            connection.publish(message.reply, headers={HEADER: ControlKind.UNKNOWN})
        elif kind is not None:
            connection.publish(message.reply)
            self._up(peer)
        elif message.reply not in self._taken:
            if self._cluster.is_moving:
                self._taken.add(message.reply)
                self._taken_until = trio.current_time() + COPY_S
            self._up(peer)
            (inbound, nursery), ended = self._serving, trio.Event()
            self._open[ended] = connection
            nursery.start_soon(self._handle, inbound, connection, peer, message, ended)

    def _take_response(self, peer: NatsPeer, pending: AwaitedResponse | None, kind: str | None, message: Msg) -> None:
        outcome: bytes | Exception = message.data
        is_absent = is_no_responder(message)
        if is_absent or kind == ControlKind.UNKNOWN:
            why = ABSENT.format(spiffe.uri_of(peer.address)) if is_absent else NOT_LISTED
            self._down(peer, why)
            outcome = _not_sent(peer.name, why)
        else:
            self._up(peer)
        if kind in NO_RESPONSE:
            outcome = _unknown(peer, NO_RESPONSE[kind])
        if pending is not None and pending.peer is peer:
            pending.finish(outcome)

    async def _handle(
        self, inbound: Inbound, connection: ServerConnection, peer: NatsPeer, request: Msg, ended: trio.Event
    ) -> None:
        try:
            await self._respond(inbound, connection, peer, request)
        finally:
            self._end(ended)

    async def _respond(self, inbound: Inbound, connection: ServerConnection, peer: NatsPeer, request: Msg) -> None:
        """The response may take a newer connection than the request did, since its sender is still waiting."""
        try:
            response = await inbound.answer(peer.name, request.data)
        except Exception:  # one request must not end the links to all peers
            log.exception("failed to handle a request", extra={"peer": peer.name})
            connection.publish(request.reply, headers={HEADER: ControlKind.FAILED})
            return
        if not connection.is_open:
            connection = await self._cluster.connected() or connection
        if len(response) > connection.max_payload:
            connection.publish(request.reply, headers={HEADER: ControlKind.TOO_LARGE})
        else:
            connection.publish(request.reply, response)

    def _set_peers(self, peers: Iterable[Peer]) -> None:
        addresses = {one.name: one.address for one in peers if one.address}
        self._foreign = next(iter(addresses.values()), "")
        wanted = {name: token_of(address) for name, address in addresses.items()}
        connection = self._cluster.connection
        for peer in [one for one in self._by_name.values() if wanted.get(one.name) != one.token]:
            if connection is not None and peer.up:
                connection.publish(self._subjects.request_to(peer.token), headers={HEADER: ControlKind.BYE})
            self._leave(peer, "it was removed from the peers file")
            del self._by_name[peer.name]
        new = [NatsPeer(name, addresses[name], token) for name, token in wanted.items() if name not in self._by_name]
        self._by_name |= {one.name: one for one in new}
        self._by_token = {one.token: one for one in self._by_name.values()}
        self._turns = deque(self._by_name.values())
        if connection is not None:
            for peer in new:
                self._ping(connection, peer)

    def _ping(self, connection: ServerConnection, peer: NatsPeer) -> None:
        now = trio.current_time()
        if peer.pinged_at is None:
            peer.pinged_at = now
        elif now - peer.pinged_at >= self._cluster.settings.dead_after_s:
            self._down(peer, "it is not responding")
        reply = self._subjects.response_from(peer.token, ControlKind.PING)
        connection.publish(self._subjects.request_to(peer.token), reply=reply, headers={HEADER: ControlKind.PING})

    def _up(self, peer: NatsPeer) -> None:
        peer.heard_at, peer.pinged_at = trio.current_time(), None
        if not peer.up and self._serving is not None and self._cluster.connection is not None:
            peer.up = True
            self._serving[0].up(peer.name)

    def _down(self, peer: NatsPeer, why: str) -> None:
        was_up, peer.up, peer.why, peer.pinged_at = peer.up, False, why, None
        if was_up and self._serving is not None:
            self._serving[0].down(peer.name, self._cluster.why or why)

    def _leave(self, peer: NatsPeer, why: str) -> None:
        """No more responses will come from this peer."""
        self._down(peer, why)
        for pending in self._pending.values():
            if pending.peer is peer:
                pending.finish(_unknown(peer, why))


def _not_sent(node: str, why: str) -> NotSentError:
    return NotSentError(f"{node}: {why}; nothing was sent")


def _unknown(peer: NatsPeer, why: str) -> OutcomeUnknownError:
    return OutcomeUnknownError(f"{peer.name} did not answer: {why}; the outcome is unknown")
