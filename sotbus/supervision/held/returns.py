"""The return of held mail. A message's removal and the notice to its sender are committed together."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.machine.threads import run_in_thread
from sotbus.state.messages.held_table import ReturnRecord
from sotbus.state.sessions.directory import parse_instance
from sotbus.supervision.held import wording
from sotbus.wire.label import ANONYMOUS
from sotbus.wire.message import shown
from sotbus.wire.receipts import ReturnReason

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable, Sequence

    from sotbus.core.send.held import HeldQueue
    from sotbus.state.log.log import EventLog
    from sotbus.state.messages.held_table import HeldLetter, HeldTable
    from sotbus.state.sessions.person import PersonInbox
    from sotbus.state.store.store import Store
    from sotbus.supervision.notices import Notices

MAX_DETAIL = 300
"""Maximum length of the explanation of a return, in characters. It may come from another node."""


class Returns:
    """The returner of held mail. Trio thread only.

    :param on_returned: called with the ID of each returned message. It must neither block nor raise.
    """

    def __init__(
        self,
        store: Store,
        table: HeldTable,
        notices: Notices,
        person: PersonInbox,
        log: EventLog,
        on_returned: Callable[[str], object],
    ) -> None:
        self._store = store
        self._table = table
        self._notices = notices
        self._person = person
        self._log = log
        self._on_returned = on_returned
        self._thread = trio.CapacityLimiter(1)

    async def give_back(
        self, queue: HeldQueue, letters: Sequence[HeldLetter], reason: ReturnReason, detail: str
    ) -> list[ReturnRecord]:
        """Return messages to their senders. The caller holds the queue's lock.

        A message that an attempt may have filed is returned as "outcome unknown", whatever ``reason`` is.

        *Durability*: synced when this returns.
        *Errors*: StoreError; the messages are still held.
        """
        detail = shown(detail.removesuffix("; nothing was sent").removesuffix("; nothing was filed"))[:MAX_DETAIL]
        pairs = [(letter, _record(letter, reason, detail)) for letter in letters]
        with trio.CancelScope(shield=True):  # the queue must agree with the store
            await run_in_thread(partial(self._store.change, partial(self._write, pairs)), self._thread)
        for letter, returned in pairs:
            queue.remove(letter.record)
            queue.returns += 1
            self._log.warning("mail returned", peer=queue.peer, message_id=returned.message_id, reason=returned.reason)
            self._on_returned(returned.message_id)
        self._notices.look_now()
        return [returned for _, returned in pairs]

    def _write(self, pairs: Sequence[tuple[HeldLetter, ReturnRecord]], database: sqlite3.Connection) -> None:
        for letter, returned in pairs:
            self._table.give_back(database, returned, is_certain=letter.record.attempt is None)
            if recipient := self._recipient(letter):
                self._notices.add(database, recipient, *wording.describe_return(letter, returned))

    def _recipient(self, letter: HeldLetter) -> str:
        """Return who gets the notice. The person stands in for an anonymous sender; ``""`` if there is no inbox."""
        sender = letter.crossing.sender
        if sender == ANONYMOUS:
            return self._person.address
        return sender if parse_instance(sender) is not None else f"{sender}@{letter.crossing.origin}"


def _record(letter: HeldLetter, reason: ReturnReason, detail: str) -> ReturnRecord:
    record, crossing = letter.record, letter.crossing
    if record.attempt is not None:
        reason, detail = ReturnReason.OUTCOME_UNKNOWN, f"an attempt to send it got no answer, and then: {detail}"
    return ReturnRecord(
        record.link_id, crossing.message_id, crossing.sender, record.address, reason, detail, time.time()
    )
