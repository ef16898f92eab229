"""The plain values that the Python API returns: messages, agents, recipients, receipts and jobs."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol, Unpack

from sotbus.bus.keywords import takes_options
from sotbus.errors import BadRequest, SotbusError
from sotbus.folder.registry.entry import Entry, age_s
from sotbus.wire import message
from sotbus.wire.kinds import SenderKind
from sotbus.wire.label import clean
from sotbus.wire.message_fields import pick_shown
from sotbus.wire.sending import ReplyKeywords
from sotbus.wire.stored_message import Origin, StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.wire.fan_out import CopyResult
    from sotbus.wire.sending import SendResult


@dataclass(frozen=True)
class Sent:
    """The result of a send: the message is on disk in the mailbox of ``to``, with the timestamp ``ts`` (UTC).

    For ``@handle``, ``to`` is the handle and ``outcome`` is ``filed``. For an address, ``to`` is its canonical form,
    and ``outcome`` is ``delivered``, or ``queued`` if the recipient will read it later. It is ``held`` if the message
    is only on this node's disk so far, because the recipient's node is unreachable. Plain mail has no ``id``.
    """

    to: str
    ts: str
    outcome: str = "filed"
    id: str = ""


@dataclass(frozen=True)
class Recipient:
    """The recipient that an address resolves to.

    ``kind`` is ``instance`` (a session), ``service`` or ``handle``. ``live`` is false if the recipient is not running
    now, so that mail for it is queued until it is resumed.

    In a listing, ``state`` is what the recipient is doing. That of a service is ``up`` or ``down``. One that is down
    accepts requests only while it is ``live``. Comparisons ignore ``state`` and ``topics``.
    """

    kind: str
    address: str
    live: bool
    label: str = ""
    state: str = field(default="", compare=False)
    topics: tuple[str, ...] = field(default=(), compare=False)


class Replier(Protocol):
    """The part of a bus that :meth:`Message.reply` needs."""

    async def reply(self, message: Message, text: str, **options: Unpack[ReplyKeywords]) -> Sent:
        """Reply to a message. See :meth:`Bus.reply`."""


@dataclass(frozen=True)
class Message:
    """A received message. Fields that the stored line lacks are empty.

    ``sender`` is the sending session's name on its own box: its handle, or else its label. Any other sender appears as
    in ``sotbus poll``. A session chooses its name, so only :attr:`node` and :attr:`address` prove who sent a message.

    ``to`` is a handle without the ``@``, and empty in a copy of a broadcast. ``ts`` is the time of sending by the
    sender's clock, in UTC, to the second. ``unread`` is false for a broadcast, for mail from a handle to the same
    ``@handle``, for a reply that ``ask`` has already returned, and for a request that ``serve`` has finished.
    ``raw`` is the whole stored object, including any extra fields.
    """

    sender: str
    to: str
    repo: str
    text: str
    ts: str
    unread: bool
    raw: Mapping[str, Any] = field(repr=False, compare=False)
    bus: Replier | None = field(default=None, repr=False, compare=False)

    @property
    def stored(self) -> StoredMessage:
        """The view through which sotbus itself reads ``raw``. It is not part of the public API."""
        return StoredMessage(self.raw)

    @property
    def id(self) -> str:
        """The ID of a message that was sent to an address; ``""`` for any other."""
        return self.stored.id

    @property
    def node(self) -> str:
        """The sender's node, as ``USER.HOST``, also if that is this one; ``""`` for this user's plain mail."""
        return self.stored.origin.node or self.stored.other_users_node

    @property
    def address(self) -> str:
        """The sender's attested address, ``ID@NODE`` or ``SERVICE@NODE``; ``""`` for anonymous or plain mail."""
        origin = self.stored.origin
        return f"{origin.id}@{self.node}" if origin.is_attested else ""

    @property
    def re(self) -> str:
        """The ID of the message to which this one replies; ``""`` if it is not a reply."""
        return self.stored.re

    @property
    def expired(self) -> bool:
        """Whether the time that the sender gave as ``expires_s`` has passed by now."""
        return self.stored.is_expired(message.stamp())

    @property
    def error(self) -> bool:
        """Whether this reply reports that its request failed, as when the handler of :meth:`Bus.serve` raises."""
        return self.stored.is_error

    @property
    def many(self) -> bool:
        """Whether this is a copy of a message to all agents or to a topic."""
        return self.stored.is_to_many

    @property
    def topic(self) -> str:
        """The topic to which this message was sent, as its sender spelled it; otherwise ``""``."""
        return self.stored.topic

    @property
    def written(self) -> str:
        """When the message was written, if it was then held on its sender's node until ``ts``; otherwise ``""``."""
        return self.stored.written

    @property
    def notice(self) -> Mapping[str, Any] | None:
        """The structured fields of a notice, such as a job's result; None unless a node itself sent this message."""
        return self.stored.notice

    @takes_options(ReplyKeywords)
    async def reply(self, text: str, **options: Unpack[ReplyKeywords]) -> Sent:
        """Reply to this message. See :meth:`Bus.reply`."""
        if self.bus is None:
            raise BadRequest("this message is not attached to a bus; use bus.reply(message, text)")
        return await self.bus.reply(self, text, **options)


