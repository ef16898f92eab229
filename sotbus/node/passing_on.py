"""The passing on of answers to the person's inbox, from a box that does not have it (docs/inbox.md).

An answer to what the person did on this box is filed here, where ``ask`` and ``poll`` find it even while the inbox's
box sleeps. So no node needs a right to read that inbox. The inbox gets a notice, because a node accepts a reply only
to its own mail, and cannot always accept a third node's sender from this one.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.address import Address
from sotbus.errors import Refused, SotbusError
from sotbus.label import shown
from sotbus.node.values import ANONYMOUS
from sotbus.runtime.threads import run_in_thread
from sotbus.wire import message

if TYPE_CHECKING:
    from sotbus.node.notices import Notices
    from sotbus.node.sessions.person import PersonInbox
    from sotbus.node.values import Dispatch, Outgoing

ANSWER = "answer"
"""The kind of notice that quotes a message. Its ``author`` is the address that gets the person's reply."""


class PassingOn:
    """The sender of notices for the mail in the person's mailbox on this box."""

    def __init__(self, person: PersonInbox, notices: Notices) -> None:
        self._person = person
        self._notices = notices
        self._thread = trio.CapacityLimiter(1)

    async def add(self, new: Outgoing, sent: Dispatch) -> None:
        """Store the notice for a message that was just filed, unless an earlier attempt has stored it.

        *Durability*: synced when this returns. *Errors*: Refused, outcome unknown.
        """
        notice: Any = new.fields.get("notice")
        text, fields = (new.text, notice) if notice else _quote(new)
        store = partial(self._notices.pass_on, sent.message_id, self._person.address, text, fields)
        try:
            await run_in_thread(store, self._thread)
        except SotbusError as error:
            why = f"the message was filed, but not passed on to {self._person.address}: {error}"
            raise Refused(why, error.code, hint=error.hint, outcome_unknown=True) from error
        self._notices.look_now()


def _quote(new: Outgoing) -> tuple[str, dict[str, object]]:
    """Build the notice for a message. Its lines are quoted, so that none can pose as the node's words."""
    sender = new.sender
    address = str(Address(sender.recipient, sender.node))
    name = sender.label or sender.handle or sender.remote_handle
    fields: dict[str, object] = {"kind": ANSWER, "name": name or str(sender.recipient)}
    if sender.kind != ANONYMOUS:
        fields["author"] = address
    if new.fields.get("quiet"):
        fields[message.NOTIFIED] = True
    heading = f"{shown(name, address)} {'answered' if new.replied_to else 'wrote to'} you:"
    return "\n".join([heading, *(f"> {line}" for line in new.text.splitlines())]), fields


def find_author(line: bytes) -> str:
    """Return the author of the message that a stored notice of this user's nodes quotes, or ``""``."""
    fields = (message.parse(line) or {}).get("sotbus", {})
    notice = fields.get("notice", {})
    is_quotation = notice.get("kind") == ANSWER and message.is_from_own_user(fields)
    return str(notice.get("author", "")) if is_quotation else ""
