"""The following of a box's new mail. It keeps its own positions, so a restart of the node loses nothing."""

from __future__ import annotations

import os
import time
from itertools import takewhile
from typing import TYPE_CHECKING, NamedTuple

from sotbus.bus.feed.entry import STORE, parse_filed, parse_stored, read_text
from sotbus.bus.feed.mailbox_files import SUFFIX, messages_backwards
from sotbus.bus.feed.reader import with_places
from sotbus.client.watch import FolderWatch
from sotbus.errors import InboxBusy, SotbusError
from sotbus.folder.mailbox.blocks import end_of_last_line, lines_between
from sotbus.wire import message
from sotbus.wire.history import AWAY, KEPT, NO_END, StoredMailRequest

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.bus.feed.entry import FeedEntry
    from sotbus.bus.feed.mailbox_files import MailFolder, OpenMailbox
    from sotbus.bus.feed.reader import BoxReader

SCAN_S = 2.0
"""Seconds between two listings of a folder whose writes inotify cannot report, as on NFS or macOS."""

REMEMBERED = 50_000
"""Number of recent messages whose copies are recognised."""


class _Position(NamedTuple):
    """The part of a mailbox file that has been seen, and the time of its last write."""

    inode: int
    end: int
    written_s: float


class FeedFollower:
    """A reader of the mail that arrives after its creation. It blocks. *Errors*: SotbusError."""

    def __init__(self, reader: BoxReader) -> None:
        self._sources: list[_FolderTail | _StoreTail] = [_FolderTail(reader, folder) for folder in reader.folders]
        self._sources += [_StoreTail(reader, kind) for kind in (KEPT, AWAY)]  # last: it has the questions to replies
        self._seen: dict[str, None] = {}

    def note_seen(self, entry: FeedEntry) -> bool:
        """Remember a message, so that :meth:`read_new` leaves it out. Return whether it was new."""
        key = entry.key
        is_new = key not in self._seen
        self._seen[key] = None
        if len(self._seen) > REMEMBERED:
            del self._seen[next(iter(self._seen))]
        return is_new

    def read_new(self) -> list[FeedEntry]:
        """Return the messages that have arrived since the last call, oldest first."""
        placed = [pair for source in self._sources for pair in with_places(source.read_new())]
        placed.sort(key=lambda pair: (pair[0], pair[1].kind == STORE))
        return [entry._replace(place=place) for place, entry in placed if self.note_seen(entry)]


class _FolderTail:
    """The new lines of a folder's mailboxes. With inotify, only those that were written are looked at."""

    def __init__(self, reader: BoxReader, folder: MailFolder) -> None:
        self._reader = reader
        self._folder = folder
        self._watch = FolderWatch(folder.path, folder.client.box)
        self._watch.written()  # before the listing, so that no write falls between the two
        self._positions = {stem: _position(status, status.st_size) for stem, status in folder.scan()}
        self._last_lines: dict[str, int] = {}
        self._written: set[str] = set()
        self._must_scan = False
        self._scanned_at = time.monotonic()

    def read_new(self) -> Iterator[FeedEntry]:
        self._note_writes()
        for stem in sorted(self._written):
            try:
                yield from self._read(stem)
            except InboxBusy:
                continue  # it stays in the set
            except SotbusError as error:
                self._reader.warn(error)
            self._written.remove(stem)

    def _note_writes(self) -> None:
        paths = self._watch.written()
        if paths is None:
            self._must_scan = True
        else:
            self._written |= {os.path.basename(path).removesuffix(SUFFIX) for path in paths if path.endswith(SUFFIX)}
        if self._must_scan and time.monotonic() >= self._scanned_at + SCAN_S:
            for stem, status in self._folder.scan():
                if self._positions.get(stem) != _position(status, status.st_size):
                    self._written.add(stem)
            self._must_scan = False
            self._scanned_at = time.monotonic()

    def _read(self, stem: str) -> Iterator[FeedEntry]:
        with self._folder.open(stem) as mailbox:
            if mailbox is None:
                self._positions.pop(stem, None)
                return
            offset = _resume_at(mailbox, self._positions.get(stem), self._last_lines.get(stem))
            for line in lines_between(mailbox.fd, offset, mailbox.end):
                if (entry := parse_filed(line, self._folder.kind, stem, offset)) is not None:
                    yield entry
                offset += len(line) + 1
                self._last_lines[stem] = hash(line)
            self._positions[stem] = _position(mailbox.status, mailbox.end)


def _position(status: os.stat_result, end: int) -> _Position:
    return _Position(status.st_ino, end, status.st_mtime)


def _resume_at(mailbox: OpenMailbox, seen: _Position | None, last_line: int | None) -> int:
    """Return the offset at which a mailbox's new lines begin.

    :param last_line: the hash of the last line that was read from it, if any was.
    """
    if seen is None:
        return 0
    if seen.inode == mailbox.status.st_ino and seen.end <= mailbox.status.st_size:
        return end_of_last_line(mailbox.fd, seen.end)  # the listing may have seen half a line
    # A prune has rewritten the file, and moved the lines that it kept.
    written = message.stamp(seen.written_s)
    for offset, line in messages_backwards(mailbox.fd, mailbox.end):
        ts = read_text(message.parse(line) or {}, "ts")
        is_old = ts <= written if last_line is None else ts < written
        if hash(line) == last_line or (ts and is_old):
            return offset + len(line) + 1
    return 0


class _StoreTail:
    """The new mail of one kind in the node's store. A message may be returned again while an earlier one is sent."""

    def __init__(self, reader: BoxReader, kind: str) -> None:
        self._reader = reader
        self._kind = kind
        self._since = message.stamp()
        self._position = self._find_end()

    def _find_end(self) -> float | None:
        """Return a position after which all future mail lies, or None if the node cannot be asked."""
        page = self._reader.read_store(StoredMailRequest(self._kind, NO_END, backwards=True))
        if page is None:
            return None
        return page.sending - 1 if page.sending else page.newest

    def read_new(self) -> Iterator[FeedEntry]:
        if self._position is None:
            yield from self._catch_up()
            return
        position, is_settled = self._position, True
        while (page := self._reader.read_store(StoredMailRequest(self._kind, position))) is not None:
            yield from filter(None, map(parse_stored, page.lines))
            position = page.next
            if is_settled:
                self._position = page.sending - 1 if page.sending else position
                is_settled = not page.sending
            if not page.more:
                return

    def _catch_up(self) -> Iterator[FeedEntry]:
        """Yield what the node has stored since the beginning, when it could not be asked."""
        self._position = self._find_end()
        if self._position is not None:
            yield from takewhile(lambda entry: entry.ts >= self._since, self._reader.stored_backwards(self._kind))
