"""Sending to other nodes: mail for handles and addresses, acknowledgements and receipts (docs/federation.md)."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.config.peers import Right
from sotbus.errors import BadRequest, Busy, FilingFailed, NotHere, Refused, SotbusError
from sotbus.links.links import WRITE_WAIT_S
from sotbus.links.listing import is_kind
from sotbus.links.outages import is_unanswered
from sotbus.machine.threads import run_in_thread
from sotbus.protocols import OutcomeUnknownError
from sotbus.state.messages.crossings import Crossing
from sotbus.state.messages.held_table import HeldRecord, ReturnRecord
from sotbus.state.messages.lines import id_on_links
from sotbus.state.messages.receipts import MAX_NOTE, STATES, message_state
from sotbus.wire import message
from sotbus.wire.address import Address, parse
from sotbus.wire.kinds import RecipientKind, SenderKind
from sotbus.wire.label import clean
from sotbus.wire.operations import FileRequest
from sotbus.wire.peer_operations import LEFT_TO_OTHER, NOT_LIVE, PeerAck, PeerMessage, PeerSend
from sotbus.wire.receipts import ReceiptState, UnknownReason
from sotbus.wire.resolve.errors import Unavailable
from sotbus.wire.resolve.local import ANY_BOX
from sotbus.wire.resolve.nodes import may_select
from sotbus.wire.response import NOT_HERE
from sotbus.wire.results import Fact, ReceiptReport
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Container, Mapping, Sequence

    from sotbus.links.links import Links
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.values import Dispatch, Indexed, Outgoing
    from sotbus.wire.response import Response


LISTED = frozenset({"no_live_session", "file_failed", "too_large", "conflict"})
"""The error codes with which a linked box says that it has the recipient's handle, but refuses the message.

Codes that begin with ``bad_`` mean the same.
"""

RECORD_THREADS = 32
"""Maximum number of threads that record outgoing messages. Concurrent threads share one commit."""

MAX_FACTS = 8
"""Maximum number of entries accepted in a delivery receipt from another node."""

MAX_WAITS = 200
"""Maximum length of another node's reason why a message is queued or gets no reply, in characters."""

LAPSED: dict[str, str] = {
    ReceiptState.WILL_NOT_RUN: "a service will not run it",
    ReceiptState.MAY_HAVE_BEGUN: "a service may have begun it",
}
"""The words for a held question whose wait has ended. Only its own node knows whether its recipient is a service."""


class OfferResult(StrEnum):
    """The result of offering a message to a box."""

    FILED = "filed"
    REFUSED = "refused"  # it has the handle, but refused
    NOT_LISTED = "not listed"  # it does not have the handle
    NO_ANSWER = "no answer"  # it gave no response, or an inconclusive one
    NOT_SENT = "not sent"


class Offered:
    """The outcome of asking one box to file a message, with the text and code of its response or error.

    An unexpected error code gives the result ``NO_ANSWER``: the box received the message, but the code does not show
    whether it filed it. ``unsure`` is true if the box may have filed the message.
    """

    __slots__ = ("code", "hint", "no_reply", "node", "result", "unsure", "words")

    def __init__(self, node: str, response: Response | SotbusError) -> None:
        self.node = node
        self.words, self.code, self.hint = str(response), response.code, response.hint
        self.unsure = response.outcome_unknown
        self.no_reply = ""
        if isinstance(response, SotbusError):
            self.result = OfferResult.NO_ANSWER if response.outcome_unknown else OfferResult.NOT_SENT
            return
        self.words = response.error or ""
        if response.ok:
            self.result, self.no_reply = OfferResult.FILED, _why(response.payload.get("no_reply"))
        elif response.code in LISTED or response.code.startswith("bad_"):
            self.result = OfferResult.REFUSED
        elif response.code in (NOT_HERE, LEFT_TO_OTHER) and not response.outcome_unknown:
            self.result = OfferResult.NOT_LISTED
        else:
            self.result, self.unsure = OfferResult.NO_ANSWER, True


def _why(reason: object) -> str:
    """Check another node's reason why no reply can return."""
    return message.shown(reason[:MAX_WAITS]) if isinstance(reason, str) else ""


def hub_failure(hub: str, error: SotbusError) -> FilingFailed:
    """Build the error for a request to file mail that the hub has not answered."""
    text = f"the hub did not answer at {hub}: {error}"
    return FilingFailed(text, hint=error.hint, outcome_unknown=error.outcome_unknown)


