"""Tells a working agent, after a tool call, that mail is waiting: once for each batch."""

from __future__ import annotations

from sotbus.comm import own_record
from sotbus.comm.attention import has_news, line_counts
from sotbus.comm.own_mail import own_mailboxes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.client import Client


def notice(client: Client, words: str) -> str:
    """The notice for a new batch, else ``""``. *Errors*: SotbusError, OSError.

    :param words: says how this agent reads its mail.
    """
    boxes = own_mailboxes(client)
    with own_record.Editing(client) as record:  # parallel tool calls give one notice
        several = boxes.read(client.notify)
        is_new = has_news(boxes, several, record.told)
        record.told = line_counts(boxes, several)
    if not is_new:
        return ""
    return f"Mail is waiting for @{boxes[0].key} on sotbus. Unless your current step cannot wait, {words}."
