"""The values that the node's parts exchange: a sender, an outgoing message, its destination, and an operation."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

import trio

from sotbus.address import Address, Name, Subagent
from sotbus.errors import MountHung
from sotbus.label import ANONYMOUS as ANON
from sotbus.label import clean, shown
from sotbus.plugin.protocols import Filing
from sotbus.resolve.local import HERE, INSTANCE, SUBAGENT, for_parent, header_of
from sotbus.runtime.threads import run_in_thread
from sotbus.text import bounded, seconds
from sotbus.wire.message import stamp
from sotbus.wire.results import Addressed, SendResult

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.address import Recipient
    from sotbus.machine.process_watch import CallingProcess
    from sotbus.resolve.directory import Child
    from sotbus.resolve.local import ResolvedTarget
    from sotbus.wire.operations import FileRequest, SendRequest


SAID, TOOL = "session", "tool"
"""How a subagent was identified: by its session's claim, or by the ID of a tool call."""

ANONYMOUS = "anonymous"
"""The kind of a sender that nobody attests: a script that sends over HTTP without a token."""

CLAIMED = "claimed"
"""The kind of a sender of ``comm.file``, which names itself. It has no rate limit or keys, and cannot be muted."""

SENDERS_KEPT = 256

R = TypeVar("R")
S = TypeVar("S")

SESSION, DAEMON = "session", "daemon"
"""Caller kinds on the main socket: an ordinary client, and another box's daemon connected to receive offers."""

CLIENTS = frozenset([SESSION, DAEMON])

AGENT = "agent"
"""The caller kind of a client of ``agent.sock``."""

HTTP = "http"
"""The caller kind of an HTTP client, whose sender is already identified."""

ANSWER_S = 4.5
"""How long the response to a client of a socket may take: the client waits for 5 s (sot-comm v1, The wire)."""

FEDERATED_S = 15.0
"""How long a request may take that involves other nodes: a cached send, the lookup and the send have 5 s each."""

GRACE_S = 0.2
"""How long a delivery may exceed its deadline, so that it can report the outcome itself."""

FILE_S = 10.0
"""How long one filing may take, even if its sender waits longer."""

LINK_S = 4.0
"""How long one filing may take for another box's daemon that does not give its deadline.

The daemon forwards a request of its own client, which waits 5 s in all and would get a later response too late.
"""


@dataclass(frozen=True)
class Indexed:
    """The index record of a message in a mailbox.

    :param kind: the mailbox's kind; see :mod:`sotbus.resolve.local`.
    :param mailbox: the mailbox's key.
    :param number: the line number, starting at 1. It never changes.
    :param offset: the line's last known byte offset.
    :param thread: the ID of the thread's first message.
    :param re: the ID of the message that it replies to, or ``""``.
    :param sender: the sender's ID at ``node``.
    :param exp: its expiry time, or ``""``.
    :param ts: the time when it was filed.
    :param moved: for a subagent's mail, the ID that it gets if it is handed to the parent session; otherwise ``""``.
    :param via: the peer that delivered it, or ``""``.
    """

    message_id: str
    kind: str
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


class Sender(NamedTuple):
    """The sender of a message or request, as identified by the node.

    :param kind: ``instance``, ``service``, ``subagent``, ``anonymous`` or ``claimed``.
    :param node: the node that vouches for it: this one, or the peer that sent the request.
    :param handle: its handle in the comm folder, or ``""``.
    :param repo: its project in the registry.
    :param proof: how a subagent was identified: ``SAID`` or ``TOOL``.
    :param is_remote: whether it is an attested sender on another node.
    :param mailboxes: the kind and key of each mailbox that it owns. Looking them up may need I/O, so they are only
        filled in for requests about received messages.
    """

    kind: str
    recipient: Recipient
    node: str
    label: str = ""
    handle: str = ""
    repo: str = "daemon"
    proof: str = ""
    is_remote: bool = False
    mailboxes: frozenset[tuple[str, str]] = frozenset()

    def origin(self) -> dict[str, Any]:
        """Build the line's ``origin`` field, from which readers format the sender."""
        parts: dict[str, Any] = {"kind": self.kind, "id": str(self.recipient), "node": self.node}
        if self.label:
            parts["label"] = self.label
        if self.proof:
            parts["proof"] = self.proof
        return {**parts, "attested": self.kind != ANONYMOUS}

    @property
    def identity(self) -> str:
        """The sender's ID or service name, with ``@node`` appended if it is remote."""
        return f"{self.recipient}@{self.node}" if self.is_remote else str(self.recipient)

    @property
    def principal(self) -> str:
        """The name that rate limits are charged to.

        A subagent shares its session's. Anonymous senders with the same label share one, and their idempotency keys
        too.
        """
        if self.kind == ANONYMOUS:
            name = f"http:{self.label}"
        else:
            name = str(self.recipient.parent if isinstance(self.recipient, Subagent) else self.recipient)
        return f"{name}@{self.node}" if self.is_remote else name

    @property
    def name(self) -> str:
        """The line's ``from`` field, for programs that ignore ``origin``: the handle, or else the address."""
        if self.handle or self.kind == CLAIMED:
            return self.handle
        return shown(self.label if self.kind == ANONYMOUS else None, str(Address(self.recipient, self.node)))

    def has_sent(self, message: Indexed) -> bool:
        """Check whether this sender, or one of its subagents, sent a message."""
        return message.node == self.node and str(self.recipient) in (message.sender, message.sender.partition("/")[0])

    def has_received(self, message: Indexed) -> bool:
        """Check whether a message is in one of this sender's ``mailboxes``."""
        return (message.kind, message.mailbox) in self.mailboxes

    def may_see(self, message: Indexed) -> bool:
        """Check whether this sender, or one of its subagents, sent or received a message."""
        is_for_subagent = message.kind == SUBAGENT and message.mailbox.partition("/")[0] == str(self.recipient)
        return self.has_sent(message) or self.has_received(message) or is_for_subagent

    def child(self, child: Child, proof: str) -> Sender:
        """Return the sender for one of this session's subagents. Replies go to its unique ID, not to its name."""
        recipient = Subagent(child.parent, child.agent_id)
        return Sender(SUBAGENT, recipient, self.node, clean(child.name) or "", repo=self.repo, proof=proof)


