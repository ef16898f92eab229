"""The node's store: one SQLite database on a local disk, opened by the node or by a command that deletes old mail.

Before a message is appended to a mailbox, the store records the planned write (the intent) under the message's ID.
Afterwards it records whether the write succeeded. So a retried request does not append the message twice.

The store also lists the sessions whose handles the node keeps live while their processes run (:class:`WatchedRow`).
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import TYPE_CHECKING, Any, TypeVar

from sotbus.machine.processes import ProcessId
from sotbus.state.store.database import (
    APPLICATION_ID,
    RemovalGuard,
    StoreError,
    lock_store,
    make_folder,
    open_database,
    sqlite_errors,
    transaction,
    unsynced,
)
from sotbus.state.store.migrations import MIGRATIONS

if TYPE_CHECKING:
    import sqlite3

Statement = tuple[str, Sequence[object]]

T = TypeVar("T")

FILE = "node.db"
"""The database's name in the state folder."""


KEPT_S = 86_400.0
"""Seconds for which message IDs are kept. 24 hours is longer than any retry, and keeps the store small."""

EXPIRED_AT_ONCE = 2000
"""Maximum number of old message IDs that one transaction deletes, so that it never delays a send for long."""

ASKED_AT_ONCE = 500
"""Maximum number of IDs in one query; SQLite before 3.32 accepts at most 999 parameters."""

_COLUMNS = "message_id, folder, mailbox, body_hash, offset, size, line_hash, state"
_ROW_COLUMNS = "workspace_id, pid, start, pidns, boot, handle"


class IntentState(IntEnum):
    """The state of a recorded write to a mailbox (an :class:`Intent`)."""

    OPEN = 0  # unknown: only the inbox can show whether the line was written
    FILED = 1
    NOT_FILED = 2


@dataclass(frozen=True)
class Intent:
    """A write-ahead record of one message's line: its message ID, folder, mailbox and position.

    ``body_hash`` covers the fields that a retry must not change; ``offset``, ``size`` (bytes, with the newline) and
    ``line_hash`` (SHA-256) are those of the line in the inbox.
    """

    message_id: str
    folder: str
    mailbox: str
    body_hash: bytes
    offset: int
    size: int
    line_hash: bytes
    state: IntentState = IntentState.OPEN


@dataclass(frozen=True)
class StoreStatistics:
    """The store's counters since start-up: commits, and the mailbox writes (intents) that they recorded.

    ``unwritten_results`` is the number of write results that are waiting for the next commit.
    """

    commits: int
    intents: int
    unwritten_results: int


@dataclass
class _Ticket:
    """One caller's share of a group commit: the records and SQL statements to write, and then the result."""

    intents: Sequence[Intent]
    statements: Sequence[Statement] = ()
    done: bool = False
    error: StoreError | None = None


@dataclass
class _Group:
    """The pending writes that the next commit will include."""

    tickets: list[_Ticket] = field(default_factory=list)
    results: dict[str, IntentState] = field(default_factory=dict)
    deferred: list[Statement] = field(default_factory=list)


@dataclass(frozen=True)
class WatchedRow:
    """A session whose handle the node keeps live for as long as the session's process runs.

    :param handle: the handle in the session's latest ``agent.join`` request. It is ``""`` if the session has made no
        such request, or if another session has taken that handle since.
    """

    workspace_id: str
    process: ProcessId
    handle: str = ""


