"""The recent messages to and from one session. Read them in a worker thread; they are not marked as read."""

from __future__ import annotations

import json
from itertools import islice
from typing import TYPE_CHECKING, Any

from sotbus.bus.values import as_data, message_of
from sotbus.comm.mailbox import reader
from sotbus.comm.session.mail import filed_at
from sotbus.node.messages.messages import PAGE_BYTES
from sotbus.resolve.local import HANDLE
from sotbus.wire import message
from sotbus.wire.results import PastMessage

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from sotbus.comm.session.mail import Mailbox
    from sotbus.node.messages.receipts import Receipts

LATEST = 100

MAX_TEXT = 10_000
"""Maximum length of a returned message text, in characters."""


def history_of(boxes: Iterable[Mailbox], sender: str, receipts: Receipts) -> list[PastMessage]:
    """Return the last ``LATEST`` sent and received messages, oldest first, or as many as fit into one response.

    :param sender: the session's ID or the service's name. Only mail with an attested sender is found by it.

    *Errors*: SotbusError.
    """
    lines = [*(entry for box in boxes for entry in _received(box)), *(_sent(sender, receipts) if sender else ())]
    parsed = [(entry, more) for line, more in lines if (entry := message_of(line, "")) is not None]
    parsed.sort(key=lambda pair: filed_at(pair[0].raw))
    found, ids, size, now = [], set(), 0, message.stamp()
    for entry, more in reversed(parsed[-LATEST:]):
        if entry.id and entry.id in ids:
            continue  # a message to itself appears as both sent and received
        ids.add(entry.id)
        data = PastMessage(**as_data(entry, now), **more)
        if origin := entry.id and entry.raw["sotbus"]["origin"]:
            data["sender"] = f"{origin.get('id')}@{origin.get('node')}" if isinstance(origin, dict) else ""
        if len(entry.text) > MAX_TEXT:
            data.update(text=entry.text[:MAX_TEXT], cut=f"{len(entry.text) - MAX_TEXT} more characters")
        size += len(json.dumps(data))
        if size > PAGE_BYTES:
            break
        found.append(data)
    return found[::-1]


def _received(box: Mailbox) -> Iterator[tuple[bytes, dict[str, Any]]]:
    history = reader.open_history(box.client, box.key, lambda _warning: None)
    if history is not None:
        with history:
            for start, line in reversed(list(islice(history.backwards(), LATEST))):
                yield line, {"unread": start >= history.new_from and message.counts(line, box.key)}


def _sent(sender: str, receipts: Receipts) -> Iterator[tuple[bytes, dict[str, Any]]]:
    index, crossings = receipts.index, receipts.crossings
    index.update()
    for entry in index.sent_by(sender, receipts.node, LATEST):
        to = f"@{entry.mailbox}" if entry.kind == HANDLE else f"{entry.mailbox}@{receipts.node}"
        yield index.line_of(entry) or b"", {"to": to}
    for away in crossings.sent_by(sender, LATEST):
        to = away.recipient if away.recipient.startswith("@") else f"{away.recipient}@{away.node}"
        yield crossings.line_of(away), {"to": to}
