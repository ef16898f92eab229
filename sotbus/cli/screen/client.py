"""The requests of ``sotbus top`` that the public :class:`sotbus.aio.Monitor` does not offer."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from sotbus.aio import Monitor
from sotbus.bus.feed.box_feed import read_events
from sotbus.client.inbox import InboxClient
from sotbus.client.pausing import change_all, change_one
from sotbus.client.show import overview_with_words
from sotbus.wire.actions import PauseAction
from sotbus.wire.feed import FeedQuery
from sotbus.wire.operations import DismissRequest

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.client.node import NodeClient
    from sotbus.client.own_boxes import BoxAnswer
    from sotbus.wire.results import Dismissal, Overview, PastMessage, Paused

T = TypeVar("T")

LATEST_MAIL = FeedQuery(most=100, cut=300)


class TopClient(Monitor):
    """A monitor that also reads the feed, pauses sessions and uses the person's inbox. *Errors*: SotbusError."""

    async def overview(self) -> Overview:
        """Return the overview with the agents' last words and requests, which are only for the person."""
        return await self._call(overview_with_words)

    async def feed(self) -> list[PastMessage]:
        """Return the latest messages of this box, oldest first."""
        return await self._call(_read_feed)

    async def pause(self, action: PauseAction, address: str = "") -> list[BoxAnswer[Paused]]:
        """Do ``pause`` or ``resume`` to one session, or without an address to all agents on the user's boxes."""
        if address:
            return await self._call(lambda node: change_one(node, action, address))
        return await self._call(lambda node: change_all(node, action))

    async def dismiss(self, name: str) -> Dismissal:
        """Take an ended agent of this box off the list of what needs the person."""
        return await self._call(lambda node: node.call(DismissRequest(name)))

    async def inbox(self, work: Callable[[InboxClient], T]) -> T:
        """Call ``work`` with the client of the person's inbox in a thread, and return its result."""
        return await self._call(lambda node: work(InboxClient(node)))


def _read_feed(node: NodeClient) -> list[PastMessage]:
    return [event.row.message for event in read_events(node.call, LATEST_MAIL) if event.row]
