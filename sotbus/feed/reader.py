"""The search of a box's mail, newest first, in its mailboxes and in its node's store."""

from __future__ import annotations

import heapq
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING

from sotbus.errors import SotbusError
from sotbus.feed.entry import parse_filed, parse_stored
from sotbus.feed.mailbox_files import MailFolder
from sotbus.feed.sorter import Sorter
from sotbus.wire import message
from sotbus.wire.history import AWAY, KEPT, NO_END, StoredMailRequest

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Iterator, Mapping

    from sotbus.comm.session.client import Client
    from sotbus.feed.entry import FeedEntry
    from sotbus.wire.history import StoredPage

SORTED_MAILBOXES = 500
"""Number of the most recently written mailboxes that are read in that order."""

OUT_OF_ORDER = 20
"""Number of consecutive lines that must be too old before the rest of a mailbox is skipped. Writers' clocks differ."""


class FeedReader:
    """The reader of all mail that a box has filed or sent away. It blocks, and marks nothing as read.

    :param node: the name of the box's node.
    :param clients: a client of the folder of each kind of mailbox.
    :param read_store: answers a request for the node's stored mail, or returns None if the node cannot be asked.
    :param warn: gets the error of each mailbox that is left out, because it is locked or unreadable.
    """

    def __init__(
        self,
        node: str,
        clients: Mapping[str, Client],
        read_store: Callable[[StoredMailRequest], StoredPage | None],
        warn: Callable[[SotbusError], None],
    ) -> None:
        self.node = node
        self.folders = [MailFolder(kind, client) for kind, client in clients.items()]
        self.read_store = read_store
        self.warn = warn

    @contextmanager
    def search(self, is_wanted: Callable[[FeedEntry], bool], most: int | None, since: str = "") -> Iterator[Sorter]:
        """Give the last ``most`` wanted messages, or all of them. No mailbox is opened that can only have older ones.

        :param since: a time stamp before which no message is wanted.

        *Errors*: SotbusError if a folder cannot be listed.
        """
        with closing(Sorter(most)) as found:

            def collect(newest_first: Iterable[FeedEntry], latest: str = "~") -> None:
                too_old = 0
                for entry in newest_first:
                    at = min(entry.sort_key, latest)
                    if at >= found.floor and entry.ts >= since:
                        too_old = 0
                        if is_wanted(entry):
                            found.add(at, entry)
                    elif entry.ts:
                        too_old += 1
                    if too_old == OUT_OF_ORDER:
                        return

            for kind in (KEPT, AWAY):
                collect(self.stored_backwards(kind))
            for latest, folder, stem in self._list_mailboxes(lambda: max(found.floor, since)):
                with closing(self._filed_backwards(folder, stem)) as entries:
                    collect(entries, latest)
            yield found

    def stored_backwards(self, kind: str) -> Iterator[FeedEntry]:
        """Yield the mail of one kind in the node's store, newest first."""
        position = NO_END
        while (page := self.read_store(StoredMailRequest(kind, position, backwards=True))) is not None:
            yield from filter(None, map(parse_stored, page.lines))
            if not page.more:
                return
            position = page.next

    def _list_mailboxes(self, floor: Callable[[], str]) -> Iterator[tuple[str, MailFolder, str]]:
        """Yield each mailbox that can have a line from ``floor()`` on, with the latest time stamp that it can have.

        The newest come first, since they raise the floor. The others are not sorted, which keeps memory bounded.
        """
        newest = heapq.nlargest(SORTED_MAILBOXES, self._scan(), key=lambda mailbox: mailbox[0])
        for latest_s, folder, stem in newest:
            if (latest := message.stamp(latest_s)) < floor():
                return
            yield latest, folder, stem
        if len(newest) < SORTED_MAILBOXES:
            return
        done = {(folder, stem) for _, folder, stem in newest}
        for latest_s, folder, stem in self._scan():
            if (folder, stem) not in done and (latest := message.stamp(latest_s)) >= floor():
                yield latest, folder, stem

    def _scan(self) -> Iterator[tuple[float, MailFolder, str]]:
        for folder in self.folders:
            for stem, status in folder.scan():
                yield folder.latest_s(status), folder, stem

    def _filed_backwards(self, folder: MailFolder, stem: str) -> Generator[FeedEntry]:
        try:
            with folder.open(stem) as mailbox:
                if mailbox is None:
                    return
                for offset, line in mailbox.backwards():
                    if (entry := parse_filed(line, folder.kind, stem, offset, self.node)) is not None:
                        yield entry
        except SotbusError as error:
            self.warn(error)
