"""The values that pass through the pipeline: a message from any interface, and the decision where it goes."""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.node.send.sender import Indexed, Sender, claimed
from sotbus.plugin.protocols import Filing
from sotbus.resolve.local import HERE, INSTANCE, SUBAGENT, for_parent, header_of
from sotbus.text import bounded
from sotbus.wire.message import stamp
from sotbus.wire.results import Addressed, SendResult

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from sotbus.resolve.local import ResolvedTarget
    from sotbus.wire.operations import FileRequest, SendRequest


class Hop(NamedTuple):
    """How a message reached this node: from which ``peer``, if any, and with which of the marks that prevent loops.

    :param live_only: the peer sends by its cache, and wants a refusal if the recipient is not live.
    """

    peer: str = ""
    forwarded: bool = False
    offer: bool = False
    live_only: bool = False


FIRST_HOP = Hop()


class Dispatch(NamedTuple):
    """Where a message goes, in the form that is stored for repeats. Most fields are those of a ``ResolvedTarget``.

    :param message_id: ``""`` for plain sot-comm mail.
    :param name: the line's ``from``. A repeat keeps it, even if the sender has changed its handle.
    :param header: names the subagent that the message was sent to, if its parent gets it.
    """

    message_id: str
    kind: str
    mailbox: str
    address: str
    waits: str
    name: str
    header: str = ""
    node: str = HERE

    @classmethod
    def to(cls, found: ResolvedTarget, message_id: str, name: str) -> Dispatch:
        header = header_of(found.child) if found.child is not None and found.kind != SUBAGENT else ""
        return cls(message_id, found.kind, found.mailbox, str(found.address), found.waits, name, header, found.node)

    def result(self, unreachable: Sequence[str] = ()) -> SendResult:
        """The response to the sender."""
        to = Addressed(kind=self.kind, address=self.address, live=not self.waits)
        more: dict[str, Any] = {"waits": self.waits} if self.waits else {}
        if unreachable:
            more["unreachable"] = list(unreachable)
        return SendResult(outcome="queued" if self.waits else "delivered", id=self.message_id, to=to, **more)


@dataclass(slots=True)
class Outgoing:
    """A message whose sender has been authenticated.

    :param to: the target as written, or ``re:ID`` for a reply.
    :param fields: the line's ``sotbus`` object without the ID (docs/protocol.md).
    :param deadline: by trio's clock.
    :param id: the message ID, if the sender chose one.
    :param key: the idempotency key.
    :param assigned_id: the ID that another node has given a message that it will not repeat.
    :param unreachable: the user's own nodes that could not be asked while it was resolved.
    """

    sender: Sender
    to: str
    text: str
    fields: Mapping[str, object]
    deadline: float
    id: str | None = None
    key: str | None = None
    replied_to: Indexed | None = None
    broadcast: bool = False
    hop: Hop = FIRST_HOP
    assigned_id: str | None = None
    unreachable: tuple[str, ...] = ()

    @property
    def is_repeatable(self) -> bool:
        return self.id is not None or self.key is not None

    @staticmethod
    def fields_of(sender: Sender, replied_to: Indexed | None) -> dict[str, object]:
        """The fields of a line that the node itself vouches for."""
        thread = {"thread": replied_to.thread, "re": replied_to.message_id} if replied_to else {}
        return {**thread, "origin": sender.origin()}

    @classmethod
    def of_send(
        cls, request: SendRequest, sender: Sender, deadline: float, replied_to: Indexed | None = None
    ) -> Outgoing:
        """A message from ``agent.sock`` or HTTP, whose origin this node attests."""
        fields = cls.fields_of(sender, replied_to)
        if request.expires_s:
            fields["exp"] = stamp(time.time() + request.expires_s)
        if request.quiet:
            fields["quiet"] = True
        to = f"re:{request.re}" if request.re else request.to
        return cls(sender, to, request.text, fields, deadline, request.id, request.key, replied_to)

    @classmethod
    def of_file(
        cls,
        request: FileRequest,
        node: str,
        peer: str,
        deadline: float,
        relays: Callable[[str], bool] = lambda _: False,
    ) -> Outgoing:
        """A message from ``sotbus.sock`` of this ``node``, or from a ``peer``, which may attest its own senders.

        :param relays: whether the peer may also attest those of another node.
        """
        fields = request.more and request.attested_by(peer or None, relays).more
        sender = claimed(request.sender, peer or node)
        new = cls(sender, f"@{request.to}", request.text, fields, deadline, request.message_id)
        new.broadcast = request.broadcast
        if peer or request.forwarded or request.offer:
            new.hop = Hop(peer, request.forwarded, request.offer)
        return new

    def filing(self, sent: Dispatch, node: str = "") -> Filing:
        """What a delivery into a mailbox of this ``node`` gets."""
        message_id, more = sent.message_id or None, self.fields
        if message_id and not self.is_repeatable:
            message_id, more = None, {"id": message_id, **more}  # it cannot be repeated, which saves a store commit
        text = for_parent(self.text, sent.header) if sent.kind == INSTANCE else self.text
        via = self.hop.peer and bounded(self.hop.peer)
        return Filing(sent.name, sent.mailbox, self.sender.repo, text, self.broadcast, message_id, node, via, more)
