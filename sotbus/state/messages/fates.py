"""The receipt's verdict on a question whose wait has ended: ``will not run``, ``may have begun`` or ``turn_ended``."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.errors import SotbusError
from sotbus.folder.mailbox.withdrawals import Withdrawals
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.receipts import ReceiptState, UnknownReason
from sotbus.wire.results import Fact
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.state.messages.index import MessageIndex
    from sotbus.state.values import Indexed
    from sotbus.wire.results import ReceiptReport

NOT_BEGUN = "the service had not begun it when its time ended"

UNSETTLED = "its time has ended; if the service has not begun it, it never will"

PAUSED = "the service is paused by its user, and begins no request until it is resumed"

FINISHED = "the recipient ended its turn without replying; a later reply still arrives"


def describe_failed_withdrawal(why: str) -> Fact:
    return Fact(
        state=ReceiptState.UNKNOWN, at="", by=f"cannot withdraw it yet: {why}", reason=UnknownReason.NOT_WITHDRAWN
    )


def is_withdrawn(receipt: ReceiptReport) -> bool:
    """Check whether the result of a withdrawal shows that it need not be repeated."""
    if receipt.state == ReceiptState.HELD:
        return receipt.facts[0].reason == ReceiptState.WILL_NOT_RUN
    if receipt.state in (
        ReceiptState.REPLIED,
        ReceiptState.ACKED,
        ReceiptState.WILL_NOT_RUN,
        ReceiptState.MAY_HAVE_BEGUN,
        ReceiptState.RETURNED,
    ):
        return True
    return not any(fact.state == ReceiptState.UNKNOWN and fact.reason for fact in receipt.facts)


class Fates:
    """The judge of the requests in this node's mailboxes. Call it in a worker thread.

    :param sees_record: checks whether this node reads the record of a handle's service as it is now.
    :param is_paused: checks whether a message is in the mailbox of a paused service.
    """

    def __init__(
        self, index: MessageIndex, sees_record: Callable[[str], bool], is_paused: Callable[[Indexed], bool]
    ) -> None:
        self.is_paused = is_paused
        self._index = index
        self._sees_record = sees_record

    def judge(self, entry: Indexed, facts: Sequence[Fact], *, withdraw: bool) -> list[Fact]:
        """Return the entry that a message's receipt needs beside ``facts``, if it is a request whose time has ended.

        :param withdraw: end its time now, unless its sender has set an expiry.

        *Durability*: a withdrawal and the verdict ``will not run`` are synced when this returns.
        """
        states = {fact.state for fact in facts}
        if ReceiptState.REPLIED in states:
            return []
        try:
            request = self._read_request(entry)
        except SotbusError as error:
            return [describe_failed_withdrawal(str(error))] if withdraw else []
        if request is None:
            return []
        withdrawals = self._marks(entry)
        try:
            if withdrawals.is_not_run(request):
                return [Fact(state=ReceiptState.WILL_NOT_RUN, at="", by=NOT_BEGUN)]
            if not request.is_for_service:
                if withdraw and not entry.exp:
                    withdrawals.abandon(request)
                return (
                    [Fact(state=ReceiptState.TURN_ENDED, at="", by=FINISHED)]
                    if withdrawals.has_turn_ended(request)
                    else []
                )
            is_handled = ReceiptState.SHOWN in states and not request.is_question
            if is_handled or ReceiptState.ACKED in states:
                return []
            if not ((withdraw and not entry.exp) or withdrawals.has_ended(request)):
                return []
            is_fresh = entry.kind != RecipientKind.HANDLE or self._sees_record(entry.mailbox)
            sees_record = is_fresh and ReceiptState.UNKNOWN not in states
            if withdrawals.settle(request, entry.number, sees_record=sees_record):
                return [Fact(state=ReceiptState.WILL_NOT_RUN, at="", by=NOT_BEGUN)]
        except OSError as error:
            return [describe_failed_withdrawal(str(error.strerror or error))]
        return [Fact(state=ReceiptState.MAY_HAVE_BEGUN, at="", by=UNSETTLED)]

    def explain_wait(self, entry: Indexed) -> list[Fact]:
        """Return the entry that a message's receipt needs if a paused service has not begun it."""
        with suppress(OSError):
            if self.is_paused(entry) and not self._marks(entry).may_have_begun(entry.number):
                return [Fact(state=ReceiptState.SERVICE_PAUSED, at="", by=PAUSED)]
        return []

    def has_turn_ended(self, message_id: str) -> bool:
        """Check whether the recipient of a question in these mailboxes has finished without replying."""
        entry = self._index.find(message_id)
        if entry is None:
            return False
        with suppress(SotbusError, OSError):
            question = self._read_request(entry)
            return question is not None and self._marks(entry).has_turn_ended(question)
        return False

    def _marks(self, entry: Indexed) -> Withdrawals:
        return Withdrawals(self._index.clients[entry.kind].folder, entry.mailbox)

    def _read_request(self, entry: Indexed) -> StoredMessage | None:
        """Return a stored message, if it is a question or has a deadline. *Errors*: SotbusError."""
        stored = StoredMessage.parse_or_empty(self._index.line_of(entry))
        return stored if stored.is_question or stored.deadline is not None else None
