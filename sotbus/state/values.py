"""The values that the node's parts exchange: a sender, an outgoing message, its destination, and an operation."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Protocol, TypeVar

import trio

from sotbus.client.session.mail import FOREVER
from sotbus.errors import MountHung
from sotbus.machine.text import bounded, seconds
from sotbus.machine.threads import run_in_thread
from sotbus.machine.times import MAX_WHOLE_S
from sotbus.protocols import Filing
from sotbus.wire.address import Address, Name, Subagent
from sotbus.wire.deadline import LONGEST_S, UNTIL, Moment
from sotbus.wire.kinds import Proof, RecipientKind, Role, SenderKind, SendOutcome
from sotbus.wire.label import ANONYMOUS as ANON
from sotbus.wire.label import clean, shown
from sotbus.wire.message import ASK, FROM_SERVICE, TO_NAME
from sotbus.wire.message_fields import expiry_after, read_request_fields
from sotbus.wire.resolve.local import HERE, for_parent, subagent_header
from sotbus.wire.results import Addressed, RecipientNote, SendResult

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.machine.process_watch import CallingProcess
    from sotbus.wire.address import Recipient
    from sotbus.wire.operations import FileRequest, SendRequest
    from sotbus.wire.resolve.directory import Child
    from sotbus.wire.resolve.local import ResolvedTarget


SENDERS_KEPT = 256

R = TypeVar("R")
S = TypeVar("S")


ANSWER_S = 4.5
"""Seconds that the node may take to answer a socket client, which waits for 5 s (sot-comm v1, The wire)."""

FEDERATED_S = 15.0
"""Seconds that a request may take if it involves other nodes.

It allows 5 s for each of three steps: a send to the recipient's cached node, a lookup, and a second send.
"""

GRACE_S = 0.2
"""Seconds by which a delivery may exceed its deadline before it is cancelled, so that it can report its own outcome."""

FILE_S = 10.0
"""Maximum seconds for writing one message to a mailbox, even if its sender is willing to wait longer."""

LINK_S = 4.0
"""Maximum seconds for writing a message that another box's daemon forwards without giving a deadline.

