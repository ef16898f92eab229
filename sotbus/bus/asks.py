"""The ``ask`` calls of one bus, so that its readers can tell which replies those calls have returned.

A reply reaches the mailbox before ``ask`` can mark it there. A reader of the same bus may find it in between.
"""

from __future__ import annotations

from collections import deque
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

import trio

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.bus.values import Message

SETTLE_S = 5.0
"""How long a reader waits for an ``ask`` to fetch its reply, in seconds. That is slow only if the node is down."""

RETURNED_KEPT = 1024
"""Number of returned replies that are remembered. Older ones are recognised by their marks on disk."""


@dataclass(eq=False)
class Ask:
    """A call of ``ask`` or ``gather`` in progress, with the IDs of the questions whose replies it waits for.

    ``sends`` counts its sends in progress, whose questions' IDs the node has not yet reported.
    """

    question_ids: set[str] = field(default_factory=set)
    sends: int = 0


class Asks:
    """The calls of ``ask`` in progress, and the replies that the latest ones have returned. Trio thread only."""

    def __init__(self) -> None:
        self._open: set[Ask] = set()
        self._returned: deque[str] = deque(maxlen=RETURNED_KEPT)
        self._repeats: deque[tuple[str | None, str]] = deque(maxlen=RETURNED_KEPT)
        self._changed = trio.lowlevel.ParkingLot()

    def begin(self, ask: Ask) -> None:
        """Register a call, before its question is sent."""
        self._open.add(ask)

    def end(self, ask: Ask, reply: Message | None = None) -> None:
        """Record the end of a call, with the reply that it returns. This may be repeated."""
        self._open.discard(ask)
        if reply is not None:
            self._returned.appendleft(reply.id)
        self._changed.unpark_all()

    @contextmanager
    def sending(self, ask: Ask) -> Iterator[None]:
        """Enclose a send of a call, up to the recording of its questions' IDs."""
        ask.sends += 1
        try:
            yield
        finally:
            ask.sends -= 1
            self._changed.unpark_all()

    def note_sent(self, ask: Ask, question_id: str, chosen_id: str | None) -> None:
        """Record the ID of a call's only question. It differs from the caller's choice if a key made it a repeat."""
        if chosen_id is not None and self.first_id(chosen_id) != question_id:
            self._repeats.appendleft((chosen_id, question_id))
        ask.question_ids.add(question_id)

    def first_id(self, message_id: str) -> str:
        """Return the ID of the question that a recent call with this ID has repeated, or else ``message_id``."""
        return next((first for chosen, first in self._repeats if chosen == message_id), message_id)

    def note_answered(self, ask: Ask, reply: Message) -> None:
        """Record a reply that a call will return, once its other questions are answered too."""
        ask.question_ids.discard(reply.re)
        self._returned.appendleft(reply.id)
        self._changed.unpark_all()

    async def settle(self, message: Message) -> Message:
        """Return a message, with ``unread`` false if ``ask`` has returned it. Wait for a call that is about to."""
        if not (message.unread and message.re):
            return message
        earlier = set(self._open)
        with trio.move_on_after(SETTLE_S):
            while message.id not in self._returned and _may_await(earlier & self._open, message):
                await self._changed.park()
        if message.id in self._returned:
            return replace(message, unread=False)
        return message


def _may_await(asks: set[Ask], reply: Message) -> bool:
    """Check whether a reply may be for one of these calls. It can arrive before the call knows its question's ID."""
    return any(ask.sends or reply.re in ask.question_ids for ask in asks)