async def forward(links: Links, hub: str, request: FileRequest, deadline: float) -> Offered:
    """Forward a message for a handle to the hub, the central box that files it or passes it on.

    *Errors*: the error that the hub answers with; FilingFailed if it does not answer.
    """
    try:
        response = await links.ask(hub, request, deadline - trio.current_time())
    except (Busy, BadRequest):
        raise
    except SotbusError as error:
        raise hub_failure(hub, error) from error
    response.check()
    return Offered(hub, response)


async def offer(links: Links, boxes: Sequence[str], request: FileRequest, deadline: float) -> Offered:
    """Ask all these boxes at once to file a message if they have its handle. Return the first answer that it is filed.

    If the box with the handle's session certainly has not filed it, as when it cannot append, another box of its comm
    folder is asked again. A box that runs both sotbus and sot-comm would file two copies, so its sot-comm daemon is
    asked only if its node could not be asked, or lacks the handle.

    *Errors*: see :func:`_refusal`.
    """
    daemons = {box: daemon for box, daemon in links.linked_daemons().items() if box in boxes}
    write_s = WRITE_WAIT_S if any(daemon.link for daemon in daemons.values()) else 0.0
    results: dict[str, Offered] = {}
    hosts = {box: links.peers[box].host for box in boxes if links.is_up(box) and box in links.peers}
    hosts |= {box: daemon.host for box, daemon in daemons.items() if daemon.link}
    nodes = {links.peers[box].host.lower(): box for box in boxes if box in links.peers and box not in daemons}
    after = {box: node for box, daemon in daemons.items() if (node := nodes.get(daemon.host.lower()))}

    async def ask(box: str) -> None:
        bound_s = min(links.offer_s, deadline - write_s - trio.current_time())
        others = tuple(host for other, host in hosts.items() if other != box and box in links.peers)
        try:
            results[box] = Offered(box, await links.ask(box, replace(request, others=others), bound_s))
        except SotbusError as error:
            results[box] = Offered(box, error)
        if results[box].result == OfferResult.FILED:
            nursery.cancel_scope.cancel()

    async def ask_with_daemons(box: str) -> None:  # if ask() named itself, that cycle would keep the text in memory
        await ask(box)
        if results[box].result in (OfferResult.NOT_LISTED, OfferResult.NOT_SENT):
            for daemon in (daemon for daemon, node in after.items() if node == box):
                nursery.start_soon(ask, daemon)

    async with trio.open_nursery() as nursery:
        for box in boxes:
            if box not in after:
                nursery.start_soon(ask_with_daemons, box)
    for outcome in results.values():
        if outcome.result == OfferResult.FILED:
            return outcome
    asked = [box for box in boxes if box in results]
    left = [box for box in asked if results[box].code == LEFT_TO_OTHER]
    if left and len(boxes) > 1 and not any(outcome.unsure for outcome in results.values()):
        return await offer(links, left[:1], request, deadline)
    raise _refusal(request.to, [results[box] for box in asked], daemons)


def _refusal(to: str, results: Sequence[Offered], daemons: Container[str]) -> SotbusError:
    """Choose the error to report when no box filed an offered message.

    In order of preference: the refusal of a box that has the handle, a box that did not answer, or "unknown handle"
    (sot-comm v1, The wire). The outcome is marked unknown if any box may have filed the message.

    :param daemons: the boxes that run sot-comm, for which no mail can wait.
    """
    unsure = next((outcome for outcome in results if outcome.unsure), None)
    silent = next((outcome for outcome in results if outcome.result == OfferResult.NO_ANSWER), None)
    refused = [outcome for outcome in results if outcome.result == OfferResult.REFUSED]
    if refused:
        first = max(refused, key=lambda outcome: outcome.unsure)
        words = first.words
        if unsure is not None and not first.unsure:
            words += f"; {unsure.node} did not answer, so the outcome is unknown"
        return Refused(words, first.code, hint=first.hint, outcome_unknown=unsure is not None)
    if silent is not None:
        return FilingFailed(f"{silent.node} did not answer: {silent.words}", hint=silent.hint, outcome_unknown=True)
    not_sent = [outcome for outcome in results if outcome.result == OfferResult.NOT_SENT]
    for outcome in not_sent:
        if outcome.code == Busy.code:
            return Busy(f"{outcome.node} was not asked: {outcome.words}")
    unknown = f"no box knows that handle: {to}"
    if not_sent:
        down = ", ".join(sorted(outcome.node for outcome in not_sent))
        hint = f"if it runs there, send to {to}@BOX instead; such mail can wait for the box"
        if all(outcome.node in daemons for outcome in not_sent):
            hint = "nothing was sent; if it runs there, send again when 'sotbus node' on the hub shows that link as up"
        return NotHere(f"{unknown} (no link is up to {down})", hint=hint)
    return NotHere(unknown)