That daemon's own client waits 5 s in all, so a later response would not reach it in time.
"""


class CallerKind(StrEnum):
    """The kind of a caller that is not a linked node."""

    SESSION = "session"  # an ordinary client of the main socket
    DAEMON = "daemon"  # another box's daemon, which stays connected so that this node can offer it mail
    AGENT = "agent"  # a client of agent.sock
    HTTP = "http"  # an HTTP client, whose sender is already identified
    OVERSEER = "overseer"  # the person on another of their boxes, whose right ``oversee`` has been checked


CLIENTS = frozenset([CallerKind.SESSION, CallerKind.DAEMON])


class Indexed(NamedTuple):
    """An entry of the node's message index, which finds a message's mailbox and line by the message's ID.

    :param mailbox: the handle, ID or service name that identifies the mailbox.
    :param number: the line number, starting at 1. It never changes.
    :param offset: the line's last known byte offset.
    :param thread: the ID of the thread's first message.
    :param re: the ID of the message that this one replies to, or ``""``.
    :param sender: the sender's ID.
    :param node: the sender's node.
    :param exp: the message's expiry time, or ``""``.
    :param ts: the time when the message was stored.
    :param moved: the new ID that the message gets if it is passed from a subagent's mailbox to the parent session's. It
        is ``""`` for a message that is not in a subagent's mailbox.
    :param via: the other node that passed the message to this one, or ``""``.
    :param label: the sender's label, or ``""``.
    """

    message_id: str
    kind: RecipientKind
    mailbox: str
    number: int
    offset: int
    thread: str
    re: str
    sender: str
    node: str
    exp: str
    ts: str
    moved: str
    via: str = ""
    label: str = ""


class Sender(NamedTuple):
    """The sender of a message or request, as identified by the node.

    :param node: the node that identified the sender: this one, or the peer that sent the request.
    :param handle: the sender's handle, or ``""``.
    :param repo: the sender's project name, as listed with its handle.
    :param is_remote: whether the sender is on another node, which has verified the sender's identity.
    :param mailboxes: the kind and key of each mailbox that the sender owns. Looking them up may need I/O, so they are
        only filled in for requests about received messages.
    :param former: the kind and key of each mailbox whose mail it may have been shown earlier, and the time stamp up to
        which. These are the handles that it has lost, and the IDs of the conversations that it has replaced.
    :param joined: the time stamp at which it took its handles, or a later one. Older mail in their inboxes may have
        been for another project.
    :param remote_handle: the handle of a labelled session on another node. Unlike ``handle``, it means nothing here.
    :param is_service: whether it is a registered service of this node, or a program whose handle is marked as one.
    :param answers_to: for the person, their mailbox on the box where they typed the command, if that is another.
    :param public_label: the label for other users, if ``label`` is private; otherwise None.
    """

    kind: SenderKind
    recipient: Recipient
    node: str
    label: str = ""
    handle: str = ""
    repo: str = "daemon"
    proof: Proof = Proof.NONE
    is_remote: bool = False
    mailboxes: frozenset[tuple[RecipientKind, str]] = frozenset()
    former: tuple[tuple[RecipientKind, str, str], ...] = ()
    joined: str = FOREVER
    remote_handle: str = ""
    is_service: bool = False
    answers_to: str = ""
    public_label: str | None = None

    def origin(self) -> dict[str, Any]:
        """Build the ``origin`` field of a stored message, which mail readers use to display the sender."""
        # Plugins get this in a Filing, so it has plain strings.
        parts: dict[str, Any] = {"kind": str(self.kind), "id": str(self.recipient), "node": self.node}
        if self.label:
            parts["label"] = self.label
        if self.public_label is not None:
            parts["public_label"] = self.public_label
        handle = self.handle or self.remote_handle
        if self.label and handle not in ("", self.label):  # other nodes know the session by that too
            parts["handle"] = handle
        if self.proof:
            parts["proof"] = str(self.proof)
        if self.answers_to:
            parts["answers_to"] = self.answers_to
        return {**parts, "attested": self.kind != SenderKind.ANONYMOUS}

    @property
    def identity(self) -> str:
        """The sender's ID or service name, with ``@node`` appended if it is remote."""
        return f"{self.recipient}@{self.node}" if self.is_remote else str(self.recipient)

    @property
    def is_http_anonymous(self) -> bool:
        """Whether this is an anonymous sender that need not be a process of its node's user."""
        return self.kind == SenderKind.ANONYMOUS and self.proof != Proof.USER

    @property
    def retry_owner(self) -> str:
        """The key under which this sender's retries are recognised. Anonymous senders differ by their label."""
        if self.is_http_anonymous:
            return self.principal
        return f"script:{self.label}:{self.identity}" if self.kind == SenderKind.ANONYMOUS else self.identity

    @property
    def principal(self) -> str:
        """The key under which this sender's messages are counted for rate limits.

        A subagent shares its parent session's key. Anonymous HTTP senders that give the same label (display name) share
        a key, and so do all the anonymous scripts of a node.
        """
        if self.is_http_anonymous:
            name = f"http:{self.label}"
        else:
            name = str(self.recipient.parent if isinstance(self.recipient, Subagent) else self.recipient)
        return f"{name}@{self.node}" if self.is_remote else name

    @property
    def name(self) -> str:
        """The ``from`` field of this sender's messages: its handle if it has one, otherwise its address.

        The field is for programs that do not read ``origin``.
        """
        if self.handle or self.kind == SenderKind.CLAIMED:
            return self.handle
        return shown(self.label if self.kind == SenderKind.ANONYMOUS else None, str(Address(self.recipient, self.node)))

    def name_for(self, to: ResolvedTarget) -> str:
        """Return the ``from`` field of this sender's message to a recipient. That is usually :attr:`name`.

        Readers do not count a line whose ``from`` equals its ``to``. Mail to oneself must wake, so it shows the
        sender's address instead. Plain mail stays as sot-comm specifies.
        """
        if self.handle != to.mailbox or self.kind == SenderKind.CLAIMED:
            return self.name
        return shown(self.label, str(Address(self.recipient, self.node)))

    def has_sent(self, message: Indexed) -> bool:
        """Check whether this sender, one of its subagents, or a conversation that it has replaced sent a message."""
        names = {str(self.recipient), *(key for kind, key, _ in self.former if kind == RecipientKind.INSTANCE)}
        return message.node == self.node and not names.isdisjoint((message.sender, message.sender.partition("/")[0]))

    def has_received(self, message: Indexed) -> bool:
        """Check whether a message is in one of this sender's ``mailboxes``."""
        return (message.kind, message.mailbox) in self.mailboxes

    def has_joined_after(self, message: Indexed) -> bool:
        """Check whether a message may have been in a handle's inbox before this sender took the handle."""
        return message.kind == RecipientKind.HANDLE and message.ts <= self.joined

    def may_see(self, message: Indexed) -> bool:
        """Check whether this sender, or one of its subagents, sent or received a message."""
        is_for_subagent = message.kind == RecipientKind.SUBAGENT and message.mailbox.partition("/")[0] == str(
            self.recipient
        )
        return self.has_sent(message) or self.has_received(message) or is_for_subagent

    def child(self, child: Child, proof: Proof) -> Sender:
        """Return the sender for one of this session's subagents. Replies go to its unique ID, not to its name."""
        recipient = Subagent(child.parent, child.agent_id)
        return Sender(SenderKind.SUBAGENT, recipient, self.node, clean(child.name) or "", repo=self.repo, proof=proof)