class Store:
    """The node's open database. It is thread-safe, and its methods may block on the disk unless they say otherwise.

    :param path: the database. Its folder is created with mode 0700 if it is missing.
    :param clock: returns the seconds since the epoch.
    :param migrations: the SQL statements that create each version of the schema.
    :param is_brief: the store will be closed within seconds, so other processes should wait for it instead of failing.

    ``flights`` is a dict in which the node's mailbox writers keep their writes in progress, by message ID. Only the
    trio thread uses it.

    *Durability*: the record of a planned mailbox write (an intent) is synced when :meth:`intend` returns. The write's
    result is saved later: with the next intent, or by :meth:`flush` or :meth:`close`. If a crash loses the result, the
    next start recovers it by looking for the message in the mailbox. So a sender need not wait for the result to be
    saved.
    *Errors*: the constructor raises :class:`StoreHeld` if another process has the store open, and names that process.
    It raises :class:`StoreError` for other failures, including a newer schema, another program's file, a damaged file,
    and a folder that other users can access. It never repairs or renames a file.
    """

    kept_s = KEPT_S
    """Seconds for which this node remembers message IDs, and expects other nodes to. Only tests change it."""

    def __init__(
        self,
        path: str,
        *,
        clock: Callable[[], float] = time.time,
        migrations: Sequence[Sequence[str]] = MIGRATIONS,
        is_brief: bool = False,
    ) -> None:
        self.path = os.path.abspath(path)
        self.clock = clock
        self.flights: dict[str, Any] = {}
        self._mutex = threading.Lock()  # for the fields; never held during I/O
        self._writing = threading.Lock()  # for the connection that writes
        self._reading = threading.Lock()  # for the connection that reads, which need not wait for a commit's sync
        self._next = _Group()
        self._under_way: dict[str, IntentState] = {}
        self._commits = self._intents = 0
        self._has_deferred = False
        self.has_failed = False
        """Whether the last transaction failed because of the database."""
        make_folder(os.path.dirname(self.path))
        self._lock_fd = lock_store(self.path, is_brief)
        self.is_new = not os.path.exists(self.path) or not os.path.getsize(self.path)
        try:
            self._writer, self._reader = open_database(self.path, migrations)
            self._names = RemovalGuard(self.path)
        except BaseException:
            os.close(self._lock_fd)
            raise

    @property
    def repeatable_s(self) -> float:
        """The seconds after a first attempt in which another node certainly recognises a repeat, with a margin."""
        return self.kept_s * 23 / 24

    def statistics(self) -> StoreStatistics:
        """Return the store's counters, for status reports. No I/O."""
        with self._mutex:
            return StoreStatistics(self._commits, self._intents, len(self._next.results))

    # ---- message IDs

    def intent_of(self, message_id: str) -> Intent | None:
        """Return the record of the mailbox write for a message ID, or None if the ID is new. *Errors*: StoreError."""
        return self.known([message_id]).get(message_id)

    def known(self, message_ids: Iterable[str]) -> dict[str, Intent]:
        """Return the records of the mailbox writes for these message IDs, by ID. New IDs are left out.

        *Errors*: StoreError.
        """
        asked = list(message_ids)
        found: dict[str, Intent] = {}
        for at in range(0, len(asked), ASKED_AT_ONCE):
            some = asked[at : at + ASKED_AT_ONCE]
            marks = ",".join("?" * len(some))
            for intent in self._query(f"message_id IN ({marks})", some):
                found[intent.message_id] = intent
        return found

    def open_intents(self, folder: str | None = None, mailbox: str | None = None) -> list[Intent]:
        """Return the records of the mailbox writes whose result is unknown, optionally for one folder or mailbox.

        *Errors*: StoreError.
        """
        where = "state = 0 AND folder = ifnull(?, folder) AND mailbox = ifnull(?, mailbox) ORDER BY rowid"
        return [intent for intent in self._query(where, [folder, mailbox]) if intent.state == IntentState.OPEN]

    def intend(self, intents: Sequence[Intent]) -> None:
        """Record planned writes of messages to mailboxes (intents). Concurrent callers share one transaction.

        An intent replaces any earlier one with the same message ID. The caller must be sure that the earlier write did
        not reach its mailbox.

        *Durability*: synced when this returns.
        *Errors*: StoreError; the caller must then not write the messages.
        """
        self._wait_for(_Ticket(intents))

    def _wait_for(self, ticket: _Ticket) -> None:
        with self._mutex:
            self._next.tickets.append(ticket)
        with self._writing:
            if not ticket.done:
                self._commit()
        if ticket.error is not None:
            raise ticket.error

    def settle(self, results: Mapping[str, bool]) -> None:
        """Record, for each message ID, whether its line was written to the mailbox.

        This does no I/O: the next commit saves the results.
        """
        states = {
            message_id: IntentState.FILED if filed else IntentState.NOT_FILED for message_id, filed in results.items()
        }
        with self._mutex:
            self._next.results.update(states)

    def flush(self) -> None:
        """Commit the results and statements that :meth:`settle` and :meth:`defer` have queued.

        *Errors*: StoreError; they stay pending.
        """
        with self._writing:
            error = self._commit() if self._next.results or self._next.deferred else None
        if error is not None:
            raise error

    def expire(self) -> int:
        """Remove the message IDs that are older than 24 h; returns how many. *Errors*: StoreError."""
        before = self.clock() - self.kept_s
        removed = 0
        while True:
            with self._writing, self._transaction():
                count = self._writer.execute(
                    "DELETE FROM filings WHERE rowid IN (SELECT rowid FROM filings WHERE at < ? ORDER BY at LIMIT ?)",
                    (before, EXPIRED_AT_ONCE),
                ).rowcount
            removed += count
            if count < EXPIRED_AT_ONCE:
                return removed

    # ---- rows

    def rows(self) -> tuple[WatchedRow, ...]:
        """Return the sessions that :meth:`keep_rows` last saved, in the same order. *Errors*: StoreError."""
        with self._reading, sqlite_errors(self.path):
            found = self._reader.execute(f"SELECT {_ROW_COLUMNS} FROM rows ORDER BY rowid").fetchall()
        return tuple(WatchedRow(workspace_id, ProcessId(*process), handle) for workspace_id, *process, handle in found)

    def keep_rows(self, rows: Iterable[WatchedRow]) -> None:
        """Save ``rows`` as the full list of sessions whose processes the node monitors, in one transaction.

        *Durability*: synced when this returns.
        *Errors*: StoreError; the previous list is then kept.
        """
        with self._writing, self._transaction():
            self._writer.execute("DELETE FROM rows")
            self._writer.executemany(
                f"INSERT INTO rows ({_ROW_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?)",
                [(row.workspace_id, *row.process, row.handle) for row in rows],
            )

    # ---- other tables

    def read(self, query: str, values: Sequence[object] = ()) -> list[Any]:
        """Run a query and return its rows. *Errors*: StoreError."""
        with self._reading, sqlite_errors(self.path):
            return self._reader.execute(query, values).fetchall()

    def change(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Call ``work`` with the write connection in one transaction, and return its result.

        *Durability*: synced when this returns.
        *Errors*: StoreError, and whatever the work raises: nothing has changed.
        """
        with self._writing, self._transaction():
            return work(self._writer)

    def change_before_intent(self, work: Callable[[sqlite3.Connection], object]) -> None:
        """Call ``work`` as :meth:`change` does, for a change that matters only once an intent has followed it.

        *Durability*: it outlasts this process. The next commit syncs it, since all share one write-ahead log.
        """
        with self._writing, unsynced(self._writer, self.path), self._transaction():
            work(self._writer)

    def change_with_deferred(self, work: Callable[[sqlite3.Connection], object]) -> None:
        """Call ``work`` as :meth:`change` does, in one transaction with the statements queued by :meth:`defer`."""
        with self._writing:
            with self._mutex:
                deferred = self._next.deferred[:]
            with self._transaction():
                for statement in deferred:
                    self._writer.execute(*statement)
                work(self._writer)
            with self._mutex:
                del self._next.deferred[: len(deferred)]
                self._has_deferred = bool(self._next.deferred)

    def try_write(self) -> None:
        """Write to the database without adding to the queued changes. *Errors*: StoreError."""
        self.change_with_deferred(lambda database: database.execute(f"PRAGMA application_id = {APPLICATION_ID}"))

    def commit(self, sql: str, values: Sequence[object]) -> None:
        """Execute one SQL statement and wait for its commit. Concurrent callers share one transaction.

        *Errors*: StoreError.
        """
        self.commit_all([(sql, values)])

    def commit_all(self, statements: Sequence[Statement]) -> None:
        """Like :meth:`commit`, for several statements that take effect together."""
        self._wait_for(_Ticket((), statements))

    def defer(self, sql: str, values: Sequence[object]) -> None:
        """Queue one SQL statement for the next shared transaction. No I/O; a crash before that commit loses it."""
        with self._mutex:
            self._next.deferred.append((sql, values))
            self._has_deferred = True

    def flush_deferred(self) -> None:
        """Commit the statements that :meth:`defer` has queued, if any, so that :meth:`read` sees their effect.

        *Errors*: StoreError.
        """
        if self._has_deferred:
            self.flush()

    def close(self) -> None:
        """Commit the pending writes, close the store and release its lock. A second call does nothing.

        *Errors*: StoreError if the last results could not be written; the store is closed all the same.
        """
        with self._writing, self._reading:
            if self._lock_fd < 0:
                return
            try:
                error = self._commit() if self._next.results or self._next.deferred else None
                with sqlite_errors(self.path):
                    self._reader.close()
                    self._writer.close()
            finally:
                fd, self._lock_fd = self._lock_fd, -1
                os.close(fd)
        if error is not None:
            raise error

    def _query(self, where: str, values: Sequence[object]) -> list[Intent]:
        """Return the records of mailbox writes that match a WHERE clause, including results not yet committed.

        The uncommitted results are copied before the query, because a commit may clear them meanwhile.
        """
        with self._mutex:
            results = {**self._under_way, **self._next.results}
        with self._reading, sqlite_errors(self.path):
            rows = self._reader.execute(f"SELECT {_COLUMNS} FROM filings WHERE {where}", values).fetchall()
        intents = [Intent(*row) for row in rows]
        return [replace(intent, state=results.get(intent.message_id, intent.state)) for intent in intents]

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        """Run the block in a transaction. The caller holds ``_writing``. *Errors*: StoreError; nothing was written."""
        try:
            with sqlite_errors(self.path), transaction(self._writer):
                self._names.check()
                yield
        except StoreError:
            self.has_failed = True
            raise
        self.has_failed = False

    def _commit(self) -> StoreError | None:
        """Commit all queued writes in one transaction. The caller holds ``_writing``.

        An error is returned instead of raised, and is also passed to each caller that waits for this commit.
        """
        with self._mutex:
            group, self._next = self._next, _Group()
            self._under_way = group.results
        intents = [intent for ticket in group.tickets for intent in ticket.intents]
        error: StoreError | None = StoreError(f"a commit to the node's store {self.path} was interrupted")
        try:
            with self._transaction():
                self._write(group.results, intents)
                for statement in (
                    *group.deferred,
                    *(queued for ticket in group.tickets for queued in ticket.statements),
                ):
                    self._writer.execute(*statement)
            error = None
        except StoreError as caught:
            error = caught
        finally:
            with self._mutex:
                self._under_way = {}
                if error is not None:
                    self._next.results = {**group.results, **self._next.results}
                    self._next.deferred[:0] = group.deferred
                else:
                    self._has_deferred = bool(self._next.deferred)
                    self._commits += 1
                    self._intents += len(intents)
            for ticket in group.tickets:
                ticket.done, ticket.error = True, error
        return error

    def _write(self, results: Mapping[str, IntentState], intents: Sequence[Intent]) -> None:
        """Save the results of finished mailbox writes, and then the records of new writes (the intents).

        The order matters: a message ID that is in both is being retried, and must end up with an open result.
        """
        now = self.clock()
        self._writer.executemany(
            "UPDATE filings SET state = ? WHERE message_id = ?", [(state, key) for key, state in results.items()]
        )
        self._writer.executemany(
            f"INSERT OR REPLACE INTO filings ({_COLUMNS}, at) VALUES (?, ?, ?, ?, ?, ?, ?, {IntentState.OPEN}, ?)",
            [
                (
                    intent.message_id,
                    intent.folder,
                    intent.mailbox,
                    intent.body_hash,
                    intent.offset,
                    intent.size,
                    intent.line_hash,
                    now,
                )
                for intent in intents
            ],
        )
