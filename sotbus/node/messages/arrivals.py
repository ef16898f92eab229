"""Tells whoever waits for mail in this process that some was filed."""

from __future__ import annotations

from weakref import WeakValueDictionary

import trio


class Arrivals:
    """What is waited for, each by its kind and its name: a mailbox, or an anonymous sender's message. For the trio
    thread. Case is ignored, since a message ID may be typed in any.
    """

    def __init__(self) -> None:
        self._waited_for: WeakValueDictionary[tuple[str, str], trio.Event] = WeakValueDictionary()

    def next(self, kind: str, name: str) -> trio.Event:
        """An event that is set at the next arrival. Ask for it first, then look at what is there, then wait."""
        return self._waited_for.setdefault((kind, name.lower()), trio.Event())

    def note(self, kind: str, name: str) -> None:
        """Something was filed there."""
        event = self._waited_for.pop((kind, name.lower()), None)
        if event is not None:
            event.set()
