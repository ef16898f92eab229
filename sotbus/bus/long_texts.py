"""Lookup of the rest of a long message, after ``poll`` or an MCP tool has truncated it for an agent.

A truncated message comes with a ``rest`` reference, which the agent passes back to read the next part.
"""

from __future__ import annotations

import hashlib
import json
import re
from contextlib import ExitStack
from itertools import zip_longest
from typing import TYPE_CHECKING

from sotbus.bus.values import parse_message
from sotbus.client.session.mail import own_mailboxes
from sotbus.client.session.subagent_mail import subagent_mailboxes
from sotbus.errors import BadRequest
from sotbus.machine.text import quoted
from sotbus.wire.resolve.errors import NotFound

if TYPE_CHECKING:
    from sotbus.bus.values import Message
    from sotbus.client.session.client import Client

MAX_FIELD = 400
"""Maximum characters shown of each message field other than the text, so that there is room left for the text."""

REST = re.compile(r"([0-9a-f]{16})\.([0-9]{1,12})")
"""The pattern of a reference to the rest of a truncated message: the message's hash, a dot and a character offset."""


def fingerprint(message: Message) -> str:
    """Return a short hash that identifies a message. An ID would not do: messages sent to a plain handle have none."""
    fields = [message.ts, message.sender, message.id or message.text]
    return hashlib.sha256(json.dumps(fields).encode()).hexdigest()[:16]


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

    The mailboxes of the session and of its subagents are searched backwards, both from their ends and from their
    cursors. The message is usually a new reply, or one that was just read.
    """
    boxes = own_mailboxes(client)
    boxes += subagent_mailboxes(client, boxes)
    with ExitStack() as opened:
        histories = boxes.histories(opened, client.notify)
        each = [lines for history in histories for lines in history.backwards_by_part()]
        found = (parse_message(line, "") for lines in zip_longest(*each) for _, line in filter(None, lines))
        return next((message for message in found if message and fingerprint(message) == wanted), None)
