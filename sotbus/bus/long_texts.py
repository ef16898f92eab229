"""References to the remainder of a message that was truncated for an agent, used by ``poll`` and the MCP tools."""

from __future__ import annotations

import hashlib
import json
import re
from contextlib import ExitStack
from itertools import zip_longest
from typing import TYPE_CHECKING

from sotbus.bus.values import message_of
from sotbus.comm.session.mail import own_mailboxes
from sotbus.comm.session.subagent_mail import subagent_mailboxes
from sotbus.errors import BadRequest
from sotbus.resolve.errors import NotFound
from sotbus.text import quoted

if TYPE_CHECKING:
    from sotbus.bus.values import Message
    from sotbus.comm.session.client import Client

MAX_FIELD = 400
"""Maximum characters in each field other than the text, so that oversized fields cannot crowd out the text."""

REST = re.compile(r"([0-9a-f]{16})\.([0-9]{1,12})")
"""The form of a reference: the message's fingerprint, and an offset in characters."""


def fingerprint(message: Message) -> str:
    """Return a short hash that identifies a message, since mail to a handle has no ID."""
    fields = [message.ts, message.sender, message.id or message.text]
    return hashlib.sha256(json.dumps(fields).encode()).hexdigest()[:16]


def find_rest(client: Client, rest: str) -> tuple[Message, int]:
    """Return the message and the offset that a reference names. *Errors*: BadRequest, NotFound, SotbusError."""
    named = REST.fullmatch(rest)
    if named is None:
        raise BadRequest(f"invalid 'rest' value {quoted(rest)}", hint="pass the 'rest' value of a truncated message")
    found = find(client, named[1])
    if found is None:
        raise NotFound("that message is not in any of your mailboxes; it may have been pruned")
    return found, int(named[2])


def find(client: Client, wanted: str) -> Message | None:
    """Search the mailboxes of the session and its subagents for a fingerprint, newest messages first."""
    boxes = own_mailboxes(client)
    boxes += subagent_mailboxes(client, boxes)
    with ExitStack() as opened:
        each = [history.backwards() for history in boxes.histories(opened, client.notify)]
        found = (message_of(line, "") for lines in zip_longest(*each) for _, line in filter(None, lines))
        return next((message for message in found if message and fingerprint(message) == wanted), None)
