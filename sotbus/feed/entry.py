"""A message of the feed, with the keys that sort it and recognise its copies."""

from __future__ import annotations

from hashlib import blake2s
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.comm.mailbox.state_folder import moved_id
from sotbus.comm.session.mail import ULID_LENGTH
from sotbus.resolve.directory import HANDLE, INSTANCE, SUBAGENT
from sotbus.wire import message

if TYPE_CHECKING:
    from sotbus.wire.history import StoredLine

MOVED_ID_LENGTH = 64


class FeedEntry(NamedTuple):
    """A stored message and its recipient.

    :param value: the parsed ``line``.
    :param to: ``@handle``, or an address with its node.
    :param name: the recipient's name if ``to`` does not show it, or ``""``.
    :param state: see :class:`StoredLine`.
    :param key: the same text for all copies of a message.
    :param is_copy: false for the line in the mailbox to which the message was addressed.
    """

    line: bytes
    value: dict[str, Any]
    to: str
    name: str
    state: str
    key: str
    is_copy: bool

    @property
    def fields(self) -> dict[str, Any]:
        return read_fields(self.value)

    @property
    def id(self) -> str:
        """The ID that other commands take, or ``""`` for plain mail."""
        return read_text(self.fields, "id") if "origin" in self.fields else ""

    @property
    def thread(self) -> str:
        return read_text(self.fields, "thread") or self.id

    @property
    def ts(self) -> str:
        """The time stamp, or ``""`` if the line has no valid one."""
        ts = read_text(self.value, "ts")
        return ts if message.is_stamp(ts) else ""

    @property
    def sort_key(self) -> str:
        """The time stamp, and the ID to order one second's messages. A reply follows its question on any two clocks."""
        made = self.id if len(self.id) == ULID_LENGTH else ""
        question = read_text(self.fields, "re")
        if len(question) == ULID_LENGTH:
            made = max(made, f"{question}+")
        return self.ts + made


def read_fields(value: dict[str, Any]) -> dict[str, Any]:
    """Return a stored message's ``sotbus`` object, or an empty one."""
    fields = value.get("sotbus")
    return fields if isinstance(fields, dict) else {}


def read_origin(value: dict[str, Any]) -> dict[str, Any]:
    """Return a stored message's origin, or an empty one."""
    origin = read_fields(value).get("origin")
    return origin if isinstance(origin, dict) else {}


def read_text(fields: dict[str, Any], key: str) -> str:
    """Return a field if it is a string, and otherwise ``""``."""
    text = fields.get(key)
    return text if isinstance(text, str) else ""


def parse_filed(line: bytes, kind: str, stem: str, offset: int, node: str) -> FeedEntry | None:
    """Parse a line of a mailbox of ``node``, or return None if it is no message.

    :param stem: the mailbox's file name without its extension.
    :param offset: where the line begins. It tells equal lines of plain mail apart.
    """
    value = message.parse(line) if line else None
    if value is None:
        return None
    fields = read_fields(value)
    message_id = read_text(fields, "id") if "origin" in fields else ""
    mailbox = read_text(value, "to") if kind == SUBAGENT else stem  # a subagent's file is named by a hash
    is_handed_over = kind == INSTANCE and len(message_id) == MOVED_ID_LENGTH
    if kind == SUBAGENT:
        key = moved_id(mailbox, line)
    elif is_handed_over:
        key = message_id
    elif message_id:
        key = _key(message_id, value)
    else:
        key = f"{kind}/{stem}/{offset}/{_digest(line)}"
    return FeedEntry(
        line=line,
        value=value,
        to=f"@{mailbox}" if kind == HANDLE else f"{mailbox}@{node}",
        name=read_text(fields, message.TO_NAME),
        state="",
        key=key,
        is_copy=is_handed_over or message.PASSED in fields,
    )


def parse_stored(stored: StoredLine) -> FeedEntry | None:
    """Parse a message from the node's store, or return None if it has no text."""
    line = stored.line.encode()
    value = message.parse(line)
    if value is None:
        return None
    fields = read_fields(value)
    return FeedEntry(
        line=line,
        value=value,
        to=stored.to,
        name=stored.name or read_text(fields, message.TO_NAME),
        state=stored.state,
        key=_key(stored.link_id or read_text(fields, "id"), value),
        is_copy=True,
    )


def _key(message_id: str, value: dict[str, Any]) -> str:
    """Compute the key of a message with an ID. It includes the text, so that no reused ID can hide a message."""
    text = str(message.message_text(value))
    return f"{read_origin(value).get('node')}/{message_id}/{_digest(text.encode())}"


def _digest(data: bytes) -> str:
    return blake2s(data, digest_size=8).hexdigest()
