"""The sender's side of a question: its receipt from whichever node has it, and its withdrawal.

An asker withdraws its question itself, and gets the verdict. The node does so when a wait has ended in another way, and
repeats a withdrawal that has failed: here for its own mailboxes, and through the courier for other nodes.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.client.ended_waits import check_wait_id
from sotbus.client.questions import has_turn_ended, is_paused
from sotbus.errors import SotbusError
from sotbus.state.messages.crossings import Crossing
from sotbus.state.messages.fates import is_withdrawn
from sotbus.state.messages.messages import unknown
from sotbus.state.store.store import IntentState
from sotbus.state.tasks import TaskStep
from sotbus.state.values import FEDERATED_S, in_thread
from sotbus.wire import results
from sotbus.wire.receipts import ReceiptState

if TYPE_CHECKING:
    from sotbus.core.send.held import HeldMail
    from sotbus.core.send.pipeline import Pipeline
    from sotbus.state.messages.askers import AskedQuestion, Askers
    from sotbus.state.messages.fates import Fates
    from sotbus.state.messages.messages import MessageQueries
    from sotbus.state.values import Caller, Dispatch, Outgoing, Sender
    from sotbus.wire.sending import EndWaitsRequest

LOOK_S = 0.2
"""Seconds between two checks of the askers, while any question is open."""

RETRY_S = 0.5
"""Seconds between two attempts to store a withdrawal beside a mailbox of this node."""

UNFILED_S = 600.0
"""Seconds for which a question that is not found may still be filed, by a send that hangs."""

SPACING_S = 0.05
"""Minimum seconds between two checks of a recipient. This bounds their cost while many wait for a slow service."""

THREADS = 4

AT_ONCE = 8
"""Maximum number of questions that the node withdraws from its own mailboxes at once."""


class AskedQuestions:
    """The receipts of sent messages, and the withdrawal of questions. Trio thread only."""

    def __init__(
        self, pipeline: Pipeline, held: HeldMail, messages: MessageQueries, fates: Fates, askers: Askers
    ) -> None:
        self._fates = fates
        self._spacing = trio.Lock()
        self._pipeline = pipeline
        self._held = held
        self._messages = messages
        self._askers = askers
        self._threads = trio.CapacityLimiter(THREADS)
        self._room = trio.Semaphore(AT_ONCE)

    async def receipt(
        self, sender: Sender, message_id: str, deadline: float, *, withdraw: bool = False
    ) -> results.ReceiptReport:
        """Return the receipt of a message that ``sender`` has sent or received. *Errors*: SotbusError.

        :param withdraw: first end the time in which a service may begin it. If that fails, the node goes on trying.
        """
        question = self._askers.find(sender, message_id) if withdraw else None
        if question is None:
            return await self._fetch_receipt(sender, message_id, deadline, withdraw=withdraw)
        self._askers.note_withdrawal(question)
        try:
            receipt = await self._fetch_receipt(sender, message_id, deadline, withdraw=True)
            if is_withdrawn(receipt) and receipt.facts:
                self._askers.drop(question)
        finally:
            self._askers.end(question)
        if self._askers.has(question):
            await self._askers.store()
        return receipt

    async def _fetch_receipt(
        self, sender: Sender, message_id: str, deadline: float, *, withdraw: bool
    ) -> results.ReceiptReport:
        found = await self._look_up(sender, message_id, deadline, withdraw=withdraw)
        if isinstance(found, Crossing):
            if withdraw:
                return await self._held.withdraw(found, deadline)
            return await self._pipeline.deliveries.remote.receipt(found, deadline)
        if found is not None:
            return found
        sent = await self._pipeline.repeats.by_id(message_id)  # it is being written, or was never filed
        if sent is None:
            raise unknown(message_id)
        states = {IntentState.FILED: ReceiptState.FILED, IntentState.NOT_FILED: ReceiptState.NOT_FILED}
        state = states.get(await self._pipeline.repeats.state(sent), ReceiptState.UNKNOWN)
        return results.ReceiptReport(id=message_id, state=state, address=sent.address, facts=[])

    async def _look_up(
        self, sender: Sender, message_id: str, deadline: float, *, withdraw: bool
    ) -> Crossing | results.ReceiptReport | None:
        """Return the record of a message for another node, or else its receipt if this node has it."""

        def look_up() -> Crossing | results.ReceiptReport | None:
            sent_away = self._messages.sent_away(sender, message_id)
            return sent_away or self._messages.facts(sender, message_id, withdraw=withdraw)

        return await in_thread(look_up, deadline - trio.current_time(), self._threads)

    async def will_not_run(self, new: Outgoing, earlier: Dispatch) -> bool:
        """Check whether it is certain that the earlier attempt of a retried message will never run."""
        with suppress(SotbusError):
            receipt = await self.receipt(new.sender, earlier.message_id, new.deadline)
            return receipt.state == ReceiptState.WILL_NOT_RUN
        return False

    async def has_news(self, typed_id: str) -> bool:
        """Check whether a question's recipient, on whichever node, has finished without replying or is paused."""
        async with self._spacing:
            await trio.sleep(SPACING_S)

        def look_up() -> Crossing | bool:
            message_id = self._messages.canonical(typed_id)
            if crossing := self._messages.receipts.crossings.own(message_id):
                return crossing
            entry = self._messages.find(message_id)
            if entry is not None and self._fates.is_paused(entry):
                return True
            return self._fates.has_turn_ended(message_id) and not self._has_reply(message_id)

        with suppress(SotbusError):
            found = await in_thread(look_up, FEDERATED_S, self._threads)
            if not isinstance(found, Crossing):
                return found
            receipt = await self._pipeline.deliveries.remote.receipt(found, trio.current_time() + FEDERATED_S)
            return has_turn_ended(receipt) or is_paused(receipt)
        return False

    def _has_reply(self, message_id: str) -> bool:
        """Check whether a question in this node's mailboxes has been answered. This blocks."""
        question = self._messages.find(message_id)
        responses = self._messages.receipts.responses(question, fresh=True) if question else []
        return any(fact.state == ReceiptState.REPLIED for fact in responses)

    def forget(self, sender: Sender, message_id: str) -> None:
        """Leave a sender's question standing after its wait, because it has a reply or is for an agent."""
        question = self._askers.find(sender, message_id)
        if question is not None:
            self._askers.drop(question)

    def keep_withdrawing(self, sender: Sender, message_id: str) -> None:
        """Go on with another node's withdrawal, which could not be stored beside its mailbox."""
        self._askers.add_ended(sender, message_id)

    def note_filed(self, new: Outgoing, _: Dispatch) -> None:
        """Forget the question that a message answers."""
        if new.replied_to is not None:
            self._askers.forget(new.replied_to.message_id)

    async def end_waits(self, request: EndWaitsRequest, _: Caller, bound_s: float) -> None:
        """End some waits. Only their askers know their IDs. *Durability*: synced if the store can be written."""

        async def try_once(question: AskedQuestion) -> None:
            with suppress(SotbusError):
                await self._withdraw_here(question)

        for wait_id in request.wait_ids:
            check_wait_id(wait_id)
        self._askers.end_waits(request.wait_ids)
        with trio.move_on_after(bound_s / 2):
            await self._askers.look()
            await self._askers.store()
            if request.wait_ids:  # an asker need not wait, and each would repeat the attempts for all others
                return
            async with trio.open_nursery() as nursery:
                for question in self._askers.list_ended():
                    nursery.start_soon(try_once, question)

    async def run(self) -> None:
        """Watch the askers, and withdraw the questions whose waits have ended, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_askers)
            while True:
                ended = await self._askers.take_ended()
                nursery.start_soon(self._askers.store)
                for question in ended:
                    nursery.start_soon(self._withdraw, question)

    async def _watch_askers(self) -> None:
        while True:
            await self._askers.wait_for_asker()
            await trio.sleep(LOOK_S)
            await self._askers.look()

    async def _withdraw(self, question: AskedQuestion) -> None:
        """Withdraw a question from this node's mailboxes, however long that takes, or pass it on to the courier."""
        began = trio.current_time()
        while self._askers.has(question):
            pause_s = RETRY_S
            with TaskStep(f"the withdrawal of {question.message_id}"), suppress(SotbusError):
                found = await self._withdraw_here(question)
                if isinstance(found, Crossing):
                    await self._withdraw_there(question, found)
                    return
                if found is None:
                    missing_s = trio.current_time() - began
                    pause_s = max(RETRY_S, missing_s / 4)
                    if missing_s > UNFILED_S:
                        self._askers.drop(question)
            if self._askers.has(question):
                await trio.sleep(pause_s)

    async def _withdraw_here(self, question: AskedQuestion) -> Crossing | results.ReceiptReport | None:
        """Try once to withdraw a question from this node's mailboxes, and forget it if that succeeds.

        Return what :meth:`_look_up` has found, or None if there is nothing left to do. *Errors*: SotbusError.
        """
        async with self._room:
            if not self._askers.has(question):
                return None
            deadline = trio.current_time() + FEDERATED_S
            found = await self._look_up(question.sender, question.message_id, deadline, withdraw=True)
        if isinstance(found, results.ReceiptReport) and is_withdrawn(found):
            self._askers.drop(question)
        return found

    async def _withdraw_there(self, question: AskedQuestion, crossing: Crossing) -> None:
        """Send a withdrawal at once, since a stalled link may still have its question. The courier repeats it."""
        with suppress(SotbusError):
            if is_withdrawn(await self._held.withdraw(crossing, trio.current_time() + FEDERATED_S)):
                self._askers.drop(question)
        if self._askers.has(question) and not self._held.hold_withdrawal(question, crossing):
            self._askers.drop(question)
