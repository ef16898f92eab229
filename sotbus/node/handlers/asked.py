"""The sender's side of a question: its receipt from whichever node has it, and its withdrawal.

An asker withdraws its question itself. The node does so for one whose process has died.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

import trio

from sotbus.client.questions import has_turn_ended
from sotbus.errors import SotbusError
from sotbus.state.messages.crossings import Crossing
from sotbus.state.messages.messages import unknown
from sotbus.state.messages.receipts import REPLIED
from sotbus.state.store.store import FILED, NOT_FILED
from sotbus.state.values import FEDERATED_S, in_thread
from sotbus.wire import results
from sotbus.wire.deadline import Moment
from sotbus.wire.resolve.local import SERVICE

if TYPE_CHECKING:
    from sotbus.core.send.pipeline import Pipeline
    from sotbus.machine.process_watch import CallingProcess, Processes
    from sotbus.state.messages.fates import Fates
    from sotbus.state.messages.messages import MessageQueries
    from sotbus.state.values import Dispatch, Outgoing, Sender

LOOK_S = 0.2
"""Seconds between two checks of the askers' processes, while any question is open."""

MAX_WATCHED = 10_000
"""Number of open questions whose askers are watched. The oldest is left to its deadline."""

SPACING_S = 0.05
"""Minimum seconds between two checks for a turn's end. This bounds their cost while many wait for a slow service."""

THREADS = 4


class _Asker(NamedTuple):
    sender: Sender
    pid: int
    start: str


class AskedQuestions:
    """The receipts of sent messages, and the questions whose askers wait. Trio thread only."""

    def __init__(self, pipeline: Pipeline, messages: MessageQueries, fates: Fates, processes: Processes) -> None:
        self._fates = fates
        self._spacing = trio.Lock()
        self._pipeline = pipeline
        self._messages = messages
        self._processes = processes
        self._askers: dict[str, _Asker] = {}
        self._added = trio.lowlevel.ParkingLot()
        self._threads = trio.CapacityLimiter(THREADS)

    async def receipt(
        self, sender: Sender, message_id: str, deadline: float, *, withdraw: bool = False
    ) -> results.Receipt:
        """Return the receipt of a message that ``sender`` has sent or received. *Errors*: SotbusError.

        :param withdraw: first end the time in which a service may begin it.
        """

        def look_up() -> Crossing | results.Receipt | None:
            sent_away = self._messages.sent_away(sender, message_id)
            return sent_away or self._messages.facts(sender, message_id, withdraw=withdraw)

        if withdraw:
            self.forget(message_id)
        found = await in_thread(look_up, deadline - trio.current_time(), self._threads)
        if isinstance(found, Crossing):
            if withdraw and self._pipeline.held is not None:
                await self._pipeline.held.set_deadline(found, Moment.now(), deadline)
            return await self._pipeline.deliveries.remote.receipt(found, deadline, withdraw=withdraw)
        if found is not None:
            return found
        sent = await self._pipeline.repeats.by_id(message_id)  # it is being written, or was never filed
        if sent is None:
            raise unknown(message_id)
        state = {FILED: "filed", NOT_FILED: "not filed"}.get(await self._pipeline.repeats.state(sent), "unknown")
        return results.Receipt(id=message_id, state=state, address=sent.address, facts=[])

    async def will_not_run(self, new: Outgoing, earlier: Dispatch) -> bool:
        """Check whether it is certain that the earlier attempt of a retried message will never run."""
        with suppress(SotbusError):
            receipt = await self.receipt(new.sender, earlier.message_id, new.deadline)
            return receipt.state == results.WILL_NOT_RUN
        return False

    async def has_turn_ended(self, typed_id: str) -> bool:
        """Check whether a question's recipient, on whichever node, is known to have finished without replying."""
        async with self._spacing:
            await trio.sleep(SPACING_S)

        def look_up() -> Crossing | bool:
            message_id = self._messages.canonical(typed_id)
            if crossing := self._messages.receipts.crossings.own(message_id):
                return crossing
            return self._fates.has_turn_ended(message_id) and not self._has_reply(message_id)

        with suppress(SotbusError):
            found = await in_thread(look_up, FEDERATED_S, self._threads)
            if not isinstance(found, Crossing):
                return found
            if found.kind != SERVICE:
                deadline = trio.current_time() + FEDERATED_S
                return has_turn_ended(await self._pipeline.deliveries.remote.receipt(found, deadline))
        return False

    def _has_reply(self, message_id: str) -> bool:
        """Check whether a question in this node's mailboxes has been answered. This blocks."""
        question = self._messages.find(message_id)
        responses = self._messages.receipts.responses(question, fresh=True) if question else []
        return any(fact.state == REPLIED for fact in responses)

    def watch(self, sender: Sender, message_id: str, process: CallingProcess | None) -> None:
        """Withdraw a question if the process that waits for its reply dies."""
        if process is None or not process.pid:
            return
        self._askers[message_id] = _Asker(sender, process.pid, process.start)
        if len(self._askers) > MAX_WATCHED:
            del self._askers[next(iter(self._askers))]
        self._added.unpark_all()

    def forget(self, message_id: str) -> None:
        """Stop watching a question's asker."""
        self._askers.pop(message_id, None)

    async def run(self) -> None:
        """Withdraw the questions of dead askers, until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                if not self._askers:
                    await self._added.park()
                await trio.sleep(LOOK_S)
                for message_id, asker in list(self._askers.items()):
                    if not self._processes.is_alive(asker.pid, asker.start):
                        del self._askers[message_id]
                        nursery.start_soon(self._withdraw, asker.sender, message_id)

    async def _withdraw(self, sender: Sender, message_id: str) -> None:
        with suppress(SotbusError):  # its deadline remains
            await self.receipt(sender, message_id, trio.current_time() + FEDERATED_S, withdraw=True)