@lru_cache(SENDERS_KEPT)
def claimed(handle: str, node: str) -> Sender:
    """Return a sender that is known only by the handle that it gave in its request. Nobody has verified the handle."""
    return Sender(SenderKind.CLAIMED, Name(handle), node, handle=handle)


def anonymous(label: str, node: str) -> Sender:
    """Return an anonymous sender. ``label`` is the result of :func:`sotbus.wire.label.clean_from`, or ``""``."""
    return Sender(SenderKind.ANONYMOUS, Name(ANON), node, label)


class RateCharge(Protocol):
    """The cost of one request to a rate limit. It is paid at most once."""

    def pay(self) -> None:
        """Count the request. *Errors*: RateLimited."""

    def waive(self) -> None:
        """Make the request free."""


class Hop(NamedTuple):
    """The route by which a message reached this node, with the flags that prevent forwarding loops.

    :param peer: the node that sent it here, or ``""`` for a local sender.
    :param forwarded: the message was forwarded once already, and must not be forwarded again.
    :param offer: ``peer`` is offering the message to several nodes. Only one that has the recipient accepts it.
    :param live_only: refuse the message, instead of queueing it, if the recipient is not live. ``peer`` sets this if it
        relied on a cached location of the recipient, which may be out of date.
    :param for_guest: a guest has resolved and admitted the message, and this node only appends it. ``peer`` is then the
        node that brought it to the guest, or the guest if the sender is there.
    :param others: for an offer, the hosts of the other boxes that get it.
    :param all_boxes: ``peer`` is a colleague's hub, and the grant for all boxes covers the message. It may go on to a
        spoke of this user even if it is ``forwarded``.
    :param is_other_users: the sender is not known to be this user's, so no private label may match its address.
    """

    peer: str = ""
    forwarded: bool = False
    offer: bool = False
    live_only: bool = False
    for_guest: bool = False
    others: tuple[str, ...] = ()
    all_boxes: bool = False
    is_other_users: bool = False


FIRST_HOP = Hop()


class Dispatch(NamedTuple):
    """The result of a send: the message's resolved destination, and what its delivery has found out.

    The destination is the fields up to ``node``, most of which come from a ``ResolvedTarget``. It is stored, so that a
    retried send goes to the same place. The later fields describe one attempt, and are not stored.

    :param message_id: the message's ID, or ``""`` for mail to a handle that carries no ID.
    :param name: the message's ``from`` field. A retry keeps it, even if the sender has changed its handle.
    :param header: for a message to a subagent that goes to the parent session instead, a line that tells the parent
        which subagent was addressed. Otherwise ``""``.
    :param unreachable: the user's other nodes that did not answer while the recipient was looked up.
    :param recipient: the recipient's state, if another node has reported it.
    :param taken_by: the peer that has taken this message for an ``@handle``.
    :param no_reply: the next node's reason why no reply can return; see :mod:`sotbus.links.reply_path`.
    :param is_awaited: a request was waiting for this reply when it was filed.
    :param is_announced: the node that filed this message notifies the person of it.
    :param to_name: the recipient's name, to be stored with a message whose mailbox does not show it.
    :param reply_line: a reply's line, if this attempt has written and synced it in a session's or service's mailbox.
    """

    message_id: str
    kind: RecipientKind
    mailbox: str
    address: str
    waits: str
    name: str
    header: str = ""
    node: str = HERE

    unreachable: tuple[str, ...] = ()
    recipient: RecipientNote | None = None
    taken_by: str = ""
    no_reply: str = ""
    is_awaited: bool = False
    is_announced: bool = False
    to_name: str = ""
    reply_line: bytes = b""

    @classmethod
    def to(cls, found: ResolvedTarget, message_id: str, name: str) -> Dispatch:
        header = (
            subagent_header(found.child) if found.child is not None and found.kind != RecipientKind.SUBAGENT else ""
        )
        return cls(message_id, found.kind, found.mailbox, str(found.address), found.waits, name, header, found.node)

    @property
    def is_held(self) -> bool:
        """Whether the message waits on this node, so that no other node has said what kind of recipient it has."""
        return self.kind == RecipientKind.REMOTE and bool(self.waits)

    @property
    def is_filed_by_hub(self) -> bool:
        """Whether this node has resolved an address to one of its handles, but leaves the append to its hub."""
        return (
            self.node != HERE
            and self.kind == RecipientKind.HANDLE
            and bool(self.mailbox)
            and not self.address.startswith("@")
        )

    @property
    def is_local(self) -> bool:
        """Whether the recipient is this node's, whichever node appends."""
        return self.node == HERE or self.is_filed_by_hub

    def result(self, unreachable: Sequence[str] = ()) -> SendResult:
        """Build the response that tells the sender where its message went, and whether it waits anywhere."""
        to = Addressed(kind=self.kind, address=self.address, live=not self.waits)
        more: dict[str, Any] = {"waits": self.waits} if self.waits else {}
        if unreachable:
            more["unreachable"] = list(unreachable)
        if self.address.startswith("@") and self.node != HERE:
            more["forwarded"] = True
        outcome = SendOutcome.DELIVERED
        if self.waits:
            outcome = SendOutcome.HELD if self.is_held else SendOutcome.QUEUED
        return SendResult(outcome=outcome, id=self.message_id, to=to, **more)


