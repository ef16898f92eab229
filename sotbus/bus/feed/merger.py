"""The merging of the rows of several boxes in bounded memory: each message once, and a reply after its question."""

from __future__ import annotations

import json
import sqlite3
import threading
from typing import TYPE_CHECKING

from sotbus.bus.feed.sorter import translated_errors
from sotbus.wire.feed import FeedRow

if TYPE_CHECKING:
    from collections.abc import Iterator

_SCHEMA = """PRAGMA journal_mode = OFF;
CREATE TABLE rows (key UNIQUE, place, id, re, weight, node, row);
CREATE INDEX by_place ON rows (place);
CREATE INDEX by_id ON rows (id, place);
CREATE TABLE taken (key PRIMARY KEY) WITHOUT ROWID;
BEGIN"""

_ADD = """INSERT INTO rows SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7 WHERE ?1 NOT IN taken
ON CONFLICT (key) DO UPDATE SET place = max(place, ?2)"""

_PREFER = """UPDATE rows SET (id, re, weight, node, row) = (?3, ?4, ?5, ?6, ?7)
WHERE key = ?1 AND (weight, node) < (?5, ?6)"""

_READ = """SELECT row, re <> x'' AND EXISTS (SELECT 1 FROM rows WHERE id = reply.re AND place > reply.place)
FROM rows AS reply ORDER BY place"""


class Merger:
    """A collection of rows, in a private SQLite database like that of :class:`Sorter`. Close it after use.

    A message takes the latest place among its copies. Since both boxes have a question and its reply, that orders
    them whatever their clocks say.

    Any thread may add rows, but not while another iterates.

    :param here: the node whose row is kept among equal ones, as in a shared comm folder.

    *Errors*: SotbusError.
    """

    def __init__(self, here: str) -> None:
        self._here = here
        self._lock = threading.Lock()
        self._database = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        self._database.executescript(_SCHEMA)

    def close(self) -> None:
        with self._lock:
            self._database.close()

    def add(self, row: FeedRow) -> None:
        """Add a row, unless its message was here before the last :meth:`clear`."""
        data = row.message
        key, place, message_id, question = map(_to_bytes, (row.key, row.place, data.id, data.re))
        node = "~" if data.node == self._here else data.node
        values = (key, place, message_id, question, row.weight, _to_bytes(node), json.dumps(row))
        with self._lock, translated_errors():
            self._database.execute(_ADD, values)
            self._database.execute(_PREFER, values)

    def clear(self) -> None:
        """Remove all rows, and remember their keys."""
        with self._lock, translated_errors():
            self._database.execute("INSERT INTO taken SELECT key FROM rows")
            self._database.execute("DELETE FROM rows")

    def __len__(self) -> int:
        with translated_errors():
            return int(self._database.execute("SELECT count(*) FROM rows").fetchone()[0])

    def __iter__(self) -> Iterator[FeedRow]:
        """Yield the rows, oldest first. A reply waits for a question with a later place, as when copies are gone."""
        waiting: dict[str, list[FeedRow]] = {}  # by the ID of their question
        waiting_ids: set[str] = set()
        with translated_errors():
            for text, is_early in self._database.execute(_READ):
                row = FeedRow.read(json.loads(text))
                data = row.message
                if is_early or (data.re and data.re in waiting_ids):
                    waiting.setdefault(data.re, []).append(row)
                    waiting_ids.add(data.id)
                    continue
                ready = [row]
                for released in ready:  # the list grows
                    yield released
                    waiting_ids.discard(released.message.id)
                    ready += waiting.pop(released.message.id, [])
        for rows in waiting.values():  # their IDs form a circle
            yield from rows


def _to_bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass")
