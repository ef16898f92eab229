"""The sorting of any number of the feed's messages in bounded memory."""

from __future__ import annotations

import sqlite3
from contextlib import contextmanager
from typing import TYPE_CHECKING

from sotbus.bus.feed.entry import FeedEntry
from sotbus.errors import SotbusError
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Iterator

_ENTRY = "line, mailbox, id, ts, kind, offset, name, link_id, state"

_SCHEMA = f"CREATE TABLE entries (key UNIQUE, at, rank, is_copy, {_ENTRY}); CREATE INDEX o ON entries (at, rank); BEGIN"

_ADD = "INSERT OR REPLACE INTO entries VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"

_DROP_OLDEST = "DELETE FROM entries WHERE rowid = (SELECT rowid FROM entries ORDER BY at, rank LIMIT 1)"


class Sorter:
    """A collection that keeps the newest messages, each once. Close it after use.

    It is a private SQLite database, which moves from memory to an unnamed temporary file when it grows.

    :param most: the number of messages to keep, or None for all.

    *Errors*: SotbusError if that file cannot be written.
    """

    def __init__(self, most: int | None) -> None:
        self.floor = ""
        """The sort key that a message must reach to be kept."""
        self._most = most
        self._count = 0
        self._rank = 0
        self._database = sqlite3.connect("", isolation_level=None)
        self._database.executescript(f"PRAGMA journal_mode = OFF; {_SCHEMA}")

    def close(self) -> None:
        self._database.close()

    def add(self, at: str, entry: FeedEntry) -> None:
        """Add a message with its sort key. Of two with the same key, the one that is added later counts as older."""
        self._rank -= 1
        key, is_copy = _to_bytes(entry.key), entry.is_copy
        rest = (entry.id, entry.ts, entry.kind, entry.offset, entry.name, entry.link_id, entry.state)
        with translated_errors():
            known = self._database.execute("SELECT is_copy FROM entries WHERE key = ?", (key,)).fetchone()
            if known is None or (known[0] and not is_copy):
                self._database.execute(
                    _ADD, (key, at, self._rank, is_copy, entry.line, _to_bytes(entry.mailbox), *rest)
                )
            if known is None:
                self._count += 1
            if self._most is not None and self._count > self._most:
                self._database.execute(_DROP_OLDEST)
                self._count -= 1
            if self._count == self._most:
                (self.floor,) = self._database.execute("SELECT min(at) FROM entries").fetchone()

    def __iter__(self) -> Iterator[FeedEntry]:
        """Yield the messages, oldest first."""
        query = f"SELECT {_ENTRY}, at FROM entries ORDER BY at, rank"
        with translated_errors():
            for line, mailbox, message_id, ts, kind, offset, *rest in self._database.execute(query):
                stored = StoredMessage.parse_or_empty(line)
                yield FeedEntry(line, stored, message_id, ts, kind, _to_text(mailbox), offset, False, *rest)


def _to_bytes(text: str) -> bytes:
    """Encode a text that may have a file's name, which need not be valid Unicode."""
    return text.encode("utf-8", "surrogateescape")


def _to_text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")


@contextmanager
def translated_errors() -> Iterator[None]:
    """Convert the errors of a temporary database to SotbusError."""
    try:
        yield
    except sqlite3.Error as error:
        hint = "ask for fewer messages, or set TMPDIR to a folder with more room"
        raise SotbusError(f"cannot sort the messages: {error}", hint=hint) from error
