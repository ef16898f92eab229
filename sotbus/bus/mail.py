"""The messages of a session's mailboxes as one asynchronous iterator."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import trio

from sotbus.comm.own_mail import merged
from sotbus.errors import InboxBusy

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.bus.correspondence import Correspondence
    from sotbus.bus.values import Message
    from sotbus.bus.workers import Reader
    from sotbus.runtime.mount_limits import Worker
    from sotbus.runtime.watch import Watches

BUSY_PAUSE_S = 0.2
"""Pause before reading an inbox again whose lock was held past its bound; a release makes no event to wait for."""


class Mail:
    """The asynchronous iterator of :meth:`Bus.messages`; for one task at a time. It ends when its bus is closed."""

    def __init__(
        self, bus: Correspondence, readers: Sequence[Reader], worker: Worker, watch: Watches, used: Callable[[], None]
    ) -> None:
        self._bus = bus
        self._readers = readers
        self._worker = worker
        self._watch = watch
        self._used = used

    def __aiter__(self) -> Mail:
        return self

    async def __anext__(self) -> Message:
        busy = False
        while not self._watch.closed:
            try:
                await self._worker.run(self._step)
            except InboxBusy as error:
                if not busy:
                    self._readers[0].client.notify(f"note: {error}")
                busy = True
                await trio.sleep(BUSY_PAUSE_S)
                continue
            ready = [reader for reader in self._readers if reader.queue]
            if ready:
                reader = next(merged(([one] for one in ready), lambda one: one.queue[0].message.raw))
                reader.shown = reader.queue.popleft()
                self._used()
                return replace(reader.shown.message, bus=self._bus)
            try:
                await self._watch.wait()
            except trio.ClosedResourceError:
                break
        raise StopAsyncIteration

    def _step(self) -> None:
        for reader in self._readers:
            reader.step()

    def close(self) -> None:
        """End the iteration; the message that is being handled will come again."""
        self._watch.close()
