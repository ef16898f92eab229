"""The operations behind ``sotbus held``. Any process of this user may ask, since it could open the store itself."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.errors import BadRequest
from sotbus.machine.text import bounded
from sotbus.machine.times import DAY_S
from sotbus.state.messages.lines import canonical_id, id_on_links
from sotbus.state.values import in_thread
from sotbus.supervision.held import wording
from sotbus.wire import message, results
from sotbus.wire.receipts import ReceiptState, ReturnReason
from sotbus.wire.resolve.errors import NotFound
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from sotbus.core.send.held import HeldMail, HeldQueue
    from sotbus.links.view import View
    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.state.messages.held_table import HeldLetter, ReturnRecord
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.values import Caller
    from sotbus.supervision.held.returns import Returns
    from sotbus.wire.operations import CancelHeldRequest, HeldRequest

PAGE = 100
"""Maximum number of messages that one request reads or cancels."""

RETURNED_LISTED = 20
"""Number of the last day's returned messages that the list ends with."""

CANCELLED = "somebody ran 'sotbus held cancel'"


class HeldService:
    """The handlers of the requests that list and cancel held mail."""

    def __init__(self, auth: Authenticator, held: HeldMail, receipts: Receipts, returns: Returns, nodes: View) -> None:
        self.mail = held
        self._auth = auth
        self._table = receipts.held
        self._node = receipts.node
        self._returns = returns
        self._nodes = nodes
        self._threads = trio.CapacityLimiter(2)

    async def list_mail(self, request: HeldRequest, caller: Caller, bound_s: float) -> results.HeldPage:
        """Return one page of the held mail, oldest first. The last page ends with the recent returns."""
        await in_thread(partial(self._auth.check_on_host, caller), bound_s, self._threads)
        whys = {(queue.peer, queue.node): queue.why for queue in self.mail.queues}
        hints = self.mail.remedies()

        def read() -> tuple[list[results.HeldEntry], int]:
            letters = self._table.listed(request.after, PAGE)
            entries = [
                _held(letter, whys.get((letter.record.peer, letter.record.node), ""), hints.get(letter.record.peer, ""))
                for letter in letters
            ]
            if len(letters) == PAGE:
                return entries, letters[-1].record.number
            return [*entries, *map(_returned, self._table.returned(time.time() - DAY_S, RETURNED_LISTED))], 0

        entries, after = await in_thread(read, bound_s, self._threads)
        wanted = [entry for entry in entries if self._is_selected(request.node, entry.to.rpartition("@")[2])]
        return results.HeldPage(messages=wanted, next=after)

    async def cancel(self, request: CancelHeldRequest, caller: Caller, bound_s: float) -> results.HeldPage:
        """Return one held message to its sender, or one page of them. An attempt in progress is awaited.

        *Durability*: synced before the response.
        *Errors*: NotFound for an ID that is not held.
        """
        if bool(request.id) == request.everything:
            raise BadRequest("cancel_held: give either 'id' or 'everything'")
        await in_thread(partial(self._auth.check_on_host, caller), bound_s, self._threads)
        for queue in list(self.mail.queues):
            if not self._is_selected(request.node, queue.node):
                continue
            find = partial(self._find, queue, request.id)
            if await in_thread(find, bound_s, self._threads):  # so that only this queue's attempt is awaited
                async with queue.lock:
                    letters = await in_thread(find, bound_s, self._threads)
                    returned = await self._returns.give_back(queue, letters, ReturnReason.CANCELLED, CANCELLED)
                queue.changed.set()
                if returned:
                    return results.HeldPage(messages=list(map(_returned, returned)))
        if request.id:
            hint = "it may have been delivered or returned; run 'sotbus held' to list what waits"
            raise NotFound(f"message {bounded(request.id)} is not held on this node", hint=hint)
        return results.HeldPage(messages=[])

    def _find(self, queue: HeldQueue, typed: str) -> list[HeldLetter]:
        """Return a queue's message with the ID ``typed``, or without an ID its first page of messages."""
        if not typed:
            return self._table.next_for(queue.peer, queue.node, 0, (), PAGE)

        def find(message_id: str) -> list[HeldLetter]:
            return self._table.find(id_on_links(message_id, self._node))

        found = find(canonical_id(typed, lambda message_id: bool(find(message_id))))
        return [letter for letter in found if (letter.record.peer, letter.record.node) == (queue.peer, queue.node)]

    def _is_selected(self, selector: str, node: str) -> bool:
        if not selector:
            return True
        if known := self._nodes.select(selector):
            return node in known
        return self._nodes.spokes.is_same(selector, node)


def _held(letter: HeldLetter, why: str, hint: str) -> results.HeldEntry:
    record = letter.record
    sender = StoredMessage.parse_or_empty(letter.line).sender
    entry = results.HeldEntry(
        id=letter.crossing.message_id,
        state=ReceiptState.HELD,
        to=record.address,
        at=message.stamp(record.at),
        detail=why,
    )
    entry.update({"from": sender}, text=wording.start_of(letter), until=message.stamp(record.until))
    if letter.crossing.name:
        entry["to_name"] = letter.crossing.name
    if hint:
        entry["hint"] = hint
    return entry


def _returned(returned: ReturnRecord) -> results.HeldEntry:
    at = message.stamp(returned.at)
    entry = results.HeldEntry(
        id=returned.message_id, state=ReceiptState.RETURNED, to=returned.address, at=at, detail=returned.detail
    )
    entry.update({"from": returned.sender}, reason=returned.reason)
    return entry
