"""The passing on of answers from one of the person's boxes to another (docs/inbox.md).

An answer to what the person did on this box is filed here, where ``ask`` and ``poll`` find it even while the other box
sleeps. Unless it is read at once, it goes on to the box where they typed ``sotbus on``, or else to their inbox.

That box gets a notice, because a node accepts a reply only to its own mail, and cannot always accept a third node's
sender from this one. For the same reason, the person's reply to the notice comes back through this node.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.errors import Refused, SotbusError
from sotbus.machine.threads import run_in_thread
from sotbus.state.values import Outgoing
from sotbus.supervision.notices import MOVES
from sotbus.wire import message, quotations
from sotbus.wire.address import Address
from sotbus.wire.kinds import Proof, SenderKind
from sotbus.wire.message_fields import QUOTED_FIELDS, SENT_FIELDS, pick_fields
from sotbus.wire.notices import NoticeKind
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.core.send.dispatching import File
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.sessions.person import PersonInbox
    from sotbus.state.values import Dispatch
    from sotbus.supervision.notices import Notices


class PassingOn:
    """The keeper of the person's mailbox on this box. Trio thread only.

    :param notifies: checks whether this node notifies the person of the mail in its inbox.
    """

    def __init__(self, person: PersonInbox, notices: Notices, receipts: Receipts, notifies: Callable[[], bool]) -> None:
        self._person = person
        self._notices = notices
        self._receipts = receipts
        self._notifies = notifies
        self._thread = trio.CapacityLimiter(1)

    async def file(self, new: Outgoing, sent: Dispatch, file: File) -> Dispatch:
        """File a message for the person. If it belongs on another box, store its notice, once.

        *Durability*: synced when this returns. *Errors*: those of ``file``; Refused, outcome unknown.
        """
        notice: Any = new.fields.get("notice", {})
        if notice.get("kind") == NoticeKind.RECALL and new.fields.get("same_user"):
            await run_in_thread(partial(self._mark_read, str(notice.get("recalls")), new.sender.node), self._thread)
            return sent
        sent = await file(new, sent)
        try:
            await run_in_thread(partial(self._pass_on, new, sent.message_id), self._thread)
        except SotbusError as error:
            why = f"the message was filed, but not passed on to the person's other box: {error}"
            raise Refused(why, error.code, hint=error.hint, outcome_unknown=True) from error
        self._notices.look_now()
        return sent

    def _pass_on(self, new: Outgoing, message_id: str) -> None:
        typed_at = self._find_typed_at(new)
        if self._person.name and not typed_at:
            return
        notice: Any = new.fields.get("notice")
        if notice:
            text = new.text
            fields = dict(notice)
        else:
            text, fields = _quote(new)
        fields |= quotations.pack_fields(new.fields)
        fields[MOVES] = bool(typed_at)
        if new.fields.get("quiet") or (self._person.name and self._notifies()):
            fields[message.NOTIFIED] = True
        self._notices.pass_on(message_id, typed_at or self._person.address, text, fields)

    def _find_typed_at(self, new: Outgoing) -> str:
        """Return the ``answers_to`` of the message that a reply or a notice of this node is about, or ``""``."""
        notice: Any = {} if new.sender.is_remote else new.fields.get("notice", {})
        asked_id = new.replied_to.message_id if new.replied_to else notice.get("message")
        if not asked_id:
            return ""
        index, crossings, line = self._receipts.index, self._receipts.crossings, None
        with suppress(SotbusError):  # the answer then stays here
            if (crossing := crossings.own(asked_id)) is not None:
                line = crossings.line_of(crossing)
            elif (entry := index.find(asked_id)) is not None:
                line = index.line_of(entry)
        origin = StoredMessage.parse_or_empty(line).origin
        return origin.answers_to if origin.node == self._receipts.node else ""

    async def recall_read(self) -> None:
        """Have the inbox mark as read what the person has read here. After a failure, the next call does so."""
        text = f"You have read an answer on {self._receipts.node} that it had passed on."
        recall = partial(self._notices.recall_read, text, {"kind": NoticeKind.RECALL, message.NOTIFIED: True})
        with suppress(SotbusError):
            await run_in_thread(recall, self._thread)
        self._notices.look_now()

    def _mark_read(self, notice_id: str, node: str) -> None:
        entry = self._receipts.index.find(notice_id)
        if entry is not None and (entry.sender, entry.node) == (message.NOTICE_SENDER, node):
            self._receipts.mark_shown(notice_id)

    async def turn_back(self, reply: Outgoing) -> Outgoing | None:
        """Convert the person's reply to one of this node's notices into their reply to the message that it quotes.

        Return None for any other message. *Errors*: SotbusError.
        """
        notice = reply.replied_to
        if notice is None or reply.sender.proof != Proof.PERSON:
            return None
        if (notice.sender, notice.node) != (message.NOTICE_SENDER, self._receipts.node):
            return None
        quoted_id = await run_in_thread(partial(self._notices.find_passed_on, notice.message_id), self._thread)
        quoted = await run_in_thread(partial(self._receipts.index.find, quoted_id), self._thread)
        if quoted is None:
            return None
        sender = self._person.make_sender(reply.sender.identity)
        options = pick_fields(reply.fields, SENT_FIELDS)
        fields = Outgoing.fields_of(sender, quoted) | options
        new = Outgoing(sender, f"re:{quoted_id}", reply.text, fields, reply.deadline, replied_to=quoted, may_hold=True)
        new.key = reply.id or reply.assigned_id
        return await aim_at_author(new, self._receipts, self._thread)


async def aim_at_author(reply: Outgoing, receipts: Receipts, threads: trio.CapacityLimiter) -> Outgoing:
    """Address the person's reply to a quotation to the box that passed it on. Return any other message unchanged."""
    got = reply.replied_to
    if got is None or got.sender != message.NOTICE_SENDER:
        return reply
    line = await run_in_thread(partial(receipts.index.line_of, got), threads)
    notice = quotations.find_notice(StoredMessage.parse_or_empty(line))
    if not notice:
        return reply
    return replace(reply, replied_to=got._replace(sender=str(reply.sender.recipient)), author=str(notice["author"]))


def _quote(new: Outgoing) -> tuple[str, dict[str, object]]:
    """Build the notice for a message."""
    sender = new.sender
    name = sender.label or sender.handle or sender.remote_handle or str(sender.recipient)
    fields = pick_fields(new.fields, QUOTED_FIELDS)
    fields.update(kind=NoticeKind.ANSWER, name=name)
    if sender.kind != SenderKind.ANONYMOUS:
        fields["author"] = str(Address(sender.recipient, sender.node))
        fields["same_user"] = not sender.is_remote or new.fields.get("same_user") is True
    who = sender.name if sender.kind == SenderKind.ANONYMOUS else f"{name}@{sender.node}"
    return quotations.quote(f"{who} {'answered' if new.replied_to else 'wrote to'} you:", new.text), fields
