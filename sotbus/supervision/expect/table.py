"""The stored expectations. The end of an unanswered one and its notice are committed together."""

from __future__ import annotations

import json
import threading
import time
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from sotbus.errors import Busy
from sotbus.state import standstill
from sotbus.supervision.expect.contact import Contact
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Mapping

    from sotbus.state.store.store import Store
    from sotbus.supervision.notices import Notices

MAX_OPEN = 10_000
"""Maximum number of open expectations."""

_COLUMNS = "message_id, asker, name, kind, address, excerpt, at, due, ends"
_END = "UPDATE expectations SET ended = ?, warned = ? WHERE message_id = ?"


@dataclass
class Expectation:
    """A sent message whose sender gets a notice unless it is answered in time. Times are seconds since the epoch.

    :param asker: the sender's ID or service name. A subagent's is ``PARENT/CHILD``.
    :param name: the recipient as the sender wrote it, or ``""`` for a reply.
    :param kind: the kind of recipient, whose resolved address is ``address``.
    :param excerpt: the start of the text, which reminds the sender of its question.
    :param ends: by path, the inode of each of the sender's mailboxes and the offset up to which it holds no answer.

    The remaining fields are not stored: the recipient's other names, the time of the next check, and the reason why
    the recipient cannot answer, with the time since which it has applied. The message was still unread at the time
    stamp ``unread_at``, and had been read by ``read_at``. ``date_offset_s`` is the clock's setting for all these times.
    """

    message_id: str
    asker: str
    name: str
    kind: RecipientKind
    address: str
    excerpt: str
    at: float
    due: float
    ends: dict[str, tuple[int, int]]
    aliases: set[str] = field(default_factory=set)
    check_at: float = 0.0
    obstacle: str = ""
    obstacle_at: float = 0.0
    unread_at: str = ""
    read_at: str = ""
    contact: Contact = field(default_factory=Contact)
    date_offset_s: float = field(default_factory=standstill.date_offset_s)

    def follow_date(self) -> bool:
        """Move the times by as much as the clock has been set, and return whether it has."""
        offset_s = standstill.date_offset_s()
        by_s = min(offset_s - self.date_offset_s, time.time() - self.at)  # it may have been set while no node ran
        if abs(by_s) < standstill.JUMP_S:
            return False
        self.at += by_s
        self.due += by_s
        self.obstacle_at += by_s
        self.date_offset_s = offset_s
        self.unread_at = ""
        self.read_at = ""
        return True


class ExpectationTable:
    """The table of expectations. Thread-safe; its methods block on the disk unless they say otherwise.

    An ended expectation keeps its row for a while, so that a retried send does not open it again. One that ended
    with an early notice to an agent stays in ``warned`` until its deadline, when the person may have to be told.

    *Errors*: StoreError; nothing has changed.
    """

    def __init__(self, store: Store, notices: Notices) -> None:
        self.open: dict[str, Expectation] = {}
        self.warned: dict[str, Expectation] = {}
        self.has_unsaved = False
        self._store = store
        self._notices = notices
        self._mutex = threading.Lock()

    def load(self) -> None:
        """Load the open and the warned expectations."""
        query = f"SELECT {_COLUMNS}, warned FROM expectations WHERE ended = 0 OR warned"
        for *values, ends_json, is_warned in self._store.read(query):
            ends = {path: tuple(end) for path, end in json.loads(ends_json).items()}
            values.append(ends)
            expected = Expectation(*values)
            if is_warned:
                self.warned[expected.message_id] = expected
            else:
                self.open[expected.message_id] = expected

    def check_room(self) -> None:
        """Check that another expectation can be added. This does not block. *Errors*: Busy."""
        if len(self.open) >= MAX_OPEN:
            raise Busy(
                f"this node already awaits {MAX_OPEN} replies, which is the limit; nothing was sent",
                hint="try again later, or send without expecting a reply",
            )

    def has(self, message_id: str) -> bool:
        """Check whether a message has an expectation, open or ended."""
        return bool(self._store.read("SELECT 1 FROM expectations WHERE message_id = ?", (message_id,)))

    def asked_by(self, session: str) -> list[tuple[Expectation, float]]:
        """Return the expectations of a session and its subagents, each with the time of its end, or 0."""
        query = f"SELECT {_COLUMNS}, ended FROM expectations WHERE asker = ? OR asker LIKE ?"
        rows = self._store.read(query, (session, f"{session}/%"))
        return [(replace(Expectation(*values), ends={}), ended) for *values, ended in rows]

    def add(self, new: Expectation) -> None:
        """Store an expectation, unless its message already has one. *Durability*: synced when this returns."""
        values = (new.message_id, new.asker, new.name, new.kind, new.address, new.excerpt, new.at, new.due)
        sql = f"INSERT INTO expectations ({_COLUMNS}, ended) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, 0)"
        with self._mutex:
            if not self.has(new.message_id):
                self._store.commit(sql, (*values, json.dumps(new.ends)))
                self.open[new.message_id] = new

    def pending(self) -> list[Expectation]:
        """Return the open and the warned expectations. This does not block."""
        return [*list(self.open.values()), *list(self.warned.values())]

    def save_times(self, moved: Expectation) -> None:
        """Store an expectation's times after the clock was set. *Durability*: synced when this returns."""
        sql = "UPDATE expectations SET at = ?, due = ? WHERE message_id = ?"
        self._store.commit(sql, (moved.at, moved.due, moved.message_id))

    def save_ends(self, expected: Expectation) -> None:
        """Queue an expectation's ``ends`` for :meth:`save`. This does not block.

        The next run must not judge the same mail again: it may be unable to find out when the question was read.
        """
        sql = "UPDATE expectations SET ends = ? WHERE message_id = ?"
        self._store.defer(sql, (json.dumps(expected.ends), expected.message_id))
        self.has_unsaved = True

    def end_answered(self, message_id: str) -> None:
        """End a message's expectation, if it has an open one, without a notice.

        This does not block. If a crash loses the change, the next run finds the answer in the mailbox again.
        """
        ended = self.open.pop(message_id, None)
        if ended is None:
            ended = self.warned.pop(message_id, None)
        if ended is not None:
            self._store.defer(_END, (time.time(), False, message_id))
            self.has_unsaved = True

    def save(self) -> None:
        """Store the queued changes. Later, an answer may be pruned, or no longer be known to follow the reading."""
        self.has_unsaved = False
        self._store.flush_deferred()

    def end_unanswered(
        self, message_id: str, recipient: str, text: str, fields: Mapping[str, object], *, is_early: bool = False
    ) -> None:
        """End a message's expectation, if it is still open or warned, and store a notice for ``recipient``.

        :param is_early: keep it among the warned ones.

        *Durability*: synced when this returns.
        """

        def write(database: sqlite3.Connection) -> None:
            if message_id in self.open or message_id in self.warned:
                database.execute(_END, (time.time(), is_early, message_id))
                self._notices.add(database, recipient, text, fields)

        self._store.change(write)
        self.warned.pop(message_id, None)
        ended = self.open.pop(message_id, None)
        if ended is not None and is_early:
            self.warned[message_id] = ended

    def expire(self, before_s: float) -> None:
        """Delete the expectations that ended before ``before_s``, in seconds since the epoch."""
        sql = "DELETE FROM expectations WHERE ended > 0 AND ended < ? AND NOT warned"
        self._store.change(lambda database: database.execute(sql, (before_s,)))
