"""Mail for an agent, in results of bounded size. The cursor moves only once a result has been written."""

from __future__ import annotations

import hashlib
import json
import re
from bisect import bisect_right
from contextlib import ExitStack
from functools import partial
from itertools import zip_longest
from typing import TYPE_CHECKING, Any

from sotbus.bus.values import as_data, message_of
from sotbus.bus.workers import parts
from sotbus.comm import reading
from sotbus.comm.child_mail import child_mailboxes, subagent_mailboxes
from sotbus.comm.own_mail import merged, own_mailboxes
from sotbus.config.nicknames import Nicknames
from sotbus.errors import BadRequest
from sotbus.resolve.errors import NotFound
from sotbus.text import quoted
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.bus.values import Message
    from sotbus.comm.client import Client

MAX_MESSAGES, MAX_CHARACTERS = 50, 30_000
"""Limits of one result, counted after escaping. Agents' programs pass on no more than about 50,000 characters."""

MAX_FIELD = 400
"""Characters in each field beside the text, so that a line from another program always leaves room for some text."""

EMPTY_PAGE = {"messages": [], "more": False}

REST = re.compile(r"([0-9a-f]{16})\.([0-9]{1,12})")
"""Names the rest of a long text: the message's fingerprint, and an offset in characters."""


def escaped(result: object) -> str:
    """A result as JSON in which no text can end the frame that an agent's program puts around it."""
    text = json.dumps(result, ensure_ascii=False)
    unsafe = {ord(one): json.dumps(one)[1:-1] for one in set(text) if message.shown(one) != one}
    return text.translate(unsafe).replace("<", "\\u003c")


def read(client: Client, child: str = "") -> tuple[dict[str, Any], list[Callable[[], None]]]:
    """The next new messages, and what moves the cursors past them.

    :param child: a subagent of this session, whose mail is read instead.

    *Errors*: SotbusError.
    """
    boxes = child_mailboxes(client, child) if child else own_mailboxes(client, adopt=True)
    new = zip(boxes, boxes.read(client.notify), strict=True)
    each = [[(box, part) for part in parts(seen, box.key)] for box, seen in new]
    several = list(merged(each, lambda one: one[1].message.raw))
    found: list[dict[str, Any]] = []
    last: dict[str, Callable[[], None]] = {}
    for box, part in several[:MAX_MESSAGES]:
        data = _fitted(client, part.message, EMPTY_PAGE)
        if found and len(escaped({**EMPTY_PAGE, "messages": [*found, data]})) > MAX_CHARACTERS:
            break
        found.append(data)
        last[box.path] = partial(reading.advance, box.client, box.key, part.seen)
    return {"messages": found, "more": len(several) > len(found)}, list(last.values())


def read_rest(client: Client, rest: str) -> dict[str, Any]:
    """The next part of a text that was cut. No cursor moves. *Errors*: BadRequest, NotFound, SotbusError."""
    named = REST.fullmatch(rest)
    if named is None:
        raise BadRequest(f"invalid 'rest' value {quoted(rest)}", hint="pass the 'rest' field of a truncated message")
    one = _find(client, named[1])
    if one is None:
        raise NotFound("that message is not in any of your mailboxes; it may have been pruned")
    return {**EMPTY_PAGE, "messages": [_fitted(client, one, EMPTY_PAGE, int(named[2]))]}


def with_reply(client: Client, sent: dict[str, Any], line: str) -> dict[str, Any]:
    """The result of ``ask``. :param line: the reply as the node returned it, which omits a very long text."""
    result = {**sent, "reply": None}
    if reply := message_of(line.encode(), ""):
        result["reply"] = _fitted(client, _find(client, _fingerprint(reply)) or reply, result)
    return result


def _fitted(client: Client, one: Message, result: object, start: int = 0) -> dict[str, Any]:
    """A message as data, with as much of its text from ``start`` on as can be added to ``result``."""
    room = MAX_CHARACTERS - len(escaped(result))
    data = as_data(one, message.stamp(client.clock()), Nicknames(client).of)
    data = {name: value[:MAX_FIELD] if isinstance(value, str) else value for name, value in data.items()}
    data["text"] = text = one.text[start:]
    if len(text) <= room and len(escaped(data)) <= room:
        return data
    fingerprint = _fingerprint(one)

    def cut(length: int) -> dict[str, Any]:
        note = f"{len(text) - length} more characters; call inbox with this 'rest' to read them"
        return {**data, "text": text[:length], "cut": note, "rest": f"{fingerprint}.{start + length}"}

    return cut(bisect_right(range(1, room), room, key=lambda length: len(escaped(cut(length)))))


def _fingerprint(one: Message) -> str:
    """Identifies a message; mail to a handle has no ID."""
    return hashlib.sha256(json.dumps([one.ts, one.sender, one.id or one.text]).encode()).hexdigest()[:16]


def _find(client: Client, fingerprint: str) -> Message | None:
    """Search the mailboxes of the session and its subagents side by side, newest messages first."""
    boxes = own_mailboxes(client)
    boxes += subagent_mailboxes(client, boxes)
    with ExitStack() as opened:
        each = [history.backwards() for history in boxes.histories(opened, client.notify)]
        found = (message_of(line, "") for lines in zip_longest(*each) for _, line in filter(None, lines))
        return next((one for one in found if one and _fingerprint(one) == fingerprint), None)
