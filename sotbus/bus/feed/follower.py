"""The following of a box's new mail. It keeps its own positions, so a restart of the node loses nothing."""

from __future__ import annotations

import math
import os
import time
import zlib
from contextlib import closing
from itertools import chain, takewhile
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.bus.feed.entry import STORE, parse_filed, parse_stored
from sotbus.bus.feed.mailbox_files import SUFFIX, messages_backwards
from sotbus.bus.feed.reader import with_places
from sotbus.bus.feed.sorter import Sorter
from sotbus.client.watch import FolderWatch
from sotbus.errors import InboxBusy, SotbusError
from sotbus.folder.mailbox.blocks import end_of_last_line, line_before, lines_between
from sotbus.wire import message
from sotbus.wire.history import NO_END, StoredKind, StoredMailRequest
from sotbus.wire.stored_message import StoredMessage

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
    """The part of a mailbox file that has been seen, and the time of its last write.

    :param last_line: the checksum of the line before ``end``, if that has been read.
    """

    inode: int
    end: int
    written_s: float
    last_line: int | None = None

    def is_at_end(self, status: os.stat_result) -> bool:
        return (self.inode, self.end, self.written_s) == (status.st_ino, status.st_size, status.st_mtime)


class FeedFollower:
    """A reader of the mail that arrives after its creation, or after a position. It blocks. *Errors*: SotbusError.

    :param position: the merged results of :meth:`take_changes` of an earlier follower of this box.
    """

    def __init__(self, reader: BoxReader, position: dict[str, Any] | None = None) -> None:
        self._sources: list[_FolderTail | _StoreTail] = [_FolderTail(reader, each, position) for each in reader.folders]
        # The store is last, since it has the questions to replies.
        self._sources += [_StoreTail(reader, kind, position) for kind in (StoredKind.KEPT, StoredKind.AWAY)]
        self._seen: dict[str, None] = {}

    def take_changes(self) -> dict[str, Any]:
        """Return the items of the position that are new since the last call, as JSON values."""
        return dict(chain.from_iterable(source.take_changes() for source in self._sources))

    def note_seen(self, entry: FeedEntry) -> bool:
        """Remember a message, so that :meth:`read_new` leaves it out. Return whether it was new."""
        key = entry.key
        is_new = key not in self._seen
        self._seen[key] = None
        if len(self._seen) > REMEMBERED:
            del self._seen[next(iter(self._seen))]
        return is_new

    def read_new(self) -> Iterator[FeedEntry]:
        """Yield the messages that have arrived since the last call, oldest first. After an outage they may be many."""
        placed = (pair for source in self._sources for pair in with_places(source.read_new()))
        first = next(placed, None)
        if first is None:
            return
        with closing(Sorter(None)) as found:
            for number, (place, entry) in enumerate(chain([first], placed)):
                found.add(f"{place} {number:012}", entry)
            yield from filter(self.note_seen, found)


class _FolderTail:
    """The new lines of a folder's mailboxes. With inotify, only those that were written are looked at."""

    def __init__(self, reader: BoxReader, folder: MailFolder, position: dict[str, Any] | None) -> None:
        self._reader = reader
        self._folder = folder
        self._prefix = f"{folder.kind}/"
        self._watch = FolderWatch(folder.path, folder.client.box)
        self._watch.written()  # before the listing, so that no write falls between the two
        self._written: set[str] = set()
        if position is None:
            self._positions = {
                stem: _Position(status.st_ino, status.st_size, status.st_mtime) for stem, status in folder.scan()
            }
            self._changed = set(self._positions)
            self._must_scan = False
            self._scanned_at = time.monotonic()
        else:
            self._positions = {
                key.removeprefix(self._prefix): _Position(*seen)
                for key, seen in position.items()
                if key.startswith(self._prefix)
            }
            self._changed = set()
            self._must_scan = True
            self._scanned_at = -math.inf

    def take_changes(self) -> list[tuple[str, Any]]:
        changes = [(self._prefix + stem, self._positions[stem]) for stem in self._changed if stem in self._positions]
        self._changed.clear()
        return changes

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
                seen = self._positions.get(stem)
                if seen is None or not seen.is_at_end(status):
                    self._written.add(stem)
            self._must_scan = False
            self._scanned_at = time.monotonic()

    def _read(self, stem: str) -> Iterator[FeedEntry]:
        with self._folder.open(stem) as mailbox:
            if mailbox is None:
                self._positions.pop(stem, None)
                return
            offset = _resume_at(mailbox, self._positions.get(stem))
            for line in lines_between(mailbox.fd, offset, mailbox.end):
                if (entry := parse_filed(line, self._folder.kind, stem, offset)) is not None:
                    yield entry
                offset += len(line) + 1
            status = mailbox.status
            self._positions[stem] = _Position(
                status.st_ino, mailbox.end, status.st_mtime, _checksum_line_before(mailbox, mailbox.end)
            )
            self._changed.add(stem)


def _checksum_line_before(mailbox: OpenMailbox, end: int) -> int:
    return zlib.crc32(line_before(mailbox.fd, end)[1])


def _resume_at(mailbox: OpenMailbox, seen: _Position | None) -> int:
    """Return the offset at which a mailbox's new lines begin."""
    if seen is None:
        return 0
    if seen.inode == mailbox.status.st_ino and seen.end <= mailbox.status.st_size:
        end = end_of_last_line(mailbox.fd, seen.end)  # the listing may have seen half a line
        if seen.last_line is None or seen.last_line == _checksum_line_before(mailbox, end):  # an inode can be reused
            return end
    return _find_after_prune(mailbox, seen)


def _find_after_prune(mailbox: OpenMailbox, seen: _Position) -> int:
    """Return the end of the last line that was seen, in a file whose lines have moved.

    Unless its checksum shows that line, it is the one whose date comes closest to the last write without passing it.
    Earlier dates may follow it, if the clock was set back.
    """
    written = message.stamp(seen.written_s)
    closest_ts = ""
    closest_end = 0
    for offset, line in messages_backwards(mailbox.fd, mailbox.end):
        end = offset + len(line) + 1
        if zlib.crc32(line) == seen.last_line:
            return end
        ts = StoredMessage.parse_or_empty(line).ts
        if closest_ts < ts <= written:
            closest_ts = ts
            closest_end = end
    return closest_end


class _StoreTail:
    """The new mail of one kind in the node's store. A message may be returned again while an earlier one is sent."""

    def __init__(self, reader: BoxReader, kind: StoredKind, position: dict[str, Any] | None) -> None:
        self._reader = reader
        self._kind = kind
        self._key = f"{STORE}/{kind}"
        self._since = message.stamp()
        self._taken: float | None = (position or {}).get(self._key)
        self._position = self._find_end() if self._taken is None else self._taken

    def take_changes(self) -> list[tuple[str, Any]]:
        if self._position == self._taken:
            return []
        self._taken = self._position
        return [(self._key, self._position)]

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
