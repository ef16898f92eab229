"""The notice that tells a working agent, after a tool call, that mail is waiting. No mail is announced twice."""

from __future__ import annotations

from sotbus.comm.session.mail import has_new_batch, line_counts, own_mailboxes
from sotbus.comm.session.record import OwnRecordEditor

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.session.client import Client


def notice(client: Client, words: str) -> str:
    """Return a "mail is waiting" notice for the agent, or ``""`` if no new mail has arrived since the last notice.

    :param words: the instruction that tells this agent how to read its mail.

    *Errors*: SotbusError, OSError.
    """
    boxes = own_mailboxes(client)
    with OwnRecordEditor(client) as record:  # parallel tool calls give one notice
        snapshots = boxes.read(client.notify)
        is_new = has_new_batch(boxes, snapshots, record.told)
        record.told = line_counts(boxes, snapshots)
    if not is_new:
        return ""
    return f"Mail is waiting for @{boxes[0].key} on sotbus. Unless your current step cannot wait, {words}."
