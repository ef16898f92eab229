"""The requests that wait for mail or for a reply. The pipeline's "filed" event ends their waits."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar
from weakref import WeakSet, WeakValueDictionary

import trio

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.core.send.questions import TrackedQuestion
    from sotbus.errors import SotbusError
    from sotbus.state.values import Dispatch, Outgoing

T = TypeVar("T")

REPLY = "reply"
"""The kind of topic that a request waits on for replies to a message.

A topic is a (kind, name) pair: ``(REPLY, message ID)``, or a mailbox's kind and key.
"""

LONGEST_WAIT_S = 60.0
"""Maximum seconds that one long poll lasts. A client that waits longer makes several."""

AT_ONCE_S = 0.05
"""Seconds for which the result of a question waits for a service's reply, which saves its asker a request."""

LOOK_EVERY_S = 5.0
"""Seconds between a long poll's checks for mail when nothing wakes it.

The checks are needed because a message that is written after its send timed out wakes nobody.
"""


class Waiters:
    """The long-poll requests that wait for mail. Trio thread only.

    Each waits on a topic: a mailbox, or the replies to a message. Topics ignore case, as typed message IDs do.

    ``may_miss`` is true once a send has had an unknown outcome: its line may be written later, without an event.
    ``has_news`` is :meth:`AskedQuestions.has_news`. Another node's verdict is no event here, so a wait for
    a reply asks for it, except in its first ``LOOK_EVERY_S``.
    """

    def __init__(self) -> None:
        self._events: WeakValueDictionary[tuple[str, str], trio.Event] = WeakValueDictionary()
        self._final: WeakSet[trio.Event] = WeakSet()
        self._closed = False
        self._brief: set[object] = set()  # the askers in reply_at_once()
        self.may_miss = False
        self.has_news: Callable[[str], Awaitable[bool]] | None = None

    def next(self, kind: str, name: str) -> trio.Event:
        """Return an event that is set when the next message arrives for a mailbox, or the next reply to a message.

        Get the event before checking for mail, so that a message that arrives in between is not missed.
        """
        return self._events.setdefault((kind, name.lower()), trio.Event())

    def is_awaited(self, reply: Outgoing) -> bool:
        """Check whether a request is waiting for a reply to the message that this one answers."""
        return (REPLY, str(reply.fields["re"]).lower()) in self._events

    def filed(self, new: Outgoing, sent: Dispatch) -> None:
        if not self._events:
            return
        mailbox = (sent.kind, sent.mailbox)
        replies = (REPLY, str(new.fields.get("re", "")))
        for kind, name in (mailbox, replies):
            event = self._events.pop((kind, name.lower()), None)
            if event is not None:
                event.set()

    def failed(self, _: Outgoing, error: SotbusError) -> None:
        if error.outcome_unknown:
            self.may_miss = True

    def end(self, message_id: str) -> None:
        """End the waits for replies to a message, because it was returned or its recipient has finished."""
        event = self._events.pop((REPLY, message_id.lower()), None)
        if event is not None:
            self._final.add(event)
            event.set()

    def close(self) -> None:
        """Wake all requests that are waiting for mail, so that they return. Call this when the node is stopping."""
        self._closed = True
        for event in self._events.values():
            event.set()

    async def reply_at_once(self, message_id: str, question: TrackedQuestion, wait_s: float) -> bytes:
        """Return the first reply to a question if it comes within ``AT_ONCE_S`` and ``wait_s``, or else ``b""``.

        Only one of an asker's questions waits like this, since its connection carries only a few requests at a time.
        """
        asker = question.sender.recipient
        if not question.is_open or asker in self._brief or self._closed:
            return b""
        self._brief.add(asker)
        try:
            with trio.move_on_after(min(wait_s, AT_ONCE_S)):
                await self.next(REPLY, message_id).wait()
        finally:
            self._brief.remove(asker)
        return question.reply

    async def long_poll(
        self,
        topic: tuple[str, str],
        look: Callable[[], Awaitable[T]],
        has_mail: Callable[[T], object],
        wait_s: float,
        disconnected: Callable[[], Awaitable[object]],
    ) -> T:
        """Call ``look`` repeatedly until it finds mail, and return its last result.

        The wait also ends when ``wait_s`` has passed, the client disconnects or the node stops.
        """
        kind, name = topic
        end = trio.current_time() + min(wait_s, LONGEST_WAIT_S)

        async def watch_caller() -> None:
            nonlocal end
            await disconnected()
            end = trio.current_time()
            nursery.cancel_scope.cancel()

        async def watch_recipient() -> None:
            if self.has_news is not None and await self.has_news(name):
                self.end(name)

        is_first_look = True
        while True:
            event = self.next(kind, name)
            found = await look()
            if has_mail(found) or self._closed or trio.current_time() >= end:
                return found
            async with trio.open_nursery() as nursery:
                nursery.cancel_scope.deadline = min(end, trio.current_time() + LOOK_EVERY_S)
                nursery.start_soon(watch_caller)
                if kind == REPLY and not is_first_look:
                    nursery.start_soon(watch_recipient)
                await event.wait()
                nursery.cancel_scope.cancel()
            if event in self._final:
                return found
            is_first_look = False
