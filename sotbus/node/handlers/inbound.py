"""The handling of requests that arrive from other nodes, over any transport."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from copy import copy
from typing import TYPE_CHECKING, Any, TypeVar

import trio

from sotbus.core.send.admission import PeerCharge
from sotbus.errors import BadRequest, Busy, Refused, SotbusError
from sotbus.links import public
from sotbus.links.late_questions import LateQuestions
from sotbus.links.outages import RateLimited
from sotbus.links.status import LinkReports
from sotbus.machine.text import bounded
from sotbus.state.standstill import Standstill
from sotbus.state.values import FILE_S, LINK_S, Caller
from sotbus.wire import link_frames, subcodes
from sotbus.wire.kinds import Role
from sotbus.wire.message import MANY
from sotbus.wire.peer_operations import PeerAllRecipients, PeerRecipients, PeerSend
from sotbus.wire.releases import can_link
from sotbus.wire.response import refusal_payload

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.core.send.admission import Rates
    from sotbus.node.handlers.table import NodeService
    from sotbus.wire.link_frames import LinkRequest

T = TypeVar("T")

MAX_IN_FLIGHT = 128
"""Maximum number of concurrent requests from one peer; further ones are refused as ``busy``.

Requests for one mailbox may take only as many of these places as remain free. A blocked mailbox therefore takes at most
half of them, a second blocked mailbox a quarter, and so on.
"""

LISTINGS = (PeerRecipients.op, PeerAllRecipients.op)
"""The operations with which a message to many finds its recipients."""

RETURN_S = 0.25
"""Time reserved before the sender's deadline for the response to travel back, in seconds."""


