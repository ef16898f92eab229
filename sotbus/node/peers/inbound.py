"""Requests of other nodes over links, with any transport: the counterpart of a link delivery."""

from __future__ import annotations

from collections import Counter
from copy import copy
from typing import TYPE_CHECKING, Any, TypeVar

import trio

from sotbus.comm.settings import PEER
from sotbus.errors import BadRequest, Busy, Refused, SotbusError
from sotbus.node.operation import FILE_S, LINK_S, Caller
from sotbus.node.peers.status import why_down
from sotbus.node.standstill import Standstill
from sotbus.text import bounded
from sotbus.wire import link_frames
from sotbus.wire.response import refusal_payload

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.node.send.admission import Rates
    from sotbus.node.service import Service

T = TypeVar("T")

MAX_IN_FLIGHT = 128
"""Requests of one node that are under way at a time; more are refused as ``busy``. One mailbox may have as many of them
as there is room left, so that one whose lock another process holds takes half of the room, and the next one a quarter.
"""

RETURN_S = 0.25
"""How long before its sender's deadline a request gets its response, to leave time for the way back, in seconds."""


class NodeInbound:
    """Serves authenticated nodes. A node that is not in the peers file is refused.

    :param service: carries out the requests.
    :param log: takes an event and its fields; ``warn`` takes one that a person should look at.
    :param standstill: knows how old a request that is read now may be.
    :param greet: called with each peer whose link came up; it must not block or raise.
    :param rates: bounds the requests of the nodes of role ``peer``.
    """

    def __init__(
        self,
        service: Service,
        log: Callable[..., object],
        standstill: Standstill | None = None,
        greet: Callable[[str], object] = lambda _peer: None,
        warn: Callable[..., object] | None = None,
        rates: Rates | None = None,
    ) -> None:
        self._service = service
        self._links = service.links
        self._log = log
        self._warn = warn or log
        self._plugin = ""
        self._rates = rates
        self._standstill = standstill or Standstill()
        self.greet = greet
        self._in_flight: Counter[str] = Counter()
        self._filing: Counter[tuple[str, str]] = Counter()
        self.counts = {"requests": 0, "malformed": 0, "refused": 0, "busy": 0}

    def for_plugin(self, plugin: str) -> NodeInbound:
        """The inbound for one plugin's ``serve``. Limits and counts are shared; its links go up and down separately."""
        own = copy(self)
        own._plugin = plugin
        return own

    async def answer(self, peer: str, request: bytes) -> bytes:
        """The response to a node's request, also to one that is malformed.

        *Cancellation*: the request may be carried out.
        """
        self.counts["requests"] += 1
        age_s = self._standstill.age_s()
        self._service.under_way += 1
        self._in_flight[peer] += 1
        try:
            payload = await self._respond(peer, request, age_s)
        except SotbusError as error:
            payload = refusal_payload(error)
        finally:
            self._service.under_way -= 1
            _release(self._in_flight, peer)
        return link_frames.encode_response(payload)

    async def _respond(self, peer: str, request: bytes, age_s: float) -> dict[str, Any]:
        await trio.lowlevel.checkpoint_if_cancelled()
        others = self._in_flight[peer] - 1
        if others >= MAX_IN_FLIGHT:
            self.counts["busy"] += 1
            raise Busy(f"too many requests from {peer} are in progress ({others}); nothing was done")
        try:
            op, payload, left_s = link_frames.decode_request(request)
        except BadRequest as error:
            self.counts["malformed"] += 1
            self._log("malformed request", peer=peer, error=str(error))
            raise BadRequest(f"invalid link request: {error}") from error
        role = self._links.role(peer)
        if not role:
            self.counts["refused"] += 1
            raise Refused(f"{peer} is not a peer of this node", "peer_rejected")
        self._links.taken[peer].note()
        if role == PEER and self._rates is not None:
            self._rates.take(peer)
        caller = self._caller(peer, role, left_s)
        mailbox = (peer, str(payload.get("to", "")))
        waiting = self._filing[mailbox]
        if waiting > MAX_IN_FLIGHT - self._in_flight[peer]:
            self.counts["busy"] += 1
            raise Busy(
                f"too many requests from {peer} are waiting for @{bounded(mailbox[1])} ({waiting}); nothing was done"
            )
        self._filing[mailbox] += 1
        try:
            response = await self._service.respond(op, payload, caller, age_s)
        finally:
            _release(self._filing, mailbox)
        self.counts["refused"] += caller.kind == PEER and response.get("code") == "op_denied"
        return response

    def _caller(self, peer: str, role: str, left_s: float | None) -> Caller:
        """:param left_s: for how long the peer waits for the response, None where the request does not have it."""
        if left_s is None:
            return Caller(role, peer, self._links.offer_s, LINK_S)  # no sender waits for less
        return Caller(role, peer, left_s, min(FILE_S, left_s - min(RETURN_S, left_s / 2)))

    def up(self, peer: str) -> None:
        """A node's link came up."""
        self._links.up.setdefault(peer, {})[self._plugin] = trio.current_time()
        self._log("link up", peer=peer, role=self._links.role(peer))
        self.greet(peer)

    def down(self, peer: str, why: str = "") -> None:
        """A node's link went down."""
        up = self._links.up.pop(peer, {})
        since = up.pop(self._plugin, None)
        if up:
            self._links.up[peer] = up
        up_s = trio.current_time() - since if since is not None else 0.0
        log = self._log if self._service.draining else self._warn
        why = why or why_down(self._links, peer) or "no reason given"
        log("link down", peer=peer, role=self._links.role(peer), up_s=round(up_s, 1), reason=why)


def _release(counts: Counter[T], key: T) -> None:
    """Count one less, and keep no zero."""
    counts[key] -= 1
    if not counts[key]:
        del counts[key]
