"""Reading of an agent's mail for the MCP tools, in results of limited size.

Messages are marked as read only after the result has been written to the agent.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from functools import partial
from itertools import repeat
from typing import TYPE_CHECKING, Any

from sotbus.bus import long_texts
from sotbus.bus.blocking import parts
from sotbus.bus.values import as_data, parse_message
from sotbus.client.nicknames import Nicknames
from sotbus.client.session.mail import merged, note_unfinished_read, own_mailboxes
from sotbus.client.session.questions import note_questions
from sotbus.client.session.subagent_mail import child_mailboxes
from sotbus.folder.mailbox import reader
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.bus.values import Message
    from sotbus.client.session.client import Client
    from sotbus.folder.mailbox.reader import Snapshot

MAX_MESSAGES, MAX_CHARACTERS = 50, 30_000
"""Maximum number of messages, and of characters after escaping, in one tool result.

Agent programs pass at most about 50,000 characters of a result on to the model.
"""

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
    found: list[dict[str, Any]] = []
    shown: list[Snapshot] = []
    last: dict[str, Callable[[], None]] = {}
    size, nicknames = len(escaped(EMPTY_PAGE)), Nicknames(client)
    more = False
    for box, part in merged(each, lambda pair: pair[1].message.raw):
        data = _fitted(client, part.message, EMPTY_PAGE, nicknames=nicknames)
        size += len(escaped(data)) + (len(", ") if found else 0)
        more = len(found) == MAX_MESSAGES or (bool(found) and size > MAX_CHARACTERS)
        if more:
            break
        found.append(data)
        shown.append(part.seen)
        last[box.path] = partial(reader.advance, box.client, box.key, part.seen)
    after: list[Callable[[], None]] = [partial(note_questions, client, shown), *last.values()]
    if more and not (child or client.session.subagent):
        after.append(partial(note_unfinished_read, client))
    return {"messages": found, "more": more}, after


def read_rest(client: Client, rest: str) -> dict[str, Any]:
    """Return the next part of a message that an earlier tool result truncated. Nothing is marked as read.

    :param rest: the ``rest`` value from that result, which identifies the message and the offset to continue from.

    *Errors*: BadRequest, NotFound, SotbusError.
    """
    found, start = long_texts.find_rest(client, rest)
    return {**EMPTY_PAGE, "messages": [_fitted(client, found, EMPTY_PAGE, start)]}


def with_reply(client: Client, sent: dict[str, Any], line: str) -> dict[str, Any]:
    """Build the result of the ``ask`` tool, by adding the reply to ``sent``, the result of sending the question.

    :param line: the reply as a line of JSON from the node.
    """
    result = {**sent, "reply": None}
    if reply := parse_message(line.encode(), ""):
        result["reply"] = _fitted(client, reply, result)
    return result


def _fitted(
    client: Client, mail: Message, result: object, start: int = 0, nicknames: Nicknames | None = None
) -> dict[str, Any]:
    """Convert a message to a dict, truncating its text so that ``result`` stays within ``MAX_CHARACTERS``.

    :param result: the tool result that the dict will be added to.
    :param start: the offset in the text at which to begin.
    """
    room = MAX_CHARACTERS - len(escaped(result))
    data = as_data(mail, message.stamp(client.clock()), (nicknames or Nicknames(client)).of)
    data = {name: value[: long_texts.MAX_FIELD] if isinstance(value, str) else value for name, value in data.items()}
    data["text"] = text = mail.text[start:]
    if len(text) <= room and len(escaped(data)) <= room:
        return data
    fingerprint = long_texts.fingerprint(mail)

    def cut(length: int) -> dict[str, Any]:
        note = f"{len(text) - length} more characters; call inbox with this 'rest' to read them"
        return {**data, "text": text[:length], "cut": note, "rest": f"{fingerprint}.{start + length}"}

    return cut(bisect_right(range(1, room), room, key=lambda length: len(escaped(cut(length)))))
