"""Two subscribers of the "filed" event: the node's counters, and requests that wait for mail. For the trio thread."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, TypeVar
from weakref import WeakValueDictionary

import trio

from sotbus.errors import FilingFailed, PluginError
from sotbus.node.log.rate import Rate
from sotbus.resolve.local import HERE
from sotbus.text import bounded

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.errors import SotbusError
    from sotbus.node.send.outgoing import Dispatch, Outgoing

T = TypeVar("T")

REPLY = "reply"
"""With a message ID, the topic of its replies. A mailbox's topic is its kind and key."""

LONGEST_WAIT_S = 60.0

LOOK_EVERY_S = 5.0
"""How often a waiter looks without an event. A line that is written after its send timed out has none."""


class Counters:
    """Counts sends by outcome. :param warn: logs a failure that is not the sender's fault."""

    def __init__(self, warn: Callable[..., object]) -> None:
        self.outcomes: Counter[str] = Counter()
        self.rate = Rate()
        self._warn = warn

    def filed(self, _: Outgoing, sent: Dispatch) -> None:
        self.outcomes["filed" if sent.node == HERE else "filed elsewhere"] += 1
        self.rate.note()

    def failed(self, new: Outgoing, error: SotbusError) -> None:
        self.outcomes[error.code] += 1
        self.rate.note()
        if error.code in (FilingFailed.code, PluginError.code):
            self._warn("filing failed", handle=bounded(new.to.removeprefix("@")), code=error.code, error=str(error))


class Waiters:
    """Wakes requests by topic. Case is ignored, since a message ID may be typed in any.

    ``may_miss`` is true once a send has had an unknown outcome: its line may be written later, without an event.
    """

    def __init__(self) -> None:
        self._events: WeakValueDictionary[tuple[str, str], trio.Event] = WeakValueDictionary()
        self._closed = self.may_miss = False

    def next(self, kind: str, name: str) -> trio.Event:
        """An event that the topic's next message sets. Get it before looking, so that no message is missed."""
        return self._events.setdefault((kind, name.lower()), trio.Event())

    def filed(self, new: Outgoing, sent: Dispatch) -> None:
        if not self._events:
            return
        for kind, name in ((sent.kind, sent.mailbox), (REPLY, str(new.fields.get("re", "")))):
            if (event := self._events.pop((kind, name.lower()), None)) is not None:
                event.set()

    def failed(self, _: Outgoing, error: SotbusError) -> None:
        self.may_miss |= error.outcome_unknown

    def close(self) -> None:
        """End every wait: the node is stopping."""
        self._closed = True
        for event in self._events.values():
            event.set()

    async def long_poll(
        self,
        topic: tuple[str, str],
        look: Callable[[], Awaitable[T]],
        has_mail: Callable[[T], object],
        wait_s: float,
        disconnected: Callable[[], Awaitable[object]],
    ) -> T:
        """The result of ``look`` once it has mail, the time is up, the caller has gone or the node stops."""
        end = trio.current_time() + min(wait_s, LONGEST_WAIT_S)

        async def watch_caller() -> None:
            nonlocal end
            await disconnected()
            end = trio.current_time()
            nursery.cancel_scope.cancel()

        while True:
            event = self.next(*topic)
            found = await look()
            if has_mail(found) or self._closed or trio.current_time() >= end:
                return found
            async with trio.open_nursery() as nursery:
                nursery.cancel_scope.deadline = min(end, trio.current_time() + LOOK_EVERY_S)
                nursery.start_soon(watch_caller)
                await event.wait()
                nursery.cancel_scope.cancel()
