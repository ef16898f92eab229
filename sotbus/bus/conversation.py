"""What a session asks this box's node about messages by their IDs, and how it waits for a response."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from sotbus.bus.workers import parts
from sotbus.comm import reading
from sotbus.comm.addresses import agent_client
from sotbus.comm.child_mail import child_mailboxes
from sotbus.comm.own_mail import own_mailboxes
from sotbus.errors import NeedsNode, SotbusError
from sotbus.wire import agent_operations as ask
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.comm.client import Client

LOOK_EVERY_S = 0.5
"""How long a wait pauses between two questions to the node."""


def receipt(client: Client, message_id: str) -> Mapping[str, Any]:
    """What became of a message: its ``state``, its recipient's ``address``, and the ``facts``. *Errors*: Refused."""
    return agent_client(client).ask(ask.MESSAGE, {"id": message_id})


def thread(client: Client, message_id: str) -> list[str]:
    """The lines of a thread, oldest first; ``""`` for one that was pruned. *Errors*: Refused, NeedsNode."""
    lines: list[str] = []
    more = True
    while more:
        found = agent_client(client).ask(ask.THREAD, {"id": message_id, "skip": len(lines)})
        lines += found["lines"]
        more = found["more"] is True
    return lines


def has_state(found: Mapping[str, Any], state: str) -> bool:
    """Whether a message has come as far as a state. What was replied to was seen to, and that was shown."""
    order = ["shown", "acked", "replied"]
    return any(fact["state"] in order[order.index(state) :] for fact in found["facts"])


def has_come(client: Client, message_id: str, state: str) -> Mapping[str, Any] | None:
    """The receipt of a message that has come as far as a state; None where it has not, or no node responds now.

    *Errors*: Refused.
    """
    try:
        found = receipt(client, message_id)
    except SotbusError as error:
        if isinstance(error, NeedsNode) or error.outcome_unknown:
            return None  # it may be restarting
        raise
    return found if has_state(found, state) else None


def wait_for(client: Client, message_id: str, state: str, wait_s: float) -> Mapping[str, Any] | None:
    """Wait until a message has come as far as a state; None where it has not in time. *Errors*: Refused."""
    end = time.monotonic() + wait_s
    while (found := has_come(client, message_id, state)) is None:
        left_s = end - time.monotonic()
        if left_s <= 0:
            return None
        time.sleep(min(LOOK_EVERY_S, left_s))
    return found


def first_reply(client: Client, found: Mapping[str, Any]) -> str:
    """The line of the first reply to a message, ``""`` where it was pruned. :param found: its receipt."""
    reply = next(fact["by"] for fact in found["facts"] if fact["state"] == "replied").partition(",")[0]
    for line in thread(client, found["id"]):
        if _id_of(message.parse(line.encode()) or {}) == reply:
            return line
    return ""


def pass_over(client: Client, line: str, child: str = "") -> None:
    """Move the cursor past a line that was shown, if it is the next one of its mailbox. *Errors*: SotbusError."""
    shown = _id_of(message.parse(line.encode()) or {})
    if shown is None:
        return
    for box in child_mailboxes(client, child) if child else own_mailboxes(client):
        seen = box.read(client.notify)
        part = next(parts(seen, box.key), None)
        if part is not None and _id_of(part.message.raw) == shown:
            reading.advance(box.client, box.key, part.seen)


def _id_of(value: Mapping[str, Any]) -> object:
    more = value.get("sotbus")
    return more.get("id") if isinstance(more, dict) else None
