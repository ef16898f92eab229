"""The stored state of held mail: the messages that wait for another node, and those that were returned.

A held message's text is in its :class:`~sotbus.state.messages.crossings.Crossing`, like that of any message to another
node. So threads, replies and receipts know it from the start.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from sotbus.state.messages.crossings import Crossing, record_statement
from sotbus.state.standstill import elapsed_s
from sotbus.state.store.database import StoreError
from sotbus.wire.compact_json import encode_json
from sotbus.wire.deadline import UNTIL
from sotbus.wire.receipts import ReturnReason
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Collection

    from sotbus.state.store.store import Store
    from sotbus.wire.deadline import Moment


class Attempt(NamedTuple):
    """The time of an attempt to send, on the wall clock and on a clock that nobody sets and that counts suspends."""

    at: float
    elapsed: float

    @classmethod
    def now(cls) -> Attempt:
        return cls(time.time(), elapsed_s())

    def age_s(self) -> float:
        """Return the greater of the two clocks' ages, or infinity if the wall clock is now before the attempt.

        The second clock starts again at a reboot, which can only make its age too small.
        """
        now = self.now()
        return max(now.at - self.at, now.elapsed - self.elapsed) if now.at >= self.at else float("inf")


NO_ATTEMPT = Attempt(0.0, 0.0)


class HeldRecord(NamedTuple):
    """A message that waits for another node. Times are in seconds since the epoch.

    :param number: its place in the order of all held mail.
    :param peer: the peer that it goes to. ``node`` is the destination: that peer, or a node behind it.
    :param address: the recipient, with the node as the sender wrote it.
    :param got: for a reply, the mailbox that received the original.
    :param size: the length of its stored line, in bytes.
    :param at: when it was written. It is returned at ``until``.
    :param tried_at: with ``tried_elapsed``, the first attempt that may have filed it; 0 if there was none.
    """

    number: int
    link_id: str
    peer: str
    node: str
    address: str
    got: str
    size: int
    at: float
    until: float
    tried_at: float = 0.0
    tried_elapsed: float = 0.0

    @property
    def attempt(self) -> Attempt | None:
        return Attempt(self.tried_at, self.tried_elapsed) if self.tried_at else None


class HeldLetter(NamedTuple):
    """A held message with its record as mail for another node, and its text as a mailbox line."""

    record: HeldRecord
    crossing: Crossing
    line: bytes


class ReturnRecord(NamedTuple):
    """The end of a held message that was not delivered, or whose delivery was never confirmed.

    :param reason: one of the reasons in :mod:`sotbus.supervision.held.wording`. ``detail`` explains it.
    """

    link_id: str
    message_id: str
    sender: str
    address: str
    reason: ReturnReason
    detail: str
    at: float


_HELD = ", ".join(f"held.{name}" for name in HeldRecord._fields)
_LETTER = f"{_HELD}, {', '.join(f'crossings.{name}' for name in Crossing._fields)}, line"
_RETURNED = ", ".join(ReturnRecord._fields)


class HeldTable:
    """The store's tables of held and returned mail. Call the methods that do I/O in a worker thread.

    *Errors*: StoreError.
    """

    def __init__(self, store: Store) -> None:
        self._store = store

    def add(self, record: HeldRecord, crossing: Crossing, line: bytes) -> None:
        """Store a message after all others, whatever its ``number``. *Durability*: synced when this returns."""
        columns = HeldRecord._fields[1:]
        insert = f"INSERT INTO held ({', '.join(columns)}) VALUES ({', '.join('?' * len(columns))})"
        self._store.commit_all([record_statement(crossing, line), (insert, record[1:])])

    def totals(self) -> list[tuple[str, str, str, int, int, float]]:
        """Return each peer, node and address with the number, the size and the oldest time of its messages."""
        return self._store.read("SELECT peer, node, address, count(*), sum(size), min(at) FROM held GROUP BY 1, 2, 3")

    def senders(self) -> set[str]:
        """Return the IDs of the senders whose mail is held."""
        rows = self._store.read("SELECT DISTINCT sender FROM held CROSS JOIN crossings USING (link_id)")
        return {sender for (sender,) in rows}

    def newest_number(self, peer: str, node: str) -> int:
        """Return the number of a destination's last message, or 0. Numbers are never reused."""
        [(number,)] = self._store.read("SELECT max(number) FROM held WHERE peer = ? AND node = ?", (peer, node))
        return number or 0

    def span(self, peer: str, node: str) -> tuple[float, float]:
        """Return when a destination's first message was written and when the next one expires; zeros if it has none."""
        where = "FROM held WHERE peer = ?1 AND node = ?2"
        query = f"SELECT ifnull((SELECT at {where} ORDER BY number), 0), ifnull((SELECT min(until) {where}), 0)"
        self._flush()
        [(at, until)] = self._store.read(query, (peer, node))
        return at, until

    def note_attempt(self, record: HeldRecord, attempt: Attempt) -> None:
        """Record that a message may be filed from now on. *Durability*: synced when this returns."""
        self._store.commit(_SET_ATTEMPT, (*attempt, record.number))

    def forget_attempt(self, record: HeldRecord) -> None:
        """Record that no attempt has filed a message. No I/O: until the next commit, a crash leaves that unknown."""
        self._store.defer(_SET_ATTEMPT, (*NO_ATTEMPT, record.number))

    def set_deadline(self, link_id: str, until: Moment) -> None:
        """Replace the end of the wait of a held question. An expiry stays. *Durability*: synced when this returns."""
        for letter in self.find(link_id):
            stored = StoredMessage.parse_or_empty(letter.line)
            if stored.deadline is not None and not stored.expiry:
                line = encode_json(stored.with_fields({UNTIL: until.fields()}).raw).encode()
                self._store.commit("UPDATE crossings SET line = ? WHERE link_id = ?", (line, link_id))

    def delivered(self, letter: HeldLetter) -> None:
        """Remove a delivered message. No I/O: until the next commit, a crash leaves its outcome unknown.

        The periods in which it can be replied to, and in which its key is recognised, begin again.
        """
        now, crossing = time.time(), letter.crossing
        self._store.defer("UPDATE crossings SET at = ? WHERE link_id = ?", (now, crossing.link_id))
        self._store.defer("UPDATE sends SET at = ? WHERE message_id = ?", (now, crossing.message_id))
        self._store.defer("DELETE FROM held WHERE number = ?", (letter.record.number,))

    def give_back(self, database: sqlite3.Connection, returned: ReturnRecord, *, is_certain: bool) -> None:
        """Replace a held message with the record of its return, as part of the caller's transaction.

        :param is_certain: it was filed nowhere, so its idempotency key may be used again.
        """
        database.execute("DELETE FROM held WHERE link_id = ?", (returned.link_id,))
        database.execute(f"INSERT OR REPLACE INTO returned ({_RETURNED}) VALUES (?, ?, ?, ?, ?, ?, ?)", returned)
        database.execute("UPDATE crossings SET at = ? WHERE link_id = ?", (returned.at, returned.link_id))
        if is_certain:
            database.execute("DELETE FROM sends WHERE message_id = ?", (returned.message_id,))

    def state(self, link_id: str) -> HeldRecord | ReturnRecord | None:
        """Return a message's record if it is held or was returned."""
        self._flush()
        for row in self._store.read(f"SELECT {_HELD} FROM held WHERE link_id = ?", (link_id,)):
            return HeldRecord(*row)
        rows = self._store.read(f"SELECT {_RETURNED} FROM returned WHERE link_id = ?", (link_id,))
        return ReturnRecord(*rows[0]) if rows else None

    def next_for(self, peer: str, node: str, after: int, without: Collection[str], most: int) -> list[HeldLetter]:
        """Return a destination's first messages after the number ``after``, except those to some addresses."""
        others = f"address NOT IN ({', '.join('?' * len(without))})"
        where = f"held.peer = ? AND held.node = ? AND number > ? AND {others} ORDER BY number"
        return self._letters(where, most, peer, node, after, *without)

    def overdue(self, peer: str, node: str, now_s: float, most: int) -> list[HeldLetter]:
        """Return a destination's first messages whose time has run out at ``now_s``."""
        where = "held.peer = ? AND held.node = ? AND until <= ? ORDER BY until, number"
        return self._letters(where, most, peer, node, now_s)

    def find(self, link_id: str) -> list[HeldLetter]:
        """Return the held message with this ID, or nothing."""
        return self._letters("held.link_id = ?", 1, link_id)

    def listed(self, after: int, most: int) -> list[HeldLetter]:
        """Return the first messages after the number ``after``, for all destinations."""
        return self._letters("number > ? ORDER BY number", most, after)

    def returned(self, since_s: float, most: int) -> list[ReturnRecord]:
        """Return the last messages that were returned after ``since_s``, oldest first."""
        query = f"SELECT {_RETURNED} FROM returned WHERE at > ? ORDER BY rowid DESC LIMIT {most:d}"
        return [ReturnRecord(*row) for row in reversed(self._store.read(query, (since_s,)))]

    def _letters(self, where: str, most: int, *values: object) -> list[HeldLetter]:
        self._store.flush_deferred()  # a delivered message must not be found
        query = f"SELECT {_LETTER} FROM held CROSS JOIN crossings USING (link_id) WHERE {where} LIMIT {most:d}"
        split = len(HeldRecord._fields)
        rows = self._store.read(query, values)
        return [HeldLetter(HeldRecord(*row[:split]), Crossing(*row[split:-1]), row[-1]) for row in rows]

    def _flush(self) -> None:
        with suppress(StoreError):  # on a full disk, the last delivered message still shows as held
            self._store.flush_deferred()


_SET_ATTEMPT = "UPDATE held SET (tried_at, tried_elapsed) = (?, ?) WHERE number = ?"