def describe(new: Outgoing, sent: Dispatch, link_id: str, node: str, at: float) -> tuple[Crossing, bytes]:
    """Build the record of a message for ``node``, and the sender's copy of it, which is empty for forwarded mail.

    :param at: when the message was written, in seconds since the epoch.
    """
    origin: Any = new.fields["origin"]
    thread, re = str(new.fields.get("thread", sent.message_id)), str(new.fields.get("re", ""))
    route = (new.hop.peer, sent.node, sent.kind, sent.mailbox, node)
    name = new.replied_to.label if new.replied_to else ""
    crossing = Crossing(link_id, sent.message_id, thread, re, origin["id"], origin["node"], *route, "", False, at, name)
    if new.hop.peer:
        return crossing, b""
    head = (sent.name, sent.address, new.sender.repo, new.text, message.stamp(crossing.at), sent.message_id)
    return crossing, message.encode(*head, more=new.fields)[:-1]


class Remote:
    """The sender of messages, acknowledgements and receipt queries to other nodes. Deadlines use trio's clock.

    *Durability*: a message's record is synced before the message is sent, because the recipient's reply may arrive
    before the other node has confirmed the send.
    *Errors*: SotbusError: nothing was filed, unless the error's ``outcome_unknown`` is true.
    """

    def __init__(self, links: Links, receipts: Receipts) -> None:
        self._links = links
        self._receipts = receipts
        self._crossings = receipts.crossings
        self._threads = trio.CapacityLimiter(RECORD_THREADS)

    async def send(
        self,
        new: Outgoing,
        sent: Dispatch,
        *,
        live_only: bool = False,
        once: bool = False,
        recorded: Crossing | None = None,
    ) -> Dispatch:
        """Send a message for another node to resolve and file. Return the destination that the node reports.

        The result's ``mailbox`` is empty, since the message is in no local mailbox.

        :param once: have that node remember the message's ID even if the sender will not retry, because this node may.
        :param recorded: the record of a held message, which is in the store already.
        """
        recipient, _, node = sent.address.rpartition("@")
        link_id = id_on_links(sent.message_id, new.sender.node)
        fields = {key: value for key, value in new.fields.items() if key != "thread"} | {"id": link_id}
        if new.written_at:
            fields[message.HELD_FOR] = min(max(1, round(time.time() - new.written_at)), message.MAX_HELD_S)
        to = "" if new.replied_to else recipient if node == sent.node else sent.address
        got = new.replied_to.mailbox if new.replied_to else ""
        request = PeerSend(to, new.text, fields, got, once or new.is_repeatable, live_only, new.describe, new.is_first)
        if new.replied_to and node != sent.node:
            request.asker = sent.address
        request.all_boxes = self._links.has_all_boxes(sent.node)
        reported = sent  # stays so for a repeat that the node has already confirmed, since it is not asked again

        async def ask(crossing: Crossing) -> Crossing:
            nonlocal reported
            try:
                result = await self._links.call(sent.node, request, new.deadline - trio.current_time())
            except SotbusError as error:
                if error.code == NOT_LIVE and not live_only:
                    error.code = Unavailable.code
                raise
            kind, address = result.to.kind, _address_on(node, result.to.address)
            if address and self._links.colleague_for(node) and address.node.lower() != node.lower():
                address = None
            if address is None or not (kind == RecipientKind.ANONYMOUS or is_kind(kind, address.recipient)):
                raise OutcomeUnknownError(f"{sent.node} sent an invalid response; the outcome is unknown")
            waits = "" if result.to.live else result.waits[:MAX_WAITS] or "it will be read later"
            reported = sent._replace(
                recipient=result.recipient,
                no_reply=_why(result.no_reply),
                is_announced=result.notified and self._is_own(sent.node),
            )
            if kind == RecipientKind.INSTANCE and result.recipient is not None:
                crossing = crossing._replace(name=clean(result.recipient.name) or crossing.name)
            filed_on = node if node == sent.node else address.node
            return crossing._replace(kind=kind, recipient=str(address.recipient), node=filed_on, waits=waits)

        if recorded is None:
            done = await self._recorded(new, sent, link_id, node, ask)
        else:
            self._crossings.confirm(done := await ask(recorded))
        return reported._replace(kind=done.kind, mailbox="", address=f"{done.recipient}@{done.node}", waits=done.waits)

    def _is_own(self, peer: str) -> bool:
        return peer in self._links.peers and self._links.peers[peer].same_user

    async def file(self, new: Outgoing, sent: Dispatch) -> Dispatch:
        """Send a message for an ``@handle`` to another box. The result names the box that has taken it.

        If ``sent.node`` is ``ANY_BOX``, ask every linked box to file the message if it has the handle. Otherwise
        forward it to ``sent.node``, which is the central box (the hub).
        """
        links, is_offer = self._links, sent.node == ANY_BOX
        boxes = links.linked(new.hop.peer) if is_offer else [sent.node]
        request = FileRequest(
            sent.name, sent.mailbox, new.text, new.broadcast, sent.message_id or None, True, is_offer, new.fields
        )
        reported = sent

        async def deliver() -> str:
            nonlocal reported
            if is_offer:
                filed = await offer(links, boxes, request, new.deadline)
            else:
                filed = await forward(links, sent.node, request, new.deadline)
            reported = sent._replace(taken_by=filed.node, no_reply=filed.no_reply)
            return filed.node

        async def ask(crossing: Crossing) -> Crossing:
            return crossing._replace(node=await deliver())

        may_be_asked_about = any(box in links.federated or box in links.daemons.known for box in boxes)
        if sent.message_id and "origin" in new.fields and may_be_asked_about:
            await self._recorded(new, sent._replace(mailbox=f"@{sent.mailbox}"), sent.message_id, sent.node, ask)
        else:  # no reply is possible, so no record is needed
            await deliver()
        return reported

    async def _recorded(
        self, new: Outgoing, sent: Dispatch, link_id: str, node: str, ask: Callable[[Crossing], Awaitable[Crossing]]
    ) -> Crossing:
        """Record an outgoing message in the store, send it to another node by calling ``ask``, and record the result.

        Return the updated record. If the other node has already confirmed a message to an address, return the earlier
        record and send nothing. A message to an ``@handle`` is sent again even then.
        """
        crossing, line = describe(new, sent, link_id, node, time.time())

        def record() -> Crossing | None:
            earlier = self._crossings.on_link(link_id) if new.is_repeatable else None
            if earlier is None or not earlier.filed:
                self._crossings.record(crossing, line)
            return earlier

        earlier = await run_in_thread(record, self._threads)
        if earlier is not None and earlier.filed and sent.kind != RecipientKind.HANDLE:
            return earlier
        try:
            crossing = await ask(crossing)
        except SotbusError as error:
            if earlier is None and not error.outcome_unknown:
                self._crossings.forget(crossing)
            raise
        self._crossings.confirm(crossing)
        return crossing

    async def ack(self, entry: Indexed, origin: Mapping[str, object], note: str, deadline: float) -> None:
        """Notify the sender's node that ``origin`` has acknowledged a message."""
        if (peer := self._links.way_back(entry.via, entry.node)) is None:
            raise Unavailable(f"no link to {entry.node}")
        request = PeerAck({"origin": origin, "re": entry.message_id}, entry.mailbox, note)
        if entry.node != peer:
            request.asker = f"{entry.sender}@{entry.node}"
        await self._links.call(peer, request, deadline - trio.current_time())

    async def ask_receipt(
        self, crossing: Crossing, deadline: float, *, with_recipient: bool = False, withdraw: bool = False
    ) -> ReceiptReport:
        """Ask the node that a message went to for its receipt, and return that unchecked.

        If that peer cannot confirm that the message was filed, the entry ``unknown`` has a ``reason``.
        """
        if (peer := _peer_of(crossing)) == ANY_BOX:
            raise Unavailable("no box confirmed delivery")
        origin = {"kind": SenderKind.NONE, "id": crossing.sender, "node": crossing.origin}
        request = PeerMessage({"origin": origin, "id": crossing.link_id}, with_recipient, withdraw)
        receipt = await self._links.call(peer, request, deadline - trio.current_time())
        is_filed = any(fact.state == ReceiptState.FILED for fact in receipt.facts)
        for fact in receipt.facts:
            if fact.state == ReceiptState.UNKNOWN and not (fact.reason or is_filed):
                fact["reason"] = UnknownReason.REFUSED  # a hub that got no answer has said so
        return receipt

    async def receipt(
        self, crossing: Crossing, deadline: float, *, with_recipient: bool = False, withdraw: bool = False
    ) -> ReceiptReport:
        """Build the delivery receipt of a message that was sent to another node.

        It combines that node's report with the acknowledgement and replies that this node has received.

        :param with_recipient: also ask what the recipient is doing.
        :param withdraw: first have that node end the time in which a service may begin the message.
        """
        recipient, address, peer = None, crossing.address, _peer_of(crossing)
        if not crossing.filed and (held := await run_in_thread(partial(self._held_receipt, crossing), self._threads)):
            may_be_filed = held.facts[0].reason == ReceiptState.MAY_HAVE_BEGUN
            if not (withdraw and may_be_filed):
                return held
        try:
            far = await self.ask_receipt(crossing, deadline, with_recipient=with_recipient, withdraw=withdraw)
            facts = [_checked(fact) for fact in far.facts[:MAX_FACTS] if fact.state in STATES]
            recipient = far.recipient if with_recipient else None
            with suppress(BadRequest):
                address = str(parse(far.address))
        except SotbusError as error:
            facts = (
                [Fact(state=ReceiptState.FILED, at=message.stamp(crossing.at), by=f"confirmed by {peer}")]
                if crossing.filed
                else []
            )
            reason = UnknownReason.NO_ANSWER if is_unanswered(error, peer, crossing.node) else UnknownReason.REFUSED
            facts.append(
                Fact(state=ReceiptState.UNKNOWN, at="", by=str(error).removesuffix("; nothing was sent"), reason=reason)
            )
        here = await run_in_thread(partial(self._receipts.responses, crossing.indexed(), fresh=True), self._threads)
        takes_ack = self._links.may(peer, Right.REPLY) and all(fact.state != ReceiptState.ACKED for fact in here)
        facts = [
            fact
            for fact in facts
            if fact.state != ReceiptState.REPLIED and (takes_ack or fact.state != ReceiptState.ACKED)
        ] + here
        receipt = ReceiptReport(id=crossing.message_id, state=message_state(facts), address=address, facts=facts)
        if recipient is not None:
            receipt["recipient"] = recipient
        return receipt

    def _held_receipt(self, crossing: Crossing) -> ReceiptReport | None:
        """Build the receipt of a message that is held or was returned, or return None for any other. This blocks."""
        state = self._receipts.held.state(crossing.link_id)
        if isinstance(state, HeldRecord):
            by = f"on this node, until {state.node} takes it or {message.stamp(state.until)}"
            fact = Fact(state=ReceiptState.HELD, at=message.stamp(state.at), by=by)
            if self._has_lapsed(crossing):
                fact["reason"] = ReceiptState.WILL_NOT_RUN if state.attempt is None else ReceiptState.MAY_HAVE_BEGUN
                fact["by"] = f"{by}; {LAPSED[fact.reason]}"
        elif isinstance(state, ReturnRecord):
            by = f"{state.reason}: {state.detail}"
            fact = Fact(state=ReceiptState.RETURNED, at=message.stamp(state.at), by=by, reason=state.reason)
        else:
            return None
        facts = [fact, *self._receipts.responses(crossing.indexed(), fresh=True)]  # an unanswered attempt may be filed
        return ReceiptReport(id=crossing.message_id, state=message_state(facts), address=crossing.address, facts=facts)

    def _has_lapsed(self, crossing: Crossing) -> bool:
        """Check whether the time has ended in which a service may begin a held message. This blocks."""
        deadline = StoredMessage.parse_or_empty(self._crossings.line_of(crossing)).deadline
        return deadline is not None and deadline.left_s() <= 0


def _peer_of(crossing: Crossing) -> str:
    """Return the peer that has a message or passed it on, or ``ANY_BOX`` if that is unknown."""
    return crossing.node if crossing.peer == ANY_BOX else crossing.peer


def _address_on(selector: str, text: str) -> Address | None:
    """Parse an address from a peer's response. Return None if it is invalid or its node does not match ``selector``."""
    try:
        address = parse(text)
    except BadRequest:
        return None
    return address if may_select(selector, address.node) and len(text) <= message.MAX_SENDER * 2 else None


def _checked(fact: Fact) -> Fact:
    checked = Fact(state=fact.state, at=fact.at if message.is_stamp(fact.at) else "", by=fact.by[:MAX_NOTE])
    if fact.reason in (UnknownReason.NO_ANSWER, UnknownReason.REFUSED, UnknownReason.NOT_WITHDRAWN):
        checked["reason"] = fact.reason
    return checked
