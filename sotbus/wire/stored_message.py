"""A stored message as readers see it: typed properties over the JSON object of a mailbox line (docs/protocol.md).

Other programs write these lines too, so any field may be missing or have any type. A property then gives its empty
value, and never raises. Nothing is copied or computed until it is asked for, since a search reads a great many lines.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.machine.text import SEPARATOR
from sotbus.wire import label, message
from sotbus.wire.kinds import Proof
from sotbus.wire.message import NO_FIELDS

if TYPE_CHECKING:
    from sotbus.wire.deadline import Moment


def _string(value: object) -> str:
    return value if isinstance(value, str) else ""


def _printed(value: object, indent: int | None = None) -> str:
    """Format a JSON value: a string as it is, null as ``""``, and anything else as JSON."""
    if isinstance(value, str):
        return value
    if value is None:
        return ""
    return json.dumps(value, ensure_ascii=False, indent=indent)


class Origin(NamedTuple):
    """A message's sender, as determined by the sender's own node. It is false and empty for plain mail.

    ``raw`` is the stored ``origin`` object. Its ``kind`` and ``proof`` may be unknown to this release.
    """

    raw: Mapping[str, Any]

    def __bool__(self) -> bool:
        return self.raw is not NO_FIELDS

    @property
    def kind(self) -> str:
        return _string(self.raw.get("kind"))

    @property
    def id(self) -> str:
        """The ID of a session or a subagent, the name of a service, or ``anon``."""
        return _string(self.raw.get("id"))

    @property
    def node(self) -> str:
        return _string(self.raw.get("node"))

    @property
    def address(self) -> str:
        """``ID@NODE``, or ``""`` for plain mail."""
        return f"{self.raw.get('id')}@{self.raw.get('node')}" if self else ""

    @property
    def label(self) -> str:
        """The name that the sender chose, as stored. Show :attr:`clean_label` instead."""
        return _string(self.raw.get("label"))

    @property
    def clean_label(self) -> str:
        """The label in a form that cannot imitate an address, or ``""`` if it has none."""
        return label.clean(self.raw.get("label")) or ""

    @property
    def handle(self) -> str:
        """The sending session's handle, if that is not its label."""
        return _string(self.raw.get("handle"))

    @property
    def proof(self) -> str:
        return _string(self.raw.get("proof"))

    @property
    def answers_to(self) -> str:
        """The address at which the person wants the answers to this message."""
        return _string(self.raw.get("answers_to"))

    @property
    def is_attested(self) -> bool:
        return self.raw.get("attested") is True


NO_ORIGIN = Origin(NO_FIELDS)


class PrintedParts(NamedTuple):
    """The five keys of sot-comm as text. A value that is not a string is printed as JSON, and null as nothing."""

    sender: str
    to: str
    repo: str
    text: str
    ts: str