@lru_cache(SENDERS_KEPT)
def claimed(handle: str, node: str) -> Sender:
    """Return the unverified sender that a ``comm.file`` request names."""
    return Sender(CLAIMED, Name(handle), node, handle=handle)


def anonymous(label: str, node: str) -> Sender:
    """Return an anonymous sender. ``label`` is the result of :func:`sotbus.label.clean_from`, or ``""``."""
    return Sender(ANONYMOUS, Name(ANON), node, label)


class Hop(NamedTuple):
    """The way that a message reached this node: the ``peer`` that sent it, if any, and the flags that prevent loops.

    :param live_only: the peer chose this node from its cache, and wants a refusal if the recipient is not live.
    """

    peer: str = ""
    forwarded: bool = False
    offer: bool = False
    live_only: bool = False


FIRST_HOP = Hop()


class Dispatch(NamedTuple):
    """A message's destination, as stored for repeats. Most fields come from a ``ResolvedTarget``.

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
        """Build the response to the sender."""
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
        """Build the line's fields that the node vouches for: the origin and, for a reply, the thread."""
        thread = {"thread": replied_to.thread, "re": replied_to.message_id} if replied_to else {}
        return {**thread, "origin": sender.origin()}

    @classmethod
    def of_send(
        cls, request: SendRequest, sender: Sender, deadline: float, replied_to: Indexed | None = None
    ) -> Outgoing:
        """Build a message from a request on ``agent.sock`` or HTTP. This node attests its origin."""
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
        """Build a message from a ``comm.file`` request of a local client or a ``peer``.

        :param relays: checks whether the peer may attest the senders of a given node, besides its own.
        """
        fields = request.more and request.attested_by(peer or None, relays).more
        sender = claimed(request.sender, peer or node)
        new = cls(sender, f"@{request.to}", request.text, fields, deadline, request.message_id)
        new.broadcast = request.broadcast
        if peer or request.forwarded or request.offer:
            new.hop = Hop(peer, request.forwarded, request.offer)
        return new

    def filing(self, sent: Dispatch, node: str = "") -> Filing:
        """Build the :class:`Filing` that a writer or a delivery plugin appends to a mailbox of ``node``."""
        message_id, more = sent.message_id or None, self.fields
        if message_id and not self.is_repeatable:
            message_id, more = None, {"id": message_id, **more}  # it cannot be repeated, which saves a store commit
        text = for_parent(self.text, sent.header) if sent.kind == INSTANCE else self.text
        via = self.hop.peer and bounded(self.hop.peer)
        return Filing(sent.name, sent.mailbox, self.sender.repo, text, self.broadcast, message_id, node, via, more)


@dataclass(slots=True)
class Caller:
    """The source of a request. ``kind`` is ``AGENT``, ``HTTP``, one of ``CLIENTS``, or a linked node's role.

    The caller gives up after ``waits_s`` seconds, and the response must be ready within ``bound_s`` seconds.
    ``process`` is the connected process on ``agent.sock``, and ``sender`` is the identified caller over HTTP.
    ``disconnected`` returns once the caller has closed its connection.
    """

    kind: str
    name: str
    waits_s: float
    bound_s: float
    process: CallingProcess | None = None
    sender: Sender | None = None
    disconnected: Callable[[], Awaitable[object]] = trio.sleep_forever


Handler = Callable[[S, R, Caller, float], Awaitable[dict[str, Any] | None]]


@dataclass(frozen=True)
class Operation(Generic[S, R]):
    """One entry of the node's operation table.

    :param callers: the kinds of caller that may use it.
    :param read: parses the payload into a typed request.
    :param handler: returns the response's fields other than ``ok``.
    :param bound_s: the handler's timeout. If it is infinite, the request is performed however old it is.
    """

    name: str
    callers: frozenset[str]
    read: Callable[[Mapping[str, Any]], R]
    handler: Handler[S, R]
    bound_s: float


async def in_thread(work: Callable[[], R], bound_s: float, threads: trio.CapacityLimiter) -> R:
    """Run an operation's blocking work. *Errors*: those of the work; MountHung, outcome unknown, after ``bound_s``."""
    with trio.move_on_after(max(0.0, bound_s)):
        return await run_in_thread(work, threads)
    raise hung(bound_s)


def hung(bound_s: float) -> MountHung:
    return MountHung(
        f"the node's store did not respond within {seconds(bound_s)}; the outcome is unknown",
        hint="check the state folder's disk; the request is safe to retry",
        outcome_unknown=True,
    )
