"""The selection of the feed's messages by a name, or by a thread."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.address import UUID, without_label
from sotbus.feed.naming import SHORT_ID
from sotbus.resolve.errors import NotFound
from sotbus.text import bounded
from sotbus.wire import message
from sotbus.wire.history import NO_END
from sotbus.wire.id_endings import choose_id, has_ending

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.feed.entry import FeedEntry
    from sotbus.feed.naming import Naming, Party
    from sotbus.feed.reader import FeedReader
    from sotbus.wire.history import Bearer


def split_name(typed: str) -> tuple[str, str]:
    """Return the name in an address of any form that sotbus prints, and its node selector or ``""``."""
    name, _, selector = without_label(typed.removeprefix("@")).partition("@")
    return name, selector


class NameMatcher:
    """A test of whether a sender or recipient is the one that the user has named, in any of its conversations.

    :param typed: a name or an ID. Without ``@NODE``, it matches on every node.
    :param bearers: this node's sessions that have or had the name.
    """

    def __init__(self, naming: Naming, typed: str, bearers: Sequence[Bearer]) -> None:
        self._naming = naming
        self._name, self._selector = (part.lower() for part in split_name(typed))
        self._ids = {bearer.id for bearer in bearers}
        self._periods = [
            (bearer.handle, message.stamp(bearer.since), "~" if bearer.until == NO_END else message.stamp(bearer.until))
            for bearer in bearers
            if bearer.handle.lower() not in ("", self._name)  # the name is its label
        ]

    def has_sent(self, entry: FeedEntry) -> bool:
        return self._matches(self._naming.sender(entry), entry.ts)

    def has_received(self, entry: FeedEntry) -> bool:
        return self._matches(self._naming.recipient(entry), entry.ts)

    def _matches(self, party: Party, ts: str) -> bool:
        if self._selector and not self._is_selected(party.node or self._naming.here):
            return False
        session = party.address.partition("/")[0]
        names = (party.address, party.name, party.name.partition("/")[0], party.handle)
        if self._name in map(str.lower, filter(None, names)):
            return True
        if len(self._name) >= SHORT_ID and UUID.match(session) and session.startswith(self._name):
            return True
        if party.node:
            return False
        had_handle = any(party.address == handle and since <= ts <= until for handle, since, until in self._periods)
        return had_handle or session in self._ids

    def _is_selected(self, node: str) -> bool:
        forms = (node, node.rpartition(".")[2], self._naming.nickname(node))
        return self._selector in map(str.lower, forms)


def find_thread(reader: FeedReader, typed: str) -> str:
    """Return the thread of the message with this ID or ending. *Errors*: NotFound, Ambiguous, SotbusError."""

    def is_wanted(entry: FeedEntry) -> bool:
        return has_ending(entry.id, typed) or has_ending(entry.thread, typed)

    threads = {}
    with reader.search(is_wanted, None) as found:
        for entry in found:
            threads[entry.id] = threads[entry.thread] = entry.thread
    if thread := threads.get(choose_id(typed, threads)):
        return thread
    raise NotFound(
        f"no message on this box has an ID that ends with {bounded(typed)}",
        hint="run 'sotbus human feed' to see the IDs, or 'sotbus on BOX human feed' for another box",
    )
