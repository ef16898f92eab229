"""Mail for an agent: some messages at a time, as data, and the cursor moves only once they have arrived."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from sotbus.bus.data import as_data
from sotbus.bus.workers import parts
from sotbus.comm import reading
from sotbus.comm.child_mail import child_mailboxes
from sotbus.comm.own_mail import merged, own_mailboxes
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.comm.client import Client

AT_MOST, AT_MOST_CHARACTERS = 50, 30_000
"""Messages in one result, and what they may have of text. Agents' programs pass on no more than about 50,000."""


def read(client: Client, child: str = "") -> tuple[dict[str, Any], list[Callable[[], None]]]:
    """The next new messages, and what moves the cursors past them.

    :param child: a subagent of this session, whose mail is read instead.

    *Errors*: SotbusError.
    """
    boxes = child_mailboxes(client, child) if child else own_mailboxes(client, adopt=True)
    new = zip(boxes, boxes.read(client.notify), strict=True)
    each = [[(box, part) for part in parts(seen, box.key)] for box, seen in new]
    several = list(merged(each, lambda one: one[1].message.raw))
    now, size = message.stamp(client.clock()), 0
    found: list[dict[str, Any]] = []
    last: dict[str, Callable[[], None]] = {}
    for box, part in several:
        size += len(part.message.text)
        if found and (len(found) == AT_MOST or size > AT_MOST_CHARACTERS):
            break
        found.append(as_data(part.message, now, AT_MOST_CHARACTERS))
        last[box.path] = partial(reading.advance, box.client, box.key, part.seen)
    return {"messages": found, "more": len(several) > len(found)}, list(last.values())