@dataclass(slots=True)
class Outgoing:
    """A message that the node is about to deliver, after identifying its sender.

    The pipeline reports its results in a :class:`Dispatch`. It changes nothing here, except that it brings ``deadline``
    forward after a suspend.

    :param to: the recipient as the sender wrote it, or ``re:ID`` for a reply.
    :param fields: the metadata to store under the message's ``sotbus`` key, except for the ID (docs/protocol.md).
    :param deadline: when the send times out, on trio's clock.
    :param id: the message ID, if the sender chose one.
    :param key: a string chosen by the sender, by which the node recognises a retry (the idempotency key).
    :param assigned_id: the message ID, if another node chose it and will never retry the send. Unlike ``id``, it is not
        recorded for recognising retries.
    :param has_failed: the node itself is retrying this message, and has already reported a failure.
    :param describe: the sender wants to know the recipient's state.
    :param may_hold: the message may wait on this node if its destination is unreachable.
    :param is_first: no earlier attempt can have filed this message, although it has an ID for later ones.
    :param written_at: when a message that has waited on this node was written, in seconds since the epoch; else 0.
    :param peer_charge: see :class:`Caller`.
    :param wait_s: how long the sender will wait for the first reply, in seconds.
    :param wait_id: the sender's name for that wait, and ``waiting_process`` the process that waits.
    :param retry_to: the recipient to which ``key`` applies, if a retry may use another address than ``to``.
    :param author: for the person's reply to an answer that another box has passed on, the address that gets it.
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
    has_failed: bool = False
    describe: bool = False
    may_hold: bool = False
    is_first: bool = False
    written_at: float = 0.0
    peer_charge: RateCharge | None = None
    wait_s: float = 0.0
    wait_id: str = ""
    waiting_process: CallingProcess | None = None
    retry_to: str = ""
    author: str = ""

    @property
    def is_repeatable(self) -> bool:
        return self.id is not None or self.key is not None

    @property
    def ends_with_wait(self) -> bool:
        """Whether this is a question that must be withdrawn when its asker, who is on this node, stops waiting."""
        return self.wait_s > 0 and UNTIL in self.fields and "exp" not in self.fields

    @staticmethod
    def fields_of(sender: Sender, replied_to: Indexed | None) -> dict[str, object]:
        """Build the message fields that the node sets: the origin and, for a reply, the thread and parent IDs."""
        thread = {"thread": replied_to.thread, "re": replied_to.message_id} if replied_to else {}
        return {**thread, "origin": sender.origin()}

    @classmethod
    def of_send(
        cls, request: SendRequest, sender: Sender, deadline: float, replied_to: Indexed | None = None
    ) -> Outgoing:
        """Build an outgoing message from a send request on ``agent.sock`` or HTTP. This node vouches for the sender."""
        fields = cls.fields_of(sender, replied_to)
        if request.expires_s:
            fields["exp"] = expiry_after(request.expires_s)
        fields |= read_request_fields(request)
        if request.wait_s or request.expect_s:
            fields[ASK] = True
        if replied_to and sender.is_service:
            fields[FROM_SERVICE] = True
        lasts_s = min(request.expires_s or request.wait_s, LONGEST_S)
        if lasts_s and not request.re:
            fields[UNTIL] = Moment.now().plus(lasts_s).fields()
        to = f"re:{request.re}" if request.re else request.to
        new = cls(sender, to, request.text, fields, deadline, request.id, request.key, replied_to)
        new.may_hold = request.hold
        new.describe = request.describe
        new.wait_s = min(request.wait_s, MAX_WHOLE_S)
        new.wait_id = request.wait_id
        return new

    @classmethod
    def of_file(
        cls,
        request: FileRequest,
        node: str,
        peer: str,
        deadline: float,
        relays: Callable[[str], bool] = lambda _: False,
    ) -> Outgoing:
        """Build an outgoing message from a request to append to a handle's inbox (the ``comm.file`` operation).

        The request's ``origin`` (the sender's verified identity) is kept only if it names ``peer``, or a node for which
        ``relays`` returns true.

        :param node: this node's name.
        :param peer: the node that made the request, or ``""`` for a local client.
        :param relays: takes a node's name, and returns whether ``peer`` is trusted to forward that node's messages.
        """
        fields = request.more and request.attested_by(peer or None, relays).more
        sender = claimed(request.sender, peer or node)
        new = cls(sender, f"@{request.to}", request.text, fields, deadline, request.message_id)
        new.broadcast = request.broadcast
        if peer or request.forwarded or request.offer:
            new.hop = Hop(peer, request.forwarded, request.offer, others=request.others)
        return new

    def filing(self, sent: Dispatch, node: str = "") -> Filing:
        """Build the :class:`Filing`, the form in which a mailbox writer or a delivery plugin takes this message.

        :param sent: the message's resolved destination.
        :param node: the node that has the recipient's mailbox.
        """
        message_id, more = sent.message_id or None, self.fields
        if sent.to_name:
            more = {**more, TO_NAME: sent.to_name}
        if message_id and not self.is_repeatable:
            message_id, more = None, {"id": message_id, **more}  # never retried, so skip the store's record
        text = for_parent(self.text, sent.header) if sent.kind == RecipientKind.INSTANCE else self.text
        via = self.hop.peer and bounded(self.hop.peer)
        return Filing(sent.name, sent.mailbox, self.sender.repo, text, self.broadcast, message_id, node, via, more)


@dataclass(slots=True)
class Caller:
    """The client or node that made a request.

    :param kind: for another node, the role that this node gives it.
    :param waits_s: the seconds after which the caller gives up.
    :param bound_s: the seconds within which this node must have its response ready.
    :param process: the calling process, for a client of ``agent.sock``.
    :param sender: the caller's identity, for an HTTP client.
    :param disconnected: returns once the caller has closed its connection.
    :param pid: the pid of a client of either socket, or 0. ``host`` is the host name that it has given.
    :param peer_charge: what the request costs a node that has a rate limit.
    :param as_person: a client of ``agent.sock`` has asked, in its ``hello``, to act as the person.
    :param answers_to: see :class:`Sender`.
    """

    kind: CallerKind | Role
    name: str
    waits_s: float
    bound_s: float
    process: CallingProcess | None = None
    sender: Sender | None = None
    disconnected: Callable[[], Awaitable[object]] = trio.sleep_forever
    pid: int = 0
    host: str = ""
    peer_charge: RateCharge | None = None
    as_person: bool = False
    answers_to: str = ""


Handler = Callable[[S, R, Caller, float], Awaitable[dict[str, Any] | None]]


@dataclass(frozen=True)
class Operation(Generic[S, R]):
    """A kind of request that the node accepts, with its parser and handler.

    :param callers: the kinds of caller that may make this request.
    :param read: parses the payload into a typed request.
    :param handler: returns the response's fields other than ``ok``.
    :param bound_s: the handler's timeout, in seconds, or ``math.inf`` for none.

    If the node reads a request so late that the caller may have given up, it refuses the request as expired. It never
    does so for the status request, or if ``bound_s`` is ``math.inf``.
    """

    name: str
    callers: frozenset[CallerKind | Role]
    read: Callable[[Mapping[str, Any]], R]
    handler: Handler[S, R]
    bound_s: float


async def in_thread(work: Callable[[], R], bound_s: float, threads: trio.CapacityLimiter) -> R:
    """Run blocking ``work`` in a thread, and return its result.

    *Errors*: those of ``work``; MountHung after ``bound_s`` seconds, in which case the work may still complete.
    """
    with trio.move_on_after(max(0.0, bound_s)):
        return await run_in_thread(work, threads)
    raise hung(bound_s)


def hung(bound_s: float) -> MountHung:
    return MountHung(
        f"the node's store did not respond within {seconds(bound_s)}; the outcome is unknown",
        hint="check the state folder's disk; the request is safe to retry",
        outcome_unknown=True,
    )