class NodeInbound:
    """The handler of requests from authenticated nodes. It refuses nodes that are not in the peers file.

    :param service: executes the requests.
    :param log: logs an event with its fields.
    :param standstill: estimates how long a request waited while this process was suspended.
    :param greet: called with each peer whose link comes up; it must not block or raise.
    :param warn: like ``log``, for events that need attention.
    :param rates: the rate limits for nodes with the role ``peer``.
    """

    def __init__(
        self,
        service: NodeService,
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
        self._late_questions = LateQuestions()
        self._in_flight: Counter[str] = Counter()
        self._filing: Counter[tuple[str, str]] = Counter()
        self._listings: Counter[str] = Counter()  # by peer, those that are paid for and not refunded
        self.counts = {"requests": 0, "malformed": 0, "refused": 0, "busy": 0}

    def for_plugin(self, plugin: str) -> NodeInbound:
        """Return a copy of this handler for one plugin that connects nodes, to pass to that plugin's ``serve`` method.

        All copies share their limits and counters. Each copy knows its plugin's name, so that a link that comes up or
        goes down is recorded under the right plugin.
        """
        own = copy(self)
        own._plugin = plugin
        return own

    async def answer(self, peer: str, request: bytes) -> bytes:
        """Handle another node's request and return the encoded response. A malformed request gets an error response.

        *Cancellation*: the request may still take effect, although no response is returned.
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
        if "error" in payload:
            payload.setdefault("raised_by", self._service.name)
        return link_frames.encode_response(payload)

    async def _respond(self, peer: str, request: bytes, age_s: float) -> dict[str, Any]:
        await trio.lowlevel.checkpoint_if_cancelled()
        others = self._in_flight[peer] - 1
        if others >= MAX_IN_FLIGHT:
            self.counts["busy"] += 1
            raise Busy(f"too many requests from {peer} are in progress ({others}); nothing was done")
        try:
            decoded = link_frames.decode_request(request)
        except BadRequest as error:
            self.counts["malformed"] += 1
            self._log("malformed request", peer=peer, error=str(error))
            raise BadRequest(f"invalid link request: {error}") from error
        role = self._links.role(peer)
        if not role:
            self.counts["refused"] += 1
            raise Refused(f"{peer} is not a peer of this node", "peer_rejected")
        self._links.taken[peer].note()
        under_entry = self._links.in_progress.count_for(peer)
        under_entry.value += 1
        try:
            return await self._charge_and_perform(decoded, self._caller(peer, Role(role), decoded.left_s), age_s)
        finally:
            under_entry.value -= 1

    async def _charge_and_perform(self, request: LinkRequest, caller: Caller, age_s: float) -> dict[str, Any]:
        if caller.kind != Role.PEER or self._rates is None:
            return await self._perform(request, caller, age_s)
        caller.peer_charge = charge = PeerCharge(self._rates, caller.name)
        fields = _claimed_fields(request)
        if MANY in fields and self._listings[caller.name]:  # the listing that found its recipient was part of it
            _release(self._listings, caller.name)
            self._rates.refund(caller.name)
        may_be_free = "re" in fields or MANY in fields  # the pipeline decides that
        if not may_be_free:
            charge.pay()
        if request.op in LISTINGS and self._listings[caller.name] < MAX_IN_FLIGHT:
            self._listings[caller.name] += 1
        try:
            return await self._perform(request, caller, age_s)
        finally:
            with suppress(RateLimited):  # still due for a repeat or a refused reply, which is no new mail
                charge.pay()

    async def _perform(self, request: LinkRequest, caller: Caller, age_s: float) -> dict[str, Any]:
        peer, op, payload = caller.name, request.op, request.payload
        self._require_release(peer, request.release)
        # Replies and lists have no "to". Those that wait for a silent node must leave room for the others.
        mailbox = (peer, str(payload.get("to") or payload.get("asker") or op))
        waiting = self._filing[mailbox]
        if waiting > MAX_IN_FLIGHT - self._in_flight[peer]:
            self.counts["busy"] += 1
            raise Busy(
                f"too many requests from {peer} are waiting for @{bounded(mailbox[1])} ({waiting}); nothing was done"
            )
        self._filing[mailbox] += 1
        try:
            await self._late_questions.screen(peer, request)
            return await self._serve(request, caller, age_s)
        finally:
            _release(self._filing, mailbox)

    async def _serve(self, request: LinkRequest, caller: Caller, age_s: float) -> dict[str, Any]:
        """Run a request's handler, and return as much of its result or error as the peer may see."""
        try:
            result = await self._service.perform(request.op, request.payload, caller, age_s)
        except SotbusError as error:
            self.counts["refused"] += caller.kind == Role.PEER and error.code == "op_denied"
            return refusal_payload(error) if self._links.sees_private(caller.name) else public.filter_error(error)
        if not self._links.sees_private(caller.name):
            result = public.filter_result(request.op, result)
        return {"ok": True, **result}

    def _require_release(self, peer: str, release: str) -> None:
        """Check that a peer's request states a release that this node links with.

        *Errors*: Busy, after which the peer holds its mail. It would return that mail after ``peer_rejected``.
        """
        greetings = self._links.greetings
        if can_link(release):
            if greetings.is_too_old(peer):
                self.greet(peer)  # it was upgraded, and the transport has not noticed its restart
        elif self._links.can_greet(peer):
            self.counts["busy"] += 1
            problem = greetings.note_too_old(self._links.peers[peer], release)
            error = Busy(problem.why, hint=f"upgrade sotbus on {peer}, and run 'sotbus setup' there")
            error.subcode = subcodes.OUTDATED
            raise error

    def _caller(self, peer: str, role: Role, left_s: float | None) -> Caller:
        """Build the Caller for a peer's request. ``left_s`` is how long the peer will wait, or None if unknown."""
        if left_s is None:
            return Caller(role, peer, self._links.offer_s, LINK_S)  # assume the shortest timeout of any sender
        return Caller(role, peer, left_s, min(FILE_S, left_s - min(RETURN_S, left_s / 2)))

    def up(self, peer: str) -> None:
        """Record that the link to a peer came up, and greet the peer."""
        self._links.up.setdefault(peer, {})[self._plugin] = trio.current_time()
        self._log("link up", peer=peer, role=self._links.role(peer))
        self.greet(peer)

    def down(self, peer: str, why: str = "") -> None:
        """Record and log that the link to a peer went down."""
        self._links.greetings.forget(peer)
        up = self._links.up.pop(peer, {})
        since = up.pop(self._plugin, None)
        if up:
            self._links.up[peer] = up
        up_s = trio.current_time() - since if since is not None else 0.0
        log = self._log if self._service.draining else self._warn
        why = why or LinkReports(self._links).why_down(peer) or "no reason given"
        log("link down", peer=peer, role=self._links.role(peer), up_s=round(up_s, 1), reason=why)


def _claimed_fields(request: LinkRequest) -> dict[str, Any]:
    """Return the message fields of a send, or none for another request. Nothing in them has been validated yet."""
    fields = request.payload.get("sotbus")
    return fields if request.op == PeerSend.op and isinstance(fields, dict) else {}


def _release(counts: Counter[T], key: T) -> None:
    """Decrement a counter, and delete its key when it reaches zero."""
    counts[key] -= 1
    if not counts[key]:
        del counts[key]
