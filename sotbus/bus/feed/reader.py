"""The search of past mail: in the mailboxes of one session, or in all those of a box and in its node's store.

Both give each message once, in the same order: that of each mailbox, merged by :attr:`FeedEntry.sort_key`.
"""

from __future__ import annotations

import heapq
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import accumulate, groupby, islice
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

from sotbus.bus.feed.entry import MOVED_ID_LENGTH, FeedEntry, parse_filed, parse_stored
from sotbus.bus.feed.filters import sift_ending
from sotbus.bus.feed.mailbox_files import MailFolder, blocks_backwards, checksum_before, messages_backwards
from sotbus.bus.feed.sieve import ALL_LINES, Clue, Sieve, find_since
from sotbus.errors import SotbusError
from sotbus.folder.mailbox.blocks import newlines_between, whole_lines_between
from sotbus.folder.mailbox.reader import open_history, open_own_history
from sotbus.folder.mailbox.search import line_at
from sotbus.wire import message
from sotbus.wire.history import NO_END, LocateRequest, MailboxPart, StoredKind, StoredMailRequest
from sotbus.wire.id_endings import choose_id, has_ending
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator, Mapping
    from contextlib import AbstractContextManager

    from sotbus.bus.feed.mailbox_files import OpenMailbox
    from sotbus.bus.feed.scope import Scope
    from sotbus.bus.feed.sorter import Sorter
    from sotbus.client.session.client import Client
    from sotbus.client.session.mail import SessionMailbox
    from sotbus.folder.mailbox.reader import History
    from sotbus.wire.history import MailboxParts, StoredPage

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
        self, is_wanted: Wanted, most: int | None, since: str = "", sieve: Sieve = ALL_LINES
    ) -> AbstractContextManager[Iterable[FeedEntry]]:
        """Give the last ``most`` wanted messages, or all of them, oldest first. Iterate over them only once.

        :param since: a time stamp before which ``is_wanted`` accepts nothing.
        :param sieve: passes at least the lines that ``is_wanted`` accepts. No others are parsed.
        """

    def find_thread(self, typed: str) -> str:
        """Return the thread of the message with this ID or ending, or ``""``. *Errors*: Refused if several have it."""

        def is_wanted(entry: FeedEntry) -> bool:
            return has_ending(entry.id, typed) or has_ending(entry.thread, typed)

        threads = {}
        with self.search(is_wanted, None, sieve=sift_ending(typed)) as found:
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
    def search(
        self, is_wanted: Wanted, most: int | None, since: str = "", sieve: Sieve = ALL_LINES
    ) -> Iterator[Iterable[FeedEntry]]:
        sieve = sieve.adding(find_since(since))
        with ExitStack() as opened:
            polled = list(self._open(self._scope.polled, opened, is_polled=True))
            self._scope.polled.check(self._warn, has_mail=any(box.history.end for box in polled))
            streams = [box.read(is_wanted, most, sieve) for box in polled]
            copied: set[str] = set()
            later = polled
            for box in self._open(self._scope.related, opened, is_polled=False):
                copied = copied | {entry.key for each in later for entry in each.read(_is_copy, most, _sift_copies())}
                streams.append(box.read(partial(_is_wanted_original, is_wanted, copied), most, sieve))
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

    def _open(self, boxes: Iterable[SessionMailbox], opened: ExitStack, *, is_polled: bool) -> Iterator[_OpenHistory]:
        open_mailbox = open_history if self._scope.is_whole else open_own_history
        for box in boxes:
            if (history := open_mailbox(box.client, box.key, self._warn)) is not None:
                yield _OpenHistory(_find_kind(box), opened.enter_context(history), is_polled=is_polled)


def _find_kind(box: SessionMailbox) -> RecipientKind:
    if box.owner is not None:
        return RecipientKind.HANDLE
    if box.is_service:
        return RecipientKind.SERVICE
    return RecipientKind.SUBAGENT if "/" in box.key else RecipientKind.INSTANCE


def _is_copy(entry: FeedEntry) -> bool:
    return entry.is_copy


def _sift_copies() -> Sieve:
    long_id = rb'"id"\s*:\s*"(?:[^"\n]{%d}|[^"\n]*\\)' % MOVED_ID_LENGTH
    return Sieve([Clue([f'"{message.PASSED}"'], [long_id])])


def _is_wanted_original(is_wanted: Wanted, copied: set[str], entry: FeedEntry) -> bool:
    return is_wanted(entry) and entry.key not in copied


class _OpenHistory:
    """An open mailbox of a scope."""

    def __init__(self, kind: RecipientKind, history: History, *, is_polled: bool) -> None:
        self.history = history
        self._is_polled = is_polled
        self._kind = kind

    def read(self, is_wanted: Wanted, most: int | None, sieve: Sieve = ALL_LINES) -> Iterable[FeedEntry]:
        """Return the last ``most`` wanted messages, or all of them, in the mailbox's order."""
        sieve = sieve.in_mailbox(self.history.handle)
        if most is None:
            return filter(is_wanted, self._parse(self._forwards(sieve)))
        newest_first = self._parse(self._backwards(sieve))
        return list(islice(filter(is_wanted, newest_first), most))[::-1]

    def _backwards(self, sieve: Sieve) -> Iterator[tuple[int, bytes]]:
        span = (self.history.fd, self.history.end, self.history.start)
        if not sieve.clues:
            return messages_backwards(*span)
        return (line for offset, block in blocks_backwards(*span) for line in reversed(sieve.sift(block, offset)))

    def _forwards(self, sieve: Sieve) -> Iterator[tuple[int, bytes]]:
        offset = self.history.start
        if sieve.clues:
            for block in whole_lines_between(self.history.fd, offset, self.history.end):
                yield from sieve.sift(block, offset)
                offset += len(block)
            return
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


