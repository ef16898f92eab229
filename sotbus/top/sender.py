"""The person at the screen as a sender. Watching joins nothing; the first send takes a handle."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from sotbus import aio
from sotbus.bus.program import client_maker
from sotbus.bus.values import Message
from sotbus.comm.session import membership
from sotbus.errors import SlotTaken

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.bus.values import Sent

MOST_NAMES = 20
"""How many numbered handles are tried while other copies of top hold the earlier ones."""


def _ignore(_: object) -> None:
    """Output would disturb the screen."""


class Sender:
    """``handle`` is empty until the first send. :param name: the handle to take; ``NAME-2``, ... if that is held."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.handle = ""
        self._bus: aio.Bus | None = None
        self._in_order = asyncio.Lock()

    async def send(self, address: str, text: str) -> Sent:
        """*Errors*: as :meth:`sotbus.Bus.send`."""
        async with self._in_order:
            return await (await self._opened()).send(address, text)

    async def reply(self, message_id: str, text: str) -> Sent:
        """Reply in the thread of a message that this sender received. *Errors*: as :meth:`sotbus.Bus.reply`."""
        received = Message("", "", "", "", "", False, {"sotbus": {"id": message_id, "origin": {}}})
        async with self._in_order:
            return await (await self._opened()).reply(received, text)

    async def mark_read(self, shown: int) -> None:
        """Mark its mail as read, unless there is more of it than the ``shown`` unread messages."""
        try:
            async with (await self._opened()).poll() as messages:
                if sum(one.unread for one in messages) > shown:
                    raise _NotAllShown
        except _NotAllShown:
            pass

    async def aclose(self, show: Callable[[Message], object] = _ignore) -> None:
        """Pass on the mail that is still unread, since the next run is another session. *Errors*: SotbusError."""
        if self._bus is not None:
            async with self._bus, self._bus.poll() as messages:
                for one in messages:
                    if one.unread:
                        show(one)

    def leave(self) -> None:
        """Release the handle, if one was taken. *Errors*: SotbusError."""
        if self.handle:
            membership.leave(
                client_maker(name=self.handle, comm_home=None, config=None, project=None, notify=_ignore)()
            )

    async def _opened(self) -> aio.Bus:
        number = 1
        while self._bus is None:
            try:
                name = self.name if number == 1 else f"{self.name}-{number}"
                self._bus = await aio.open_bus(name, notify=_ignore)
            except SlotTaken:
                if (number := number + 1) > MOST_NAMES:
                    raise
        self.handle = self._bus.handle
        return self._bus


class _NotAllShown(Exception):
    """Leaves a poll without moving the cursor."""
