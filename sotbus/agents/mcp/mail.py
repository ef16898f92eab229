"""Reading of an agent's mail for the MCP tools, in results of limited size.

Messages are marked as read only after the result has been written to the agent.
"""

from __future__ import annotations

import json
from functools import partial
from itertools import repeat
from typing import TYPE_CHECKING, Any

from sotbus.bus import long_texts
from sotbus.bus.blocking import parts, pass_over
from sotbus.bus.long_texts import MAX_FIELD, TextPart
from sotbus.bus.values import as_data, parse_message
from sotbus.client.nicknames import Nicknames
from sotbus.client.session.mail import merged, note_unfinished_read, own_mailboxes
from sotbus.client.session.questions import note_questions
from sotbus.client.session.record import OwnRecordEditor
from sotbus.client.session.subagent_mail import child_mailboxes
from sotbus.folder.mailbox import reader
from sotbus.plugin.defaults import harnesses
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.bus.values import Message
    from sotbus.client.session.client import Client
    from sotbus.folder.mailbox.reader import Snapshot

MAX_MESSAGES = 50
"""Maximum number of messages in one tool result."""

MAX_SCRIPTS = 8
"""Number of latest scripts whose output is counted. Subagents may run several at once."""

EMPTY_PAGE = {"messages": [], "more": False}


def escaped(result: object) -> str:
    """Serialise a tool result as JSON, with ``<`` and unsafe characters escaped.

    Agent programs wrap a result in XML-like tags. The escaping keeps a message's text from closing those tags.
    """
    text = json.dumps(result, ensure_ascii=False)
    unsafe = {ord(char): json.dumps(char)[1:-1] for char in set(text) if message.shown(char) != char}
    return text.translate(unsafe).replace("<", "\\u003c")


def read(client: Client, child: str = "") -> tuple[dict[str, Any], list[Callable[[], None]]]:
    """Return the next page of unread messages, and the callbacks that mark them as read.

    :param child: a subagent of this session, whose mail is read instead.

    *Errors*: SotbusError.
    """
    boxes = child_mailboxes(client, child) if child else own_mailboxes(client, adopt=True)
    new = zip(boxes, boxes.read(client.notify, lazy=True), strict=True)
    each = [zip(repeat(box), parts(seen, box.key)) for box, seen in new]
    result = _Result(client, EMPTY_PAGE)
    found: list[dict[str, Any]] = []
    shown: list[Snapshot] = []
    last: dict[str, Callable[[], None]] = {}
    part: TextPart | None = None
    more = False
    for box, unread in merged(each, lambda pair: pair[1].message.stored):
        data = result.as_data(unread.message)
        fits = result.add(data)
        if found and (len(found) == MAX_MESSAGES or not fits):
            more = True
            break
        if not fits:
            data, part = result.cut(unread.message, long_texts.find_start(client, unread.message))
        found.append(data)
        if part is not None and part.left:
            more = True
            break
        shown.append(unread.seen)
        last[box.path] = partial(reader.advance, box.client, box.key, unread.seen)
    after: list[Callable[[], None]] = [partial(note_questions, client, shown), *last.values()]
    if part is not None:
        after.append(partial(long_texts.note_part, client, part))
    if more and not child:
        after.append(partial(note_unfinished_read, client))
    return {"messages": found, "more": more}, after


def read_rest(client: Client, rest: str) -> tuple[dict[str, Any], list[Callable[[], None]]]:
    """Do as :func:`read` for the next part of a message that an earlier tool result truncated.

    :param rest: the ``rest`` value from that result, which identifies the message and the offset to continue from.

    *Errors*: BadRequest, NotFound, SotbusError.
    """
    data, part = _Result(client, EMPTY_PAGE).cut(*long_texts.find_rest(client, rest))
    more = part.left > 0 or long_texts.has_other_mail(client, part.message)
    return {"messages": [data], "more": more}, [partial(long_texts.note_rest, client, part)]


def with_reply(
    client: Client, sent: dict[str, Any], line: str, child: str
) -> tuple[dict[str, Any], Callable[[], None]]:
    """Build the result of the ``ask`` tool, and the callback that marks what it shows of the reply as read.

    :param sent: the result of sending the question.
    :param line: the reply as a line of JSON from the node.
    :param child: the subagent that has asked, or ``""``.
    """
    result = {**sent, "reply": None}
    if reply := parse_message(line.encode(), ""):
        result["reply"], part = _Result(client, result).cut(reply, 0)
        if part.left:
            return result, partial(long_texts.note_part, client, part)
    return result, partial(pass_over, client, line, child)


def fits_script(client: Client, script: str, result: dict[str, Any]) -> bool:
    """Count a result towards the page of the script that has called the tool, and return whether it still fits.

    Some models call tools from a script, whose whole output is cut as one. A loop over ``inbox`` would overflow that.

    :param script: the agent program's ID for the script, or ``""`` if it names none.

    *Errors*: OSError.
    """
    if not script:
        return True
    size = harnesses.output_limits(client.session.harness).tool_page
    with OwnRecordEditor(client) as record:
        before = record.mail.scripts.get(script, 0)
        used = before + size.measure(escaped(result))
        if before and used > size.room:
            return False
        record.mail.scripts[script] = used
        for oldest in list(record.mail.scripts)[:-MAX_SCRIPTS]:
            del record.mail.scripts[oldest]
    return True


def refuse_page(client: Client) -> tuple[dict[str, Any], list[Callable[[], None]]]:
    """Do as :func:`read` for a script that has had its page. ``more`` is false, or its loop would never end."""
    note = "more mail is waiting, but this script's output is full; call inbox again in a new script"
    return {**EMPTY_PAGE, "note": note}, [partial(note_unfinished_read, client)]


class _Result:
    """The room for messages in a tool's result.

    :param empty: the result without any.
    """

    def __init__(self, client: Client, empty: object) -> None:
        self._size = harnesses.output_limits(client.session.harness).tool_page
        self._room = self._size.room - self._measure(empty)
        self._used = 0
        self._now = message.stamp(client.clock())
        self._nicknames = Nicknames(client)

    def _measure(self, value: object) -> int:
        return self._size.measure(escaped(value)) + len(", ")

    def as_data(self, mail: Message) -> dict[str, Any]:
        """Convert a whole message to a dict, whose other fields leave room for its text."""
        data = as_data(mail, self._now, self._nicknames.of)
        data = {name: value[:MAX_FIELD] if isinstance(value, str) else value for name, value in data.items()}
        return {**data, "text": mail.text}

    def add(self, data: dict[str, Any]) -> bool:
        """Count a message, and return whether the result still fits."""
        self._used += self._measure(data)
        return self._used <= self._room

    def cut(self, mail: Message, start: int) -> tuple[dict[str, Any], TextPart]:
        """Convert as much of a message as fits into a result of its own, beginning at character ``start``."""
        data = self.as_data(mail)
        if start:
            data["continued"] = True

        def convert(part: TextPart) -> dict[str, Any]:
            if not part.left:
                return {**data, "text": part.text}
            note = f"{part.left} more characters; call inbox with this 'rest' to read them"
            return {**data, "text": part.text, "cut": note, "rest": part.rest}

        part = long_texts.cut_part(mail, start, self._room, lambda part: self._measure(convert(part)))
        return convert(part), part