class StoredMessage(NamedTuple):
    """A message in a mailbox or in the node's store.

    ``raw`` is the whole stored object, with the keys that this release does not know. Pass it on as it is; to read
    another field, add a property here.
    """

    raw: Mapping[str, Any]

    @classmethod
    def parse(cls, line: bytes) -> StoredMessage | None:
        """Parse a line, given without its newline. Return None unless it is a strict JSON object."""
        raw = message.parse(line)
        return None if raw is None else cls(raw)

    @classmethod
    def parse_or_empty(cls, line: bytes | None) -> StoredMessage:
        """Parse a line. One that is missing, pruned or invalid gives a message without any fields."""
        return cls(message.parse(line or b"") or {})

    @classmethod
    def parse_mail(cls, line: bytes, handle: str) -> StoredMessage | None:
        """Parse a line. Return None unless it :func:`~sotbus.wire.message.counts` as mail for ``handle``."""
        raw = message.parse_mail(line, handle)
        return None if raw is None else cls(raw)

    @classmethod
    def of_fields(cls, fields: Mapping[str, object], *, sender: str = "", ts: str = "") -> StoredMessage:
        """Build a message that has no line, from the fields of its ``sotbus`` object."""
        return cls({"from": sender, "ts": ts, "sotbus": dict(fields)})

    @property
    def _sotbus(self) -> Mapping[str, Any]:
        fields = self.raw.get("sotbus")
        return fields if isinstance(fields, dict) else NO_FIELDS

    # The keys of sot-comm

    @property
    def sender(self) -> str:
        """The name in ``from``, which anybody can claim. Only :attr:`origin` proves who sent a message."""
        return _string(self.raw.get("from"))

    @property
    def to(self) -> str:
        """The key of the recipient's mailbox, or ``""`` in a copy of a broadcast."""
        return _string(self.raw.get("to"))

    @property
    def repo(self) -> str:
        return _string(self.raw.get("repo"))

    @property
    def text(self) -> str:
        """The first of ``msg``, ``message`` and ``text`` that is neither null nor false, as JSON unless a string."""
        return _printed(self._find_text())

    def _find_text(self) -> object:
        for key in ("msg", "message", "text"):
            found = self.raw.get(key)
            if found is not None and found is not False:
                return found
        return ""

    @property
    def ts(self) -> str:
        """The time of filing. It need not be a valid time stamp."""
        return _string(self.raw.get("ts"))

    @property
    def has_plain_text(self) -> bool:
        """Whether the text is a string in ``msg``, as sotbus writes it."""
        return isinstance(self.raw.get("msg"), str)

    @property
    def can_be_refiled(self) -> bool:
        """Whether the sender, repo, text and forwarding node are strings, which another line can take unchanged."""
        parts = (self.raw.get("from"), self.raw.get("repo"), self.raw.get("msg"), self._sotbus.get("via", ""))
        return all(isinstance(part, str) for part in parts)

    def format_parts(self, indent: int | None = None) -> PrintedParts:
        """Return the keys of sot-comm for output, which hides no value. ``indent`` applies to lists and objects."""
        get = self.raw.get
        return PrintedParts(
            _printed(get("from"), indent),
            _printed(get("to"), indent),
            _printed(get("repo"), indent),
            _printed(self._find_text(), indent),
            _printed(get("ts"), indent),
        )

    # IDs and threads

    @property
    def id(self) -> str:
        """The ID that commands show and take. Plain mail has none, since it cannot be replied to or acknowledged."""
        fields = self._sotbus
        return _string(fields.get("id")) if isinstance(fields.get("origin"), dict) else ""

    @property
    def filing_id(self) -> str:
        """The ID by which a line is filed only once, and found again. Plain mail may have one too."""
        return _string(self._sotbus.get("id"))

    @property
    def thread(self) -> str:
        """The ID of the thread's first message. That message itself need not name it."""
        return _string(self._sotbus.get("thread"))

    @property
    def re(self) -> str:
        """The ID of the message to which this one replies."""
        return _string(self._sotbus.get("re"))

    # The sender

    @property
    def origin(self) -> Origin:
        origin = self._sotbus.get("origin")
        return Origin(origin) if isinstance(origin, dict) else NO_ORIGIN

    @property
    def via(self) -> str:
        """The node that forwarded the message."""
        return _string(self._sotbus.get("via"))

    @property
    def is_forwarded(self) -> bool:
        """Whether the message came over a link, even if :attr:`via` is unusable."""
        return "via" in self._sotbus

    @property
    def is_same_user(self) -> bool:
        """Whether the node that filed a forwarded message found that its sender belongs to the recipient's user."""
        return self._sotbus.get("same_user") is True

    @property
    def is_from_own_user(self) -> bool:
        """Whether the sender is attested, and belongs to the same user as the recipient."""
        return self.origin.is_attested and (self.is_same_user or not self.is_forwarded)

    @property
    def is_from_person(self) -> bool:
        """Whether the message was sent from the inbox of the recipient's own person."""
        return self.origin.proof == Proof.PERSON and self.is_from_own_user

    @property
    def is_from_node(self) -> bool:
        """Whether the sender is the reserved sender of notices."""
        return message.is_from_node(self._sotbus)

    @property
    def other_users_node(self) -> str:
        """The sender's node if that is another user's. It is not empty for such mail, whatever its origin lacks."""
        origin = self.origin
        if not origin:
            return str(self._sotbus.get(message.OTHER_USER, ""))
        is_own = self.is_same_user or not self.is_forwarded
        return "" if is_own else str(origin.raw.get("node"))

    def format_attested_sender(self, nickname: Callable[[str], str] = str) -> str:
        """Return the sender as ``label · id@node``, safe for a terminal, or ``""`` for plain mail.

        :param nickname: maps a node's name to the reader's nickname for it.
        """
        origin = self.origin
        if not origin:
            return ""
        node = nickname(str(origin.raw.get("node")))
        return label.shown(origin.clean_label, message.shown(f"{origin.raw.get('id')}@{node}"))

    def is_from(self, named: str) -> bool:
        """Check whether the message comes from the sender that ``named`` describes.

        ``named`` may have any form that sotbus prints: a handle (also ``@handle`` and ``handle:repo``), a label, an ID,
        a service, ``name@node`` or ``label · id@node``. Plain mail does not say which node it came from, so it matches
        ``handle@node`` for any node.
        """
        from sotbus.wire.address import without_label  # slow to import, and a plain poll does not need it

        named = named.removeprefix("@")
        sender = self.raw.get("from")
        plain = f"{sender}:{self.raw.get('repo')}"
        if named in (sender, plain, f"[{plain}]"):
            return True
        origin = self.origin.raw
        address = without_label(named)
        name, _, node = address.partition("@")
        if node and origin and not f".{origin.get('node')}".lower().endswith(f".{node.lower()}"):
            return False
        own_label = origin.get("label")
        head, slash, child = name.partition("/")
        own_head, own_slash, own_child = str(origin.get("id", "")).partition("/")
        is_same_session = bool(origin) and head.lower() == own_head.lower()
        is_same = is_same_session and slash == own_slash and child in (own_child, own_label)
        if address != named and SEPARATOR in named:  # the attested part counts; anonymous senders differ only by label
            pasted = named.partition(SEPARATOR)[0].replace("\\]", "]")
            return is_same and (name != label.ANONYMOUS or pasted in (own_label, f"[{own_label}"))
        return is_same or name in (sender, own_label, origin.get("handle"))

    # The recipients

    @property
    def to_name(self) -> str:
        """The recipient's name at the time of filing."""
        return _string(self._sotbus.get(message.TO_NAME))

    @property
    def is_to_many(self) -> bool:
        """Whether this is a copy of a message to all agents or to a topic."""
        return self._sotbus.get(message.MANY) is True

    @property
    def topic(self) -> str:
        """The topic of a message to many, as its sender spelled it. Show :attr:`audience` instead."""
        return _string(self._sotbus.get(message.TOPIC)) if self.is_to_many else ""

    @property
    def audience(self) -> str:
        """Safe words for those who got a message to many, such as ``all agents``."""
        if not self.is_to_many:
            return ""
        topic = self._sotbus.get(message.TOPIC)
        if not isinstance(topic, str):
            return "all agents"
        return f"topic {topic}" if message.is_token(topic) else "a topic"

    # The kind of message

    @property
    def has_fields(self) -> bool:
        """Whether the line has a ``sotbus`` object."""
        return self._sotbus is not NO_FIELDS

    @property
    def is_quiet(self) -> bool:
        """Whether the message wakes nobody."""
        return bool(self._sotbus.get("quiet"))

    @property
    def is_question(self) -> bool:
        """Whether the sender waits for a reply, or expects one."""
        return self._sotbus.get(message.ASK) is True

    @property
    def is_error(self) -> bool:
        """Whether this reply reports that its request failed."""
        return self._sotbus.get("error") is True

    @property
    def is_service_reply(self) -> bool:
        return self._sotbus.get(message.FROM_SERVICE) is True

    @property
    def notice(self) -> Mapping[str, Any] | None:
        """The structured fields of a notice; None unless a node itself sent the message."""
        notice = self._sotbus.get("notice")
        return notice if isinstance(notice, dict) and self.is_from_node else None

    @property
    def is_passed_on(self) -> bool:
        """Whether this is a copy that has followed a conversation."""
        return message.PASSED in self._sotbus

    @property
    def passing_token(self) -> str:
        """The token by which such a copy is filed only once."""
        return _string(self._sotbus.get(message.PASSED))

    @property
    def is_awaited(self) -> bool:
        """Whether such a copy answers an expectation of the conversation that it was addressed to."""
        return self._sotbus.get(message.AWAITED) is True

    # Times

    @property
    def held_s(self) -> int:
        """The seconds for which the message waited before it was filed."""
        held_s = self._sotbus.get(message.HELD_FOR)
        return held_s if type(held_s) is int and 0 < held_s <= message.MAX_HELD_S else 0

    @property
    def written(self) -> str:
        """When a held message was written, on the clock of its ``ts``; ``""`` for any other."""
        held_s = self.held_s
        if not held_s:
            return ""
        from datetime import datetime

        try:
            return message.stamp(max(0, datetime.fromisoformat(self.ts).timestamp() - held_s))
        except ValueError:
            return ""

    @property
    def expiry(self) -> str:
        """The time stamp at which the message expires, if its sender has set one."""
        expires = self._sotbus.get("exp")
        return expires if isinstance(expires, str) and message.is_stamp(expires) else ""

    def is_expired(self, now: str) -> bool:
        """Check whether :attr:`expiry` has passed at the time stamp ``now``."""
        expires = self.expiry
        return bool(expires) and expires <= now

    @property
    def deadline(self) -> Moment | None:
        """The moment after which a service must not begin the message: its expiry, or the end of its asker's wait."""
        until = self._sotbus.get("until")
        if until is None:
            return None
        from sotbus.wire.deadline import Moment  # few commands need it

        return Moment.read(until)

    @property
    def is_for_service(self) -> bool:
        """Whether the recipient was a service at the time of filing, so that every reader must keep the deadline."""
        return self._sotbus.get("service") is True

    # Derived messages

    def copy_fields(self, *, without: Collection[str] = ()) -> dict[str, Any]:
        """Return the fields of the ``sotbus`` object, unchecked, for filing or sending the message again."""
        return {key: value for key, value in self._sotbus.items() if key not in without}

    def with_fields(self, fields: Mapping[str, object]) -> StoredMessage:
        """Return a copy whose ``sotbus`` object has these fields too."""
        return StoredMessage({**self.raw, "sotbus": {**self._sotbus, **fields}})

    def with_text(self, text: str) -> StoredMessage:
        return StoredMessage({**self.raw, "msg": text})

    def with_short_heading(self, most: int, *, keeps_rest: bool) -> StoredMessage:
        """Return a copy whose time, sender and repo are strings of at most ``most`` characters.

        :param keeps_rest: false to leave out all other keys.
        """
        parts = self.format_parts()
        heading = {"ts": parts.ts[:most], "from": parts.sender[:most], "repo": parts.repo[:most]}
        return StoredMessage({**self.raw, **heading} if keeps_rest else heading)
