"""A stored message, with the keys that sort it and recognise its copies."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from sotbus.client.session.mail import ULID_LENGTH
from sotbus.client.state_folder import moved_id
from sotbus.wire import message
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from sotbus.wire.history import StoredLine

MOVED_ID_LENGTH = 64

STORE = "store"
"""The kind of place of a message that is in the node's store instead of a mailbox."""


class FeedEntry(NamedTuple):
    """A stored message and its place.

    :param stored: the parsed ``line``.
    :param id: the ID that other commands take, or ``""`` for plain mail.
    :param ts: the time stamp, or ``""`` if the line has no valid one.
    :param kind: the kind of its mailbox, or ``STORE``.
    :param mailbox: the mailbox's key, or in the store the recipient's address.
    :param offset: where the line begins in its mailbox. It tells equal lines of plain mail apart.
    :param is_new: whether the next poll shows it. This is known only in the scope of a session.
    :param place: the key by which the reader of a box has sorted it.

    The others are those of :class:`StoredLine`.
    """

    line: bytes
    stored: StoredMessage
    id: str
    ts: str
    kind: str
    mailbox: str
    offset: int = 0
    is_new: bool = False
    name: str = ""
    link_id: str = ""
    state: str = ""
    place: str = ""

    @property
    def thread(self) -> str:
        return self.stored.thread or self.id

    @property
    def sort_key(self) -> str:
        """The time stamp, and the ID to order one second's messages. A reply follows its question on any two clocks."""
        if self._is_handed_over:  # its ID is a hash, and it is later than what the subagent has read
            return f"{self.ts}~"
        made = self.id if len(self.id) == ULID_LENGTH else ""
        question = self.stored.re
        if len(question) == ULID_LENGTH:
            made = max(made, f"{question}+")
        return self.ts + made

    @property
    def is_unread(self) -> bool:
        return self.is_new and message.counts(self.line, self.mailbox)

    @property
    def is_copy(self) -> bool:
        """Whether this is not the line in the mailbox to which the message was addressed."""
        return self.kind == STORE or self._is_handed_over or self.stored.is_passed_on

    @property
    def _is_handed_over(self) -> bool:
        return self.kind == RecipientKind.INSTANCE and len(self.id) == MOVED_ID_LENGTH

    @property
    def key(self) -> str:
        """The same text for all copies of a message. It covers the text, so that no reused ID can hide a message."""
        if self.kind == RecipientKind.SUBAGENT:
            return moved_id(self.mailbox, self.line)
        if self._is_handed_over:
            return self.id
        message_id = self.link_id or self.id
        if not message_id:
            return f"{self.kind}/{self.mailbox}/{self.offset}/{_digest(self.line)}"
        return f"{self.stored.origin.node}/{message_id}/{_digest(self.stored.text.encode())}"

    def to(self, here: str) -> str:
        """Return the recipient as ``@handle``, or as an address with its node. ``here`` is the name of this node."""
        if self.kind == STORE:
            return self.mailbox
        return f"@{self.mailbox}" if self.kind == RecipientKind.HANDLE else f"{self.mailbox}@{here}"


def _read_ts(stored: StoredMessage) -> str:
    ts = stored.ts
    return ts if message.is_stamp(ts) else ""


def parse_filed(line: bytes, kind: str, stem: str, offset: int, *, is_new: bool = False) -> FeedEntry | None:
    """Parse a line of a mailbox, or return None if it is no message.

    :param stem: the mailbox's key, or its file name without the extension.
    """
    stored = StoredMessage.parse(line) if line else None
    if stored is None:
        return None
    mailbox = stored.to if kind == RecipientKind.SUBAGENT else stem  # a subagent's file is named by a hash
    return FeedEntry(line, stored, stored.id, _read_ts(stored), kind, mailbox, offset, is_new)


def parse_stored(row: StoredLine) -> FeedEntry | None:
    """Parse a message from the node's store, or return None if it has no text."""
    line = row.line.encode()
    stored = StoredMessage.parse(line)
    if stored is None:
        return None
    entry = FeedEntry(line, stored, stored.id, _read_ts(stored), STORE, row.to)
    return entry._replace(name=row.name, link_id=row.link_id or stored.filing_id, state=row.state)


def _digest(data: bytes) -> str:
    from hashlib import blake2s  # slow to import, and a session's mail seldom needs it

    return blake2s(data, digest_size=8).hexdigest()
