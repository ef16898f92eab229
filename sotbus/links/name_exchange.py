"""The tasks that keep :class:`sotbus.links.known_names.KnownNames` current, on this node and on its peers.

A node lists a peer when their link comes up, and again when that peer says that its names have changed. Only the user's
own nodes are told of a change, since its time shows when somebody works.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.config.peers import Right
from sotbus.errors import SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.links.links import LIST_S
from sotbus.links.listing import list_node
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.listing import Filter, ListStatus
from sotbus.wire.peer_operations import PeerNamesChanged

if TYPE_CHECKING:
    from sotbus.links.links import Links
    from sotbus.state.sessions.directory import LocalRecipients
    from sotbus.state.sessions.registry_view import FolderView

SETTLE_S = 1.0
"""Seconds between a session's report and the check for new names. The reports within that time share one check."""

RELIST_S = 1.0
"""Minimum seconds between two lists of one peer."""


class NameExchange:
    """Both sides of the exchange. Use it in the trio thread."""

    def __init__(self, links: Links, folder: FolderView, recipients: LocalRecipients) -> None:
        self._links = links
        self._folder = folder
        self._recipients = recipients
        self._outdated: set[str] = set()
        self._wanted = trio.Event()

    def request_list(self, node: str) -> None:
        """Have a peer listed soon, if names are looked up there."""
        peer = self._links.federated.get(node)
        if peer is not None and (peer.in_view or peer.same_user):
            self._outdated.add(node)
            self._wanted.set()

    async def keep_listing(self) -> None:
        """List the requested peers, until cancelled. One that is slow delays no other."""
        running: set[str] = set()

        async def list_until_current(node: str) -> None:
            while node in self._outdated:
                self._outdated.discard(node)
                await self._list(node)
                await trio.sleep(RELIST_S)
            running.discard(node)

        async with trio.open_nursery() as nursery:
            while True:
                for node in self._outdated - running:
                    running.add(node)
                    nursery.start_soon(list_until_current, node)
                self._wanted = trio.Event()
                await self._wanted.wait()

    async def _list(self, node: str) -> None:
        if not self._links.is_up(node):
            return
        listing = await list_node(
            self._links, node, trio.current_time() + LIST_S, wanted=Filter(ListStatus.LIVE, down=True)
        )
        if listing.answer.status == QueryStatus.OK and node in self._links.federated:
            self._links.known_names.note_all(node, listing.claims())

    async def keep_announcing(self) -> None:
        """Tell the user's other nodes whenever this node's handles or services have changed, until cancelled."""
        announced: set[tuple[str, ...]] | None = None
        changed = self._folder.next_change()
        while True:
            await changed.wait()
            await trio.sleep(SETTLE_S)
            changed = self._folder.next_change()
            if not any(peer.same_user for peer in self._links.federated.values()):
                announced = None
                continue
            with suppress(OSError, SotbusError):  # sends report a folder that cannot be read
                names = await self._read_own_names()
                if names != announced:
                    announced = names
                    await self._announce()

    async def _read_own_names(self) -> set[tuple[str, ...]]:
        """Return this node's names in a form that also changes when a new session takes one."""
        snapshot = await self._folder.look()
        handles = {(handle, entry.instance, entry.joined) for handle, entry in Entry.items(snapshot.agents)}
        return {*handles, *((name,) for name in self._recipients.services)}

    async def _announce(self) -> None:
        async def tell(node: str) -> None:
            with suppress(SotbusError):  # it lists this node when the link returns
                await self._links.ask(node, PeerNamesChanged())

        async with trio.open_nursery() as nursery:
            for node, peer in self._links.federated.items():
                if peer.same_user and peer.may(Right.LIST) and peer.targets is None and self._links.is_up(node):
                    nursery.start_soon(tell, node)
