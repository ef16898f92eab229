"""The handlers of other nodes' requests to send, acknowledge and look up mail. Each checks the peer's rights first."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.config.peers import Right
from sotbus.errors import BadRequest, Conflict, Refused, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.folder.registry.handles import is_handle
from sotbus.links import colleagues, folder_nodes, public, rights
from sotbus.links.reply_path import why_no_reply
from sotbus.links.spoke_relay import SpokeRelay
from sotbus.machine.text import bounded
from sotbus.node.handlers import moved_inbox
from sotbus.node.handlers.all_recipients import AllRecipients
from sotbus.node.handlers.recipients import confirm_topic, fitted_page
from sotbus.state.messages.fates import is_withdrawn
from sotbus.state.messages.lines import is_made_by
from sotbus.state.messages.messages import unknown
from sotbus.state.paging import Paging
from sotbus.state.values import GRACE_S, Hop, Indexed, Outgoing, Sender, claimed, hung, in_thread
from sotbus.supervision.expect.asks import CHECK_S
from sotbus.wire import results
from sotbus.wire.address import Name, Subagent, parse
from sotbus.wire.kinds import RecipientKind, Role
from sotbus.wire.listing import Filter
from sotbus.wire.message import check_sender, stamp
from sotbus.wire.message_fields import CROSSING_FIELDS, check_fields, pick_fields
from sotbus.wire.resolve.errors import Gone, NotFound

if TYPE_CHECKING:
    from sotbus.config.peers import Peer
    from sotbus.core.send.pipeline import Pipeline
    from sotbus.links.listing import NodeListing
    from sotbus.links.name_hints import NameHints
    from sotbus.node.handlers.asked import AskedQuestions
    from sotbus.node.handlers.recipient_note import RecipientNotes
    from sotbus.node.handlers.recipients import Roster
    from sotbus.node.passing_on import PassingOn
    from sotbus.state.messages.messages import MessageQueries
    from sotbus.state.values import Caller
    from sotbus.supervision.expect.asks import OpenAsks
    from sotbus.supervision.expect.expectations import Expectations
    from sotbus.supervision.expect.recipient import RecipientStates
    from sotbus.wire.peer_operations import (
        GuestFile,
        PeerAck,
        PeerAllRecipients,
        PeerHolder,
        PeerMessage,
        PeerNamesChanged,
        PeerRecipients,
        PeerSend,
        PeerSpokeMatches,
        PeerSpokes,
    )

THREADS = 4
"""Maximum number of threads that look up messages for peers. Local agents have a separate limit."""


class PeerService:
    """The operations that this node serves to its peers.

    *Errors* of every operation: SotbusError, which becomes an error response; ``op_denied`` if the peer lacks the
    right.
    """

    def __init__(
        self,
        pipeline: Pipeline,
        messages: MessageQueries,
        roster: Roster,
        expectations: Expectations,
        asks: OpenAsks,
        notes: RecipientNotes,
        states: RecipientStates,
        hints: NameHints,
        passing_on: PassingOn,
        asked: AskedQuestions,
    ) -> None:
        self._asked = asked
        self._passing_on = passing_on
        self._hints = hints
        self._states = states
        self._expectations = expectations
        self._asks = asks
        self._pipeline = pipeline
        self._router = pipeline.router
        self._links = pipeline.router.links
        self._node = pipeline.router.recipients.node
        self._remote = pipeline.deliveries.remote
        self._messages = messages
        self._receipts = messages.receipts
        self._roster = roster
        self._notes = notes
        self._relay = SpokeRelay(self._links, lambda selector: self._router.nodes.select(selector, nicknames=False))
        self._all_recipients = AllRecipients(self._links, roster, self._router.recipients.own.user)
        self._threads = trio.CapacityLimiter(THREADS)
        self._paging: Paging[NodeListing] = Paging()

    async def recipients(self, request: PeerRecipients, caller: Caller, bound_s: float) -> results.Recipients:
        """List the recipients that the peer is allowed to see: this node's, or those of one of its spokes."""
        peer, deadline = self._links.peers[caller.name], trio.current_time() + bound_s
        rights.require(peer, Right.LIST)
        if not request.to:
            selected = Filter(request.status, request.name, down=request.down, topic=request.topic)
            if request.node:
                page = await self._list_spoke(peer, request, selected, deadline)
            else:
                page = await self._roster.for_peer(peer, request.skip, deadline, selected, states=request.states)
            return confirm_topic(page, selected)
        wanted = parse(request.to).recipient
        if isinstance(wanted, Subagent):
            raise BadRequest("recipients: 'to' must be a name or an ID")
        return await self._roster.matches(peer, wanted, deadline, named=request.named)

    async def _list_spoke(
        self, peer: Peer, request: PeerRecipients, wanted: Filter, deadline: float
    ) -> results.Recipients:
        key = (peer, request.node, wanted.key, request.states)
        far = self._paging.find(key, request.skip)
        if far is None:
            far = await self._relay.recipients(peer, request.node, deadline, wanted, states=request.states)
        page = fitted_page(far.rows, request.skip, far.omitted)
        self._paging.note_page(key, far, has_more=page.more)
        return page

    async def all_recipients(self, request: PeerAllRecipients, caller: Caller, bound_s: float) -> results.Recipients:
        """List all boxes of one person: this user's for a colleague, or a colleague's for a spoke."""
        return await self._all_recipients.answer(request, self._links.peers[caller.name], bound_s)

    async def spokes(self, _: PeerSpokes, caller: Caller, __: float) -> results.Spokes:
        """Name the user's other spokes, for one of them."""
        await trio.lowlevel.checkpoint()
        return self._relay.names(self._links.peers[caller.name])

    async def spoke_matches(self, request: PeerSpokeMatches, caller: Caller, bound_s: float) -> results.Recipients:
        """Look up a name on the user's other spokes, for one of them."""
        wanted = parse(request.to).recipient
        if not isinstance(wanted, Name):
            raise BadRequest("spoke_matches: 'to' must be a name")
        peer = self._links.peers[caller.name]
        if request.last_seen:
            return self._relay.last_seen(peer, wanted.text)
        return await self._relay.matches(peer, wanted.text, trio.current_time() + bound_s)

    async def names_changed(self, _: PeerNamesChanged, caller: Caller, __: float) -> None:
        """List another node of this user again."""
        await trio.lowlevel.checkpoint()
        peer = self._links.peers.get(caller.name)
        if peer is None or not peer.same_user:
            raise Refused("only this user's own nodes report changed names", "op_denied")
        self._router.nodes.names.request_list(peer.name)
        self._router.view.changed()  # the two may share a comm folder

    async def send(self, request: PeerSend, caller: Caller, bound_s: float) -> results.SendResult:
        """Deliver a peer's message or reply to a local mailbox, or forward it; see :meth:`Pipeline.send`."""
        peer, deadline = self._links.peers[caller.name], trio.current_time() + bound_s
        given = rights.vouched(_fields(request.sotbus, "id"), peer)
        message_id, sender = given["id"], rights.make_peer_sender(given["origin"], peer, self._node)
        with trio.move_on_at(deadline + GRACE_S):
            replied_to, to = None, request.to
            all_boxes = False
            if "re" in given:
                replied_to = await self._responded_to(peer, sender, given["re"], request, deadline)
                to = f"re:{replied_to.message_id}"
            else:
                all_boxes = colleagues.admit(self._links, peer, sender.node, request)
            if not is_made_by(message_id, sender.node):  # so that no node can use up the IDs of another
                raise BadRequest(
                    f"the message ID {bounded(message_id)} was not issued by {sender.node}; nothing was filed"
                )
            if not request.once and message_id in self._receipts.recent:
                raise Conflict.of(message_id)
            fields = Outgoing.fields_of(sender, replied_to) | pick_fields(given, CROSSING_FIELDS)
            hop = Hop(
                peer.name,
                forwarded=sender.node != peer.name,
                live_only=request.live_only,
                all_boxes=all_boxes,
                is_other_users=not given.get("same_user"),
            )
            new = Outgoing(sender, to, request.text, fields, deadline, replied_to=replied_to, hop=hop)
            new.id, new.assigned_id = (message_id, None) if request.once else (None, message_id)
            new.is_first = request.first and message_id not in self._receipts.recent
            new.describe = request.describe and peer.may(Right.LIST)
            new.peer_charge = caller.peer_charge
            if (onward := await self._passing_on.turn_back(new)) is not None:
                return await self._reply_for_person(onward)
            new = self._expectations.unquiet_answer(new)
            try:
                sent = await self._pipeline.send(new)
            except Gone:
                await self._expectations.note_recipient_gone(new)
                raise
            except NotFound as error:
                is_own = fields.get("same_user") and not sender.is_http_anonymous
                if is_own and self._hints.may_advise(peer.name) and not replied_to:
                    await self._hints.add_to(error, to, deadline, is_for_peer=True)
                raise
            except SotbusError as error:
                if moved_inbox.is_addressed(self._router, new):
                    moved_inbox.raise_if_away(new, error)
                raise
            if moved_inbox.is_addressed(self._router, new):
                sent = moved_inbox.as_filed_here(sent, self._node)
            self._expectations.note_sent(new)
            result = sent.result()
            if why := why_no_reply(self._router, new, sent):
                result["no_reply"] = why
            if sent.is_announced:
                result["notified"] = True
            if new.describe:
                await self._notes.add_to(result, new, sent)
            return result
        raise hung(bound_s)

    async def _reply_for_person(self, reply: Outgoing) -> results.SendResult:
        """Send the person's reply to a passed-on answer. Their other node accepts a result only for this one."""
        reply = self._expectations.unquiet_answer(reply)
        sent = await self._pipeline.send(reply)
        self._expectations.note_sent(reply)
        return sent._replace(kind=RecipientKind.SERVICE, address=self._router.recipients.person.own_address).result()

    async def file_for_guest(self, request: GuestFile, caller: Caller, bound_s: float) -> None:
        """Append a message that a guest has resolved and admitted; see :mod:`sotbus.links.hub_filing`."""
        guest, deadline = self._links.peers[caller.name], trio.current_time() + bound_s
        fields = rights.vouched(_fields(request.sotbus, "id"), guest)
        message_id, via = fields.pop("id"), request.via or guest.name
        check_sender(request.name)
        rights.check_node_name(via)
        if rights.needs_record(guest, fields["origin"]["node"], self._links.peers, self._node):
            sent = await in_thread(partial(self._receipts.crossings.on_link, message_id), bound_s, self._threads)
            rights.require_record(guest, fields["origin"], sent)
        new = Outgoing(claimed(request.name, guest.name), f"@{request.to}", request.text, fields, deadline)
        new.id, new.hop = message_id, Hop(via, forwarded=True, for_guest=True)
        await self._pipeline.send(new)

    async def ack(self, request: PeerAck, caller: Caller, bound_s: float) -> results.Acknowledged:
        """Record an acknowledgement, or forward it towards the message's sender."""
        peer, deadline = self._links.peers[caller.name], trio.current_time() + bound_s
        given = rights.vouched(_fields(request.sotbus, "re"), peer)
        sender = rights.make_peer_sender(given["origin"], peer, self._node)
        entry = await self._responded_to(peer, sender, given["re"], request, deadline)
        if entry.node == self._node:
            await in_thread(partial(self._receipts.ack, [entry.message_id], request.note), bound_s, self._threads)
        else:
            await self._remote.ack(entry, sender.origin(), request.note, deadline)
        return results.Acknowledged(ids=[given["re"]])

    async def message(self, request: PeerMessage, caller: Caller, bound_s: float) -> results.ReceiptReport:
        """Return the receipt (the delivery state) of a message that the requesting node sent here earlier.

        Paths of local files are removed from the receipt.
        """
        peer, deadline = self._links.peers[caller.name], trio.current_time() + bound_s
        rights.require(peer, Right.REPLY if peer.may(Right.REPLY) else Right.SEND)
        given = _fields(request.sotbus, "id")
        origin = given["origin"]  # its ID is only compared with the message's, so it is not parsed
        sender = Sender(
            origin["kind"], Name(origin["id"]), rights.origin_node(origin, peer, self._node), is_remote=True
        )
        passed_on = await in_thread(partial(self._receipts.crossings.on_link, given["id"]), bound_s, self._threads)
        with_recipient = request.recipient and peer.may(Right.LIST)
        if passed_on is not None and passed_on.via == peer.name and sender.has_sent(passed_on.indexed()):
            receipt = await self._remote.receipt(
                passed_on, deadline - GRACE_S, with_recipient=with_recipient, withdraw=request.withdraw
            )
            if receipt.recipient is not None and not peer.same_user:
                await self._asks.limit_to_peer(receipt.recipient, peer, bound_s)
            return receipt

        def work() -> results.ReceiptReport | None:
            entry = self._messages.find(given["id"])
            is_from_peer = (
                sender.node == peer.name or peer.may(Right.RELAYED) or (entry is not None and entry.via == peer.name)
            )
            is_own = entry is None or sender.has_sent(entry)  # do not reveal that another sender's message exists
            if not (is_from_peer and is_own):
                return None
            return self._messages.facts(sender, given["id"], withdraw=request.withdraw)

        if (found := await in_thread(work, bound_s, self._threads)) is None:
            raise unknown(given["id"])
        if request.withdraw and not is_withdrawn(found):  # its service must not have to wait for the peer's next try
            self._asked.keep_withdrawing(sender, given["id"])
        for fact in found.facts:
            if fact.state not in public.FACTS_FOR_SENDER:
                fact["by"] = f"on {self._node}"
                fact.pop("reply", None)
        if with_recipient:
            with suppress(SotbusError):  # the receipt is still worth having
                found["recipient"] = await self._asks.describe_for_peer(given["id"], peer, CHECK_S)
        return found

    async def holder(self, request: PeerHolder, caller: Caller, bound_s: float) -> results.RecipientState:
        """Describe the recipient of a message that another node of this comm folder has filed for a handle."""
        peer = self._links.peers[caller.name]
        rights.require(peer, Right.LIST)
        if (found := await folder_nodes.relay(self._router, peer, request.node, request, bound_s)) is not None:
            return found
        find = partial(self._messages.find_for_handle, request.handle, request.id)
        if (filed := await in_thread(find, bound_s, self._threads)) is None:
            # This host's mount may not show the message yet. It is then new and unread.
            filed = Indexed(
                request.id, RecipientKind.HANDLE, request.handle, 0, 0, "", "", "", "", "", "", ""
            )._replace(ts=stamp())
        return await self._states.look_up(filed, CHECK_S, host="")

    async def _responded_to(
        self, peer: Peer, sender: Sender, link_id: str, response: PeerSend | PeerAck, deadline: float
    ) -> Indexed:
        """Find the original message that another node's reply or acknowledgement refers to.

        :param sender: the author of the reply or acknowledgement.
        :param link_id: the original message's ID, as the other node knows it.

        *Errors*: Refused unless the original was addressed to ``sender``.
        """
        rights.require(peer, Right.REPLY)
        got, bound_s, peers = response.got, deadline - trio.current_time(), self._links.peers
        sent = await in_thread(partial(self._receipts.crossings.on_link, link_id), bound_s, self._threads)
        speaks = peer.all_boxes and self._links.speaks_for(peer, sender.node)
        if sent is not None and rights.may_respond(peer, sender, got, sent, peers.get(sent.peer), speaks=speaks):
            return sent.indexed(got)
        # Handle mail in a shared comm folder never crosses a link, so look for it in the inbox instead.
        snapshot = await self._router.snapshot(deadline)
        is_shared = snapshot.guest or not Entry.find_or_empty(snapshot.agents, got).is_on(self._router.host)
        is_from_guest = peer.role == Role.GUEST and not snapshot.guest
        if (is_from_guest or (peer.role == Role.HUB and is_shared)) and (
            sender.node == peer.name or peer.may(Right.RELAYED)
        ):
            entry = await in_thread(partial(self._messages.find_for_handle, got, link_id), bound_s, self._threads)
            if entry is not None and (entry.node == self._node or is_from_guest):
                return entry
        if sent is None and response.asker and is_handle(got) and sender.node == peer.name:
            asker = parse(response.asker)
            if peer.may(Right.FORWARD) and rights.may_share_folder(peer, peers.get(asker.node)):  # its node looks there
                return Indexed(
                    link_id, RecipientKind.REMOTE, got, 0, 0, link_id, "", str(asker.recipient), asker.node, "", "", ""
                )
        raise Refused(f"this node did not send {bounded(link_id)} to {sender.identity}", "not_recipient")


def _fields(given: dict[str, Any], needed: str) -> dict[str, Any]:
    """Validate the metadata object (``sotbus``) of a peer's request, and return its fields.

    *Errors*: BadRequest, also if ``origin`` or the field named by ``needed`` is missing.
    """
    fields = check_fields(given)
    if "origin" not in fields or needed not in fields:
        raise BadRequest(f"'sotbus' must contain 'origin' and '{needed}'; nothing was done")
    return fields
