"""Sending from ``sotbus top`` without an inbox. Watching needs no handle; the first send joins the bus."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus import aio
from sotbus.bus.program import client_maker
from sotbus.bus.values import Message, make_message
from sotbus.cli.screen import unfinished
from sotbus.client.session import join
from sotbus.errors import SlotTaken
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.bus.values import Sent
    from sotbus.client.session.client import Client
    from sotbus.wire.results import PastMessage, SessionRow

MOST_NAMES = 20
"""Maximum number of handles (``NAME``, ``NAME-2``, ...) to try, since other ``sotbus top`` processes may hold some."""


def _ignore(_: object) -> None:
    """Discard a notice or message, since printing it would disturb the screen."""


def _client(handle: str) -> Client:
    return client_maker(name=handle, comm_home=None, config=None, project=None, notify=_ignore)()


class UserSender:
    """The bus session through which the user of ``sotbus top`` sends messages.

    ``handle`` is empty until the first message is sent, or until an earlier session is resumed.

    :param name: the handle to take. If another session holds it, ``NAME-2``, ``NAME-3`` and so on are tried.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.handle = ""
        self._names = [name, *(f"{name}-{number}" for number in range(2, MOST_NAMES + 1))]
        self._bus: aio.Bus | None = None
        self._in_order = asyncio.Lock()

    async def resume(self) -> None:
        """Resume the session of an earlier ``sotbus top`` that had the same name and exited with unread mail, if any.

        *Errors*: SotbusError, OSError.
        """
        for instance, handle in unfinished.remembered(_client(self.name)).items():
            if handle in self._names:
                with suppress(SlotTaken), unfinished.resuming(_client(handle), instance):
                    await self._join(handle)
                    return

    def owns(self, session: SessionRow) -> bool:
        """Check whether a row of the overview is this sender's."""
        return session.local and bool(session.handle) and session.handle == self.handle

    async def complete(self, history: Sequence[PastMessage]) -> list[PastMessage]:
        """Return the messages to show as the user's own mail, which are those of the session's history."""
        return list(history)

    async def send(self, address: str, text: str) -> Sent:
        """Send a message, joining first if necessary. *Errors*: as :meth:`sotbus.Bus.send`."""
        async with self._in_order:
            return await (await self._opened()).send(address, text)

    async def reply(self, message_id: str, text: str) -> Sent:
        """Reply in the thread of a message that this sender received. *Errors*: as :meth:`sotbus.Bus.reply`."""
        received = make_message(StoredMessage.of_fields({"id": message_id, "origin": {}}))
        async with self._in_order:
            return await (await self._opened()).reply(received, text)

    async def mark_read(self, shown: Sequence[PastMessage]) -> None:
        """Mark the user's mail as read.

        ``shown`` holds the unread messages that the user has seen. If the mailbox now has more unread messages than
        that, all of them stay unread.
        """
        try:
            async with (await self._opened()).poll() as messages:
                if sum(message.unread for message in messages) > len(shown):
                    raise _NotAllShown
        except _NotAllShown:
            pass

    async def aclose(self, show: Callable[[Message], object] = _ignore) -> None:
        """Pass each unread message to ``show``, mark the messages as read, and close the connection to the bus.

        If ``show`` raises an exception, the messages stay unread. *Errors*: SotbusError.
        """
        if self._bus is not None:
            async with self._bus, self._bus.poll() as messages:
                for message in messages:
                    if message.unread:
                        show(message)

    def leave(self) -> None:
        """Release the handle, if one was taken. *Errors*: SotbusError, OSError.

        If the session has unread mail, it is saved so that the next ``sotbus top`` can resume it and show the mail.
        """
        if self.handle:
            client = _client(self.handle)
            try:
                unfinished.remember(client, self.handle)
            finally:
                join.leave(client)

    async def _opened(self) -> aio.Bus:
        if self._bus is not None:
            return self._bus
        for name in self._names[:-1]:
            with suppress(SlotTaken):
                return await self._join(name)
        return await self._join(self._names[-1])

    async def _join(self, name: str) -> aio.Bus:
        self._bus = await aio.open_bus(name, notify=_ignore)
        self.handle = self._bus.handle
        return self._bus


class _NotAllShown(Exception):
    """An exception that aborts a poll, so that its messages stay unread."""