@dataclass(frozen=True)
class Outcome:
    """The result of :meth:`Bus.publish` or :meth:`Bus.gather` for the recipient at the address ``to``.

    ``sent`` is the result of its copy, or None if ``error`` kept that from being sent. After ``gather``, ``reply`` is
    its first reply, ``error`` may also say why none can come, and a recipient with neither has been silent.

    For a box that could not be asked, ``to`` is its node's name and ``error`` has the code ``unasked``. ``roams`` then
    says whether it is often offline.
    """

    to: str
    sent: Sent | None = None
    reply: Message | None = None
    error: SotbusError | None = None
    roams: bool = False


@dataclass(frozen=True)
class MessageReceipt:
    """The delivery status of a message.

    ``state`` sums the status up. ``facts`` lists each state that the message has reached, with its time and details.
    """

    id: str
    state: str
    address: str
    facts: tuple[tuple[str, str, str], ...]


@dataclass(frozen=True)
class JobInfo:
    """A job at the moment that :meth:`Bus.track` began to track it. Its result arrives as a :attr:`Message.notice`.

    ``id`` is the node's number for the job, which the notice has as ``job``. ``source`` is ``pid:PID`` or
    ``SCHEDULER:ID``, and ``state`` is the scheduler's own word. ``outcome`` is empty unless the job has already ended.
    ``log`` is the path of its output, if that is known.
    """

    id: int
    name: str
    source: str
    state: str
    outcome: str
    log: str


@dataclass(frozen=True)
class Agent:
    """One registry entry. ``age_s`` is how many seconds ago it was last seen, negative if its clock is ahead.

    ``age_s`` is None if the entry has no valid time. ``state`` is the declared work state (``working``, ``blocked``,
    ``idle``, ``done``), or ``idle`` if none was set.
    """

    handle: str
    host: str
    repo: str
    root: str
    live: bool
    age_s: int | None
    state: str
    summary: str
    expertise: tuple[str, ...]


def parse_message(line: bytes, handle: str) -> Message | None:
    """Parse a stored line of ``handle``'s mailbox; return None if it is not a message."""
    mail = StoredMessage.parse_mail(line, handle)
    stored = mail or StoredMessage.parse(line)
    return None if stored is None else make_message(stored, unread=mail is not None)


def make_message(stored: StoredMessage, *, unread: bool = False) -> Message:
    """Convert a stored message to the value of the Python API."""
    parts = stored.format_parts()
    sender = _name_session(stored.origin) or parts.sender
    return Message(sender, parts.to, parts.repo, parts.text, parts.ts, unread, stored.raw)


def _name_session(origin: Origin) -> str:
    """Return the name of the session in an origin, or ``""``. It has no ``@``, so it cannot pass for an address."""
    if origin.kind != SenderKind.INSTANCE:
        return ""
    return clean(origin.handle) or origin.clean_label


def kind_to_skip(mail: Message) -> str:
    """Name the kind of a message that is not a request; return ``""`` for a request."""
    if mail.notice is not None:
        return "a notice"
    if mail.re:
        return "a reply"
    if not mail.to:
        return "a broadcast"
    return ""


def as_data(mail: Message, now: str, nickname: Callable[[str], str] = str) -> dict[str, Any]:
    """Convert a message to a dict for JSON output.

    The key ``from`` holds the sender as verified by the node, if the node verified one.

    :param now: the current timestamp, to decide whether the message has expired.
    :param nickname: returns the reader's name for a node.
    """
    stored = mail.stored
    found: dict[str, Any] = {"id": mail.id} if mail.id else {}
    node = stored.other_users_node
    claimed = f"{mail.sender}@{node}" if node else f"@{mail.sender}"
    found |= {
        "from": stored.format_attested_sender(nickname) or claimed,
        "at": mail.ts,
        "text": mail.text,
    }
    found |= pick_shown(stored.copy_fields())
    found |= {"written": mail.written} if mail.written else {}
    found |= {"error": True} if mail.error else {}
    found |= {"many": True} if mail.many else {}
    found |= {"topic": mail.topic} if mail.topic else {}
    return found | ({"expired": True} if stored.is_expired(now) else {})


def make_sent(sent: SendResult, ts: str) -> Sent:
    """Convert the result of a message that was sent at the timestamp ``ts``."""
    if sent.to.address.startswith("@"):
        return Sent(sent.to.address[1:], ts, id=sent.id)
    return Sent(sent.to.address, ts, str(sent.outcome), sent.id)


def make_outcome(copy: CopyResult, ts: str) -> Outcome:
    """Convert the node's result for one copy of a message that was sent at the timestamp ``ts``."""
    if copy.sent is None:
        return Outcome(copy.to, error=copy.refusal(), roams=copy.roams)
    return Outcome(copy.to, make_sent(copy.sent, ts))


def make_agent(handle: str, agents: Mapping[str, Any], now_s: float) -> Agent:
    """Build an :class:`Agent` from a handle's registry entry. An invalid entry results in empty fields.

    :param now_s: the current time in seconds since the epoch, from which the entry's age is computed.
    """
    entry = Entry.find_or_empty(agents, handle)
    return Agent(
        handle,
        entry.host,
        entry.repo,
        entry.root,
        entry.is_live(now_s),
        age_s(entry.last_seen, now_s),
        entry.state or "idle",
        entry.summary,
        tuple(entry.expertise),
    )