class _Source(NamedTuple):
    """A mailbox to search, with the latest time stamp that it can have."""

    folder: MailFolder
    part: MailboxPart
    latest: str
    sieve: Sieve


def _sift_backwards(mailbox: OpenMailbox, source: _Source, floor: Callable[[], str]) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and text of a mailbox's lines that may be wanted, from the last to the first."""
    part = source.part
    is_indexed = 0 < part.end <= mailbox.end and checksum_before(mailbox.fd, part.end) == part.checksum
    for offset, block in blocks_backwards(mailbox.fd, mailbox.end, part.end if is_indexed else 0):
        yield from reversed(source.sieve.sift(block, offset))
        if floor() and _is_all_older(messages_backwards(mailbox.fd, offset), floor()):
            return
    if is_indexed:
        for offset in sorted(set(part.offsets), reverse=True):
            yield offset, line_at(mailbox.fd, offset, part.end).removesuffix(b"\n")


def _is_all_older(lines: Iterable[tuple[int, bytes]], floor: str) -> bool:
    """Check whether the first ``OUT_OF_ORDER`` time stamps of some lines are all before the second of a sort key."""
    entries = (parse_filed(line, "", "", offset) for offset, line in lines)
    stamps = (entry.ts for entry in entries if entry is not None and entry.ts)
    return all(ts < floor[: len(ts)] for ts in islice(stamps, OUT_OF_ORDER))


class BoxReader(MailReader):
    """The reader of all mail that a box has filed or sent away. Of a message's copies it gives the original.

    A box has too many mailboxes to keep them open, so the matches are collected in a :class:`Sorter`.

    :param clients: a client of the folder of each kind of mailbox.
    :param read_store: answers a request for the node's stored mail, or returns None if the node cannot be asked.
    :param warn: gets the error of each mailbox that is left out, because it is locked or unreadable.
    :param locate: answers a request for the places of messages, like ``read_store``.
    """

    def __init__(
        self,
        clients: Mapping[RecipientKind, Client],
        read_store: Callable[[StoredMailRequest], StoredPage | None],
        warn: Callable[[SotbusError], None],
        locate: Callable[[LocateRequest], MailboxParts | None] = lambda _: None,
    ) -> None:
        self.folders = [MailFolder(kind, client) for kind, client in clients.items()]
        self.read_store = read_store
        self.warn = warn
        self._locate = locate

    @contextmanager
    def search(
        self, is_wanted: Wanted, most: int | None, since: str = "", sieve: Sieve = ALL_LINES
    ) -> Iterator[Sorter]:
        """See :meth:`MailReader.search`. No mailbox is opened that can only have older messages."""
        from sotbus.bus.feed.sorter import Sorter  # slow to import, and a session's mail does not need it

        with closing(Sorter(most)) as found:

            def floor() -> str:
                return max(found.floor, since)

            def collect(newest_first: Iterable[FeedEntry], latest: str = "~", *, has_gaps: bool = False) -> None:
                too_old = 0
                for place, entry in with_places(newest_first, backwards=True):
                    at = min(place, latest)
                    if at >= found.floor and entry.ts >= since:
                        too_old = 0
                        if is_wanted(entry):
                            found.add(at, entry)
                    elif entry.ts and not has_gaps:
                        too_old += 1
                    if too_old == OUT_OF_ORDER:
                        return

            for kind in (StoredKind.KEPT, StoredKind.AWAY):
                collect(self.stored_backwards(kind, sieve))
            for mailbox in self._list_sources(sieve, floor):
                with closing(self._filed_backwards(mailbox, floor)) as entries:
                    collect(entries, mailbox.latest, has_gaps=bool(mailbox.sieve.clues))
            yield found

    def stored_backwards(self, kind: StoredKind, sieve: Sieve = ALL_LINES) -> Iterator[FeedEntry]:
        """Yield the mail of one kind in the node's store, newest first."""
        words = sieve.clues[0].words if sieve.clues else []
        position = NO_END
        while (page := self.read_store(StoredMailRequest(kind, position, backwards=True, words=words))) is not None:
            yield from filter(None, map(parse_stored, page.lines))
            if not page.more:
                return
            position = page.next

    def _list_sources(self, sieve: Sieve, floor: Callable[[], str]) -> Iterator[_Source]:
        """Yield the mailboxes to search. The node's index knows which of them can have an ID."""
        located = self._locate(LocateRequest(list(sieve.endings))) if sieve.endings else None
        if located is None or located.parts is None:
            for latest, folder, stem in self._list_mailboxes(floor):
                yield _Source(folder, MailboxPart(kind=folder.kind, stem=stem), latest, sieve.in_mailbox(stem))
            return
        sources = [
            _Source(folder, part, message.stamp(folder.latest_s(status)), sieve.in_mailbox(part.stem))
            for folder in self.folders
            for part in located.parts
            if part.kind == folder.kind and (status := folder.stat(part.stem)) is not None
        ]
        yield from sorted(sources, key=attrgetter("latest"), reverse=True)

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

    def _filed_backwards(self, source: _Source, floor: Callable[[], str]) -> Generator[FeedEntry]:
        folder, stem = source.folder, source.part.stem
        try:
            with folder.open(stem) as mailbox:
                if mailbox is None:
                    return
                if source.sieve.clues:
                    lines = _sift_backwards(mailbox, source, floor)
                else:
                    lines = messages_backwards(mailbox.fd, mailbox.end)
                for offset, line in lines:
                    if (entry := parse_filed(line, folder.kind, stem, offset)) is not None:
                        yield entry
        except SotbusError as error:
            self.warn(error)
