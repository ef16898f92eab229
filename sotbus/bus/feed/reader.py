"""The search of past mail: in the mailboxes of one session, or in all those of a box and in its node's store.

Both give each message once, in the same order: that of each mailbox, merged by :attr:`FeedEntry.sort_key`.
"""

from __future__ import annotations

import heapq
from abc import ABC, abstractmethod
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import accumulate, groupby, islice
from operator import attrgetter
from typing import TYPE_CHECKING

from sotbus.bus.feed.entry import SUBAGENT, parse_filed, parse_stored
from sotbus.bus.feed.mailbox_files import MailFolder, messages_backwards
from sotbus.client.session.mailboxes import HANDLE, INSTANCE, SERVICE
from sotbus.errors import SotbusError
from sotbus.folder.mailbox.blocks import newlines_between
from sotbus.folder.mailbox.reader import open_history, open_own_history
from sotbus.wire import message
from sotbus.wire.history import AWAY, KEPT, NO_END, StoredMailRequest
from sotbus.wire.id_endings import choose_id, has_ending

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
    from contextlib import AbstractContextManager

    from sotbus.bus.feed.entry import FeedEntry
    from sotbus.bus.feed.scope import Scope
    from sotbus.bus.feed.sorter import Sorter
    from sotbus.client.session.client import Client
    from sotbus.client.session.mail import Mailbox
    from sotbus.folder.mailbox.reader import History
    from sotbus.wire.history import StoredPage

    Wanted = Callable[[FeedEntry], bool]

SORTED_MAILBOXES = 500
"""Number of the most recently written mailboxes that are read in that order."""

OUT_OF_ORDER = 20
"""Number of consecutive lines that must be too old before the rest of a mailbox is skipped. Writers' clocks differ."""

BURST = 1000
"""Maximum number of a mailbox's lines of one second that are held in memory to keep their order."""


class MailReader(ABC):
    """A reader of past mail. It blocks, and marks nothing as read. *Errors* of all methods: SotbusError."""

    @abstractmethod
    def search(
        self, is_wanted: Wanted, most: int | None, since: str = ""
    ) -> AbstractContextManager[Iterable[FeedEntry]]:
        """Give the last ``most`` wanted messages, or all of them, oldest first. Iterate over them only once.

        :param since: a time stamp before which ``is_wanted`` accepts nothing.
        """

    def find_thread(self, typed: str) -> str:
        """Return the thread of the message with this ID or ending, or ``""``. *Errors*: Refused if several have it."""

        def is_wanted(entry: FeedEntry) -> bool:
            return has_ending(entry.id, typed) or has_ending(entry.thread, typed)

        threads = {}
        with self.search(is_wanted, None) as found:
            for entry in found:
                threads[entry.id] = threads[entry.thread] = entry.thread
        return threads.get(choose_id(typed, threads), "")


class SessionReader(MailReader):
    """The reader of a scope's few mailboxes. It opens no other, and needs no node and no temporary file.

    Of a message's copies it gives the latest, since that is the one which may be unread.

    :param warn: gets each warning.
    """

    def __init__(self, scope: Scope, warn: Callable[[str], None]) -> None:
        self._scope = scope
        self._warn = warn

    @contextmanager
    def search(self, is_wanted: Wanted, most: int | None, since: str = "") -> Iterator[Iterable[FeedEntry]]:
        del since
        with ExitStack() as opened:
            polled = list(self._open(self._scope.polled, opened, is_polled=True))
            self._scope.polled.check(self._warn, has_mail=any(box.history.end for box in polled))
            streams = [box.read(is_wanted, most) for box in polled]
            copied: set[str] = set()
            later = polled
            for box in self._open(self._scope.related, opened, is_polled=False):
                copied = copied | {entry.key for each in later for entry in each.read(_is_copy, most)}
                streams.append(box.read(partial(_is_wanted_original, is_wanted, copied), most))
                later = [box]
            found = heapq.merge(*streams, key=attrgetter("sort_key"))
            yield list(found)[-most:] if most else found

    def read_numbered(self, most: int) -> list[tuple[int, FeedEntry]]:
        """Return the last messages of a scope that has one mailbox, each with the number of its line."""
        numbered = []
        with ExitStack() as opened:
            for box in self._open(self._scope.polled, opened, is_polled=True):
                number, offset = 1, 0
                for entry in box.read(lambda _: True, most):
                    number += newlines_between(box.history.fd, offset, entry.offset)
                    offset = entry.offset
                    numbered.append((number, entry))
        return numbered

    def _open(self, boxes: Iterable[Mailbox], opened: ExitStack, *, is_polled: bool) -> Iterator[_OpenHistory]:
        open_mailbox = open_history if self._scope.is_whole else open_own_history
        for box in boxes:
            if (history := open_mailbox(box.client, box.key, self._warn)) is not None:
                yield _OpenHistory(_find_kind(box), opened.enter_context(history), is_polled=is_polled)


