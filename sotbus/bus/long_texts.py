"""Messages that are too long for one page, which ``poll`` and the MCP tools show to an agent in parts.

Such a message stays unread until its last part has been shown. The session's record says how far that has come, so the
next read continues there. Each part also has a ``rest`` reference, which the agent can pass back to read the next.
"""

from __future__ import annotations

import hashlib
import json
import re
from bisect import bisect_right
from contextlib import ExitStack, suppress
from itertools import zip_longest
from typing import TYPE_CHECKING, NamedTuple

from sotbus.bus.blocking import mark_shown, parts
from sotbus.bus.values import Message, parse_message
from sotbus.client.session.mail import note_unfinished_read, own_mailboxes
from sotbus.client.session.questions import note_questions
from sotbus.client.session.record import OwnRecordEditor, load_own_record
from sotbus.client.session.subagent_mail import subagent_mailboxes
from sotbus.errors import BadRequest
from sotbus.folder.mailbox import reader
from sotbus.machine.text import quoted
from sotbus.wire.resolve.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.client.session.client import Client
    from sotbus.client.session.mail import Mailboxes
    from sotbus.client.session.record import Record

MAX_FIELD = 200
"""Maximum characters shown of each message field other than the text, so that there is room left for the text."""

MAX_BEGUN = 16
"""Maximum number of partly shown messages in a record. An older one is shown from its start again."""

REST = re.compile(r"([0-9a-f]{16})\.([0-9]{1,12})")
"""The pattern of a reference to the rest of a truncated message: the message's hash, a dot and a character offset."""


class TextPart(NamedTuple):
    """The characters ``start`` to ``end`` of a message's text."""

    message: Message
    start: int
    end: int

    @property
    def text(self) -> str:
        return self.message.text[self.start : self.end]

    @property
    def left(self) -> int:
        """The number of characters that follow this part."""
        return max(len(self.message.text) - self.end, 0)

    @property
    def name(self) -> str:
        """The reference to this part."""
        return f"{fingerprint(self.message)}.{self.start}"

    @property
    def rest(self) -> str:
        """The reference to the next part."""
        return f"{fingerprint(self.message)}.{self.end}"


def cut_part(message: Message, start: int, room: int, measure: Callable[[TextPart], int]) -> TextPart:
    """Return the longest part that begins at character ``start``, and whose ``measure`` is within ``room`` bytes.

    It ends with a line or a word if it can, since the reader could take half of one for the whole.
    """
    text = message.text
    whole_rest = TextPart(message, start, len(text))
    if len(text) - start <= room and measure(whole_rest) <= room:
        return whole_rest
    last_line_end = len(text.removesuffix("\n"))  # the last part must have more than that newline
    ends = range(start + 1, min(last_line_end, start + room))
    length = bisect_right(ends, room, key=lambda end: measure(TextPart(message, start, end)))
    end = start + max(length, 1)
    for separator in "\n ":
        boundary = text.rfind(separator, start + length // 2 + 1, end + 1)
        if boundary > start:
            return TextPart(message, start, boundary)
    return TextPart(message, start, end)


def fingerprint(message: Message) -> str:
    """Return a short hash that identifies a message. An ID would not do: messages sent to a plain handle have none."""
    fields = [message.ts, message.sender, message.id or message.text]
    return hashlib.sha256(json.dumps(fields).encode()).hexdigest()[:16]


def _key(client: Client, record: Record, message: Message) -> str:
    """Name a message together with its reader. Another conversation has not seen the earlier parts."""
    return f"{client.session.subagent or record.instance} {fingerprint(message)}"


def find_start(client: Client, message: Message) -> int:
    """Return how many characters of an unread message the caller has been shown."""
    record = load_own_record(client)
    return record.mail.begun.get(_key(client, record, message), 0)


def note_part(client: Client, part: TextPart) -> None:
    """Record that a part of an unread message has been shown. If that fails, the part is shown again."""
    with suppress(OSError), OwnRecordEditor(client) as record:
        key = _key(client, record, part.message)
        shown = max(record.mail.begun.pop(key, 0), part.end)
        if part.left:
            record.mail.begun[key] = shown
        for oldest in list(record.mail.begun)[:-MAX_BEGUN]:
            del record.mail.begun[oldest]


def note_rest(client: Client, part: TextPart) -> None:
    """Record that a part has been shown by its reference. After the last one, mark the message as read.

    *Errors*: SotbusError.
    """
    if not find_start(client, part.message):  # it has been read already
        return
    if not part.left:
        _mark_read(client, part.message)
    note_part(client, part)
    note_unfinished_read(client)


def _mark_read(client: Client, message: Message) -> None:
    """Mark a message as read that is either the next one of its mailbox, or the reply to an ``ask``."""
    boxes = readable_mailboxes(client)
    wanted = fingerprint(message)
    for box in boxes:
        first = next(parts(box.read(client.notify, lazy=True), box.key), None)
        if first is not None and fingerprint(first.message) == wanted:
            note_questions(client, [first.seen])
            reader.advance(box.client, box.key, first.seen)
            return
    mark_shown(boxes, message)


def has_other_mail(client: Client, message: Message) -> bool:
    """Check whether the caller has any unread message besides this one. *Errors*: SotbusError."""
    wanted = fingerprint(message)
    boxes = own_mailboxes(client)
    snapshots = boxes.read(client.notify, lazy=True)
    unread = (part for box, seen in zip(boxes, snapshots, strict=True) for part in parts(seen, box.key))
    return any(fingerprint(part.message) != wanted for part in unread)


def readable_mailboxes(client: Client) -> Mailboxes:
    """Return the mailboxes of the session and of its subagents. *Errors*: SotbusError."""
    boxes = own_mailboxes(client)
    boxes += subagent_mailboxes(client, boxes)
    return boxes


def find_rest(client: Client, rest: str) -> tuple[Message, int]:
    """Look up a truncated message by its ``rest`` reference; return it and the offset at which its text continues.

    *Errors*: BadRequest, NotFound, SotbusError.
    """
    named = REST.fullmatch(rest)
    if named is None:
        raise BadRequest(f"invalid 'rest' value {quoted(rest)}", hint="pass the 'rest' value of a truncated message")
    found = find(client, named[1])
    if found is None:
        raise NotFound("that message is not in any of your mailboxes; it may have been pruned")
    return found, int(named[2])


def find(client: Client, wanted: str) -> Message | None:
    """Return the message whose :func:`fingerprint` (a short hash) is ``wanted``, or None.

    The mailboxes of the session and of its subagents are searched from their cursors in both directions, and backwards
    from their ends. The message is usually the next unread one, one that was just read, or a new reply.
    """
    with ExitStack() as opened:
        histories = readable_mailboxes(client).histories(opened, client.notify)
        each = [history.unread_lines() for history in histories]
        each += [(line for _, line in lines) for history in histories for lines in history.backwards_by_part()]
        found = (parse_message(line, "") for lines in zip_longest(*each) for line in filter(None, lines))
        return next((message for message in found if message and fingerprint(message) == wanted), None)