def _find_kind(box: Mailbox) -> str:
    if box.owner is not None:
        return HANDLE
    if box.is_service:
        return SERVICE
    return SUBAGENT if "/" in box.key else INSTANCE


def _is_copy(entry: FeedEntry) -> bool:
    return entry.is_copy


def _is_wanted_original(is_wanted: Wanted, copied: set[str], entry: FeedEntry) -> bool:
    return is_wanted(entry) and entry.key not in copied


class _OpenHistory:
    """An open mailbox of a scope."""

    def __init__(self, kind: str, history: History, *, is_polled: bool) -> None:
        self.history = history
        self._is_polled = is_polled
        self._kind = kind

    def read(self, is_wanted: Wanted, most: int | None) -> Iterable[FeedEntry]:
        """Return the last ``most`` wanted messages, or all of them, in the mailbox's order."""
        if most is None:
            return filter(is_wanted, self._parse(self._forwards()))
        newest_first = self._parse(messages_backwards(self.history.fd, self.history.end, self.history.start))
        return list(islice(filter(is_wanted, newest_first), most))[::-1]

    def _forwards(self) -> Iterator[tuple[int, bytes]]:
        offset = self.history.start
        for line in self.history.forwards(offset, self.history.end):
            yield offset, line
            offset += len(line) + 1

    def _parse(self, lines: Iterable[tuple[int, bytes]]) -> Iterator[FeedEntry]:
        for offset, line in lines:
            is_new = self._is_polled and self.history.is_new(offset)
            if (entry := parse_filed(line, self._kind, self.history.handle, offset, is_new=is_new)) is not None:
                yield entry


def with_places(entries: Iterable[FeedEntry], *, backwards: bool = False) -> Iterator[tuple[str, FeedEntry]]:
    """Yield each message with a sort key that keeps the order of a mailbox's lines of one second.

    Plain mail has no ID to order it within its second, so it takes the key of the line before it.

    :param entries: each mailbox's messages together, the oldest first, or with ``backwards`` the newest.
    """
    step = -1 if backwards else 1
    for _, second in groupby(entries, attrgetter("kind", "mailbox", "ts")):
        while burst := list(islice(second, BURST)):
            keys = list(accumulate((entry.sort_key for entry in burst[::step]), max))
            yield from zip(keys[::step], burst, strict=True)


class BoxReader(MailReader):
    """The reader of all mail that a box has filed or sent away. Of a message's copies it gives the original.

    A box has too many mailboxes to keep them open, so the matches are collected in a :class:`Sorter`.

    :param clients: a client of the folder of each kind of mailbox.
    :param read_store: answers a request for the node's stored mail, or returns None if the node cannot be asked.
    :param warn: gets the error of each mailbox that is left out, because it is locked or unreadable.
    """

    def __init__(
        self,
        clients: Mapping[str, Client],
        read_store: Callable[[StoredMailRequest], StoredPage | None],
        warn: Callable[[SotbusError], None],
    ) -> None:
        self.folders = [MailFolder(kind, client) for kind, client in clients.items()]
        self.read_store = read_store
        self.warn = warn

    @contextmanager
    def search(self, is_wanted: Wanted, most: int | None, since: str = "") -> Iterator[Sorter]:
        """See :meth:`MailReader.search`. No mailbox is opened that can only have older messages."""
        from sotbus.bus.feed.sorter import Sorter  # slow to import, and a session's mail does not need it

        with closing(Sorter(most)) as found:

            def collect(newest_first: Iterable[FeedEntry], latest: str = "~") -> None:
                too_old = 0
                for place, entry in with_places(newest_first, backwards=True):
                    at = min(place, latest)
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
                for offset, line in messages_backwards(mailbox.fd, mailbox.end):
                    if (entry := parse_filed(line, folder.kind, stem, offset)) is not None:
                        yield entry
        except SotbusError as error:
            self.warn(error)
