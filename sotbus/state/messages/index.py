"""The index that finds a message by its ID in this node's mailboxes, and the tracking of written mailboxes.

The mailboxes are the source of truth. The index is a cache in a separate database, which is rebuilt if it is lost. A
message is indexed only after its line is on disk, so the index adds no cost to sending.
"""

from __future__ import annotations

import math
import os
import sqlite3
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from itertools import count
from typing import TYPE_CHECKING, Any

from sotbus.errors import SotbusError
from sotbus.folder.folder import open_regular
from sotbus.folder.mailbox import reader
from sotbus.folder.mailbox.blocks import end_of_last_line, whole_lines_between
from sotbus.state.messages.lines import ID_ENDS_WITH, index_rows
from sotbus.state.messages.migrations import MIGRATIONS
from sotbus.state.store.cleaners import mark_database
from sotbus.state.store.database import StoreError, transaction
from sotbus.state.tasks import Step
from sotbus.state.values import Indexed
from sotbus.wire import message
from sotbus.wire.resolve.local import HANDLE, INSTANCE, SUBAGENT

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

    from sotbus.client.session.client import Client
    from sotbus.folder.protocols import LockManager

FILE = "messages.db"
"""The file name of the index database in the state folder."""

SETTLED_S = 600.0
"""The margin, in seconds, by which a scan for changed mailbox files looks back in time.

A scan skips files that are older than the previous scan's newest file by more than this. The margin is needed because
NFS reports changes late.
"""

_COLUMNS = "message_id, kind, mailbox, number, offset, thread, re, sender, node, exp, ts, moved, via, label"

BY_RE, BY_MOVED = "re = ? AND re <> ''", "moved = ? AND moved <> ''"
"""WHERE clauses. SQLite needs the ``<> ''`` term to use the partial indexes (SQLite, Partial Indexes, 2)."""

_SELECT_PROGRESS = "SELECT inode, end, lines FROM mailboxes WHERE path = ?"

_OWNED = f"(mailbox = ? AND kind = ?) OR (mailbox > ? AND mailbox < ? AND kind = '{SUBAGENT}')"

VERSION = len(MIGRATIONS)


class Writes:
    """A wrapper around a folder's mailbox locks that tracks which mailboxes were written and so need indexing.

    Each exclusive lock taken through it counts as a write. It cannot see other processes' locks, so it works only for
    folders that no other process appends to. Mailboxes are identified by their file names without the extension.
    Thread-safe.
    """

    def __init__(self, manager: LockManager) -> None:
        self.identity = manager.identity
        self.fences_data = manager.fences_data
        self.proves_fresh_read = manager.proves_fresh_read
        self.leased = getattr(manager, "leased", True)
        self._manager = manager
        self._mutex = threading.Lock()
        self._serial = count()
        self._pending: dict[str, int] = {}

    def fence(self, fd: int, bound_s: float) -> bool:
        return self._manager.fence(fd, bound_s)

    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[None]:
        with self._manager.hold(path, exclusive, bound_s):
            try:
                yield
            finally:
                if exclusive:
                    self.add(os.path.basename(path).removesuffix(".lock"))

    def add(self, stem: str) -> None:
        with self._mutex:
            self._pending[stem] = next(self._serial)

    def pending(self) -> list[tuple[str, int]]:
        """Return the mailboxes with unindexed writes, each with the serial number of its last write."""
        with self._mutex:
            return list(self._pending.items())

    def done(self, stem: str, serial: int) -> None:
        """Mark a mailbox as indexed, unless it was written again after the write numbered ``serial``."""
        with self._mutex:
            if self._pending.get(stem) == serial:
                del self._pending[stem]


@dataclass(frozen=True)
class _IndexProgress:
    """The indexing progress in a mailbox file: ``lines`` lines have been read, up to byte offset ``end``."""

    inode: int
    end: int
    lines: int


class MessageIndex:
    """The message index. Call it from worker threads; a thread that is blocked on a mailbox does not block the others.

    :param state: the node's state folder.
    :param clients: for each kind of mailbox, a client of its folder.
    :param keep_s: how long pruned messages stay in the index, in seconds.
    :param clock: returns seconds since the epoch.
    :param writes: write trackers for the kinds that only this node writes. Other folders are scanned at each update.
    :param active: returns the IDs of the mailboxes that a previous node may have written but not indexed.

    *Errors* of all methods: StoreError if the state folder cannot be used.
    """

    def __init__(
        self,
        state: str,
        clients: Mapping[str, Client],
        keep_s: float = math.inf,
        clock: Callable[[], float] = time.time,
        writes: Mapping[str, Writes] | None = None,
        active: Callable[[], Iterable[str]] | None = None,
    ) -> None:
        self.clients = clients
        self._keep_s = keep_s
        self._clock = clock
        self._path = f"{state}/{FILE}"
        self._mutex = threading.Lock()
        self._database: sqlite3.Connection | None = None
        self._writes = writes or {}
        self._active = active
        self._scanned_to: dict[str, float] = {}  # the latest change that a complete scan has seen, by kind
        self._caught_up: set[str] = set()  # kinds whose write tracker lists every mailbox with unindexed lines

    def __repr__(self) -> str:
        return f"<MessageIndex {self._path}>"

    def find(self, message_id: str, likely: Collection[tuple[str, str]] = ()) -> Indexed | None:
        """Find a message by ID, updating the index if needed. Return None if no mailbox has it.

        The handles' mailboxes are searched last, because their folder may be on a network mount that hangs.

        :param likely: the mailboxes that probably hold the message, as (kind, key) pairs. Each is read before the other
            mailboxes of its kind.
        """
        found = self.known(message_id)
        for kind in self.clients:
            for key in (key for of, key in likely if of == kind and "/" not in key):
                if found is None and self.update_mailbox(kind, key):
                    found = self.known(message_id)
            if found is None:
                self.update(kind)
                found = self.known(message_id)
        return found

    def known(self, message_id: str) -> Indexed | None:
        """Look up a message by ID, without updating the index."""
        return next(iter(self._select("message_id = ?", message_id)), None)

    def update(self, *kinds: str) -> None:
        """Index the messages filed since the last update. An unreadable mailbox is retried at the next update.

        :param kinds: the kinds of mailboxes to index; all by default.
        """
        for kind in kinds or self.clients:
            with self._mutex:
                self._opened()
            writes = self._writes.get(kind)
            if writes is None:
                self._scan(kind)
                continue
            if kind not in self._caught_up:
                self._catch_up(kind, writes)
            for stem, serial in writes.pending():
                if self.update_mailbox(kind, stem):
                    writes.done(stem, serial)

    def update_mailbox(self, kind: str, key: str) -> bool:
        """Index one mailbox, and return False if it cannot be read.

        It is read even if it looks unchanged, because on NFS only opening a file reveals what other boxes appended.
        """
        with self._mutex:
            self._opened()
        with Step(f"mailbox {key}"), suppress(SotbusError):
            self._index_mailbox(kind, self.clients[kind], key)
            return True
        return False

    def lines_in(self, path: str) -> int:
        """Return the number of lines that a mailbox file had at the last :meth:`update`."""
        return self._progress(path).lines

    def moved_to(self, entry: Indexed) -> Indexed | None:
        """Return the copy of a subagent's message that was moved to its parent session's mailbox, or None.

        A subagent's unread mail is moved there when its turn ends.
        """
        return next(iter(self._select("message_id = ?", entry.moved)), None) if entry.moved else None

    def first_of(self, entry: Indexed) -> Indexed:
        """Return the original of a message that was moved from a subagent's mailbox to its parent session's.

        Any other message is returned as it is.
        """
        return next(iter(self._select(BY_MOVED, entry.message_id)), entry)

    def replies_to(self, *message_ids: str) -> list[Indexed]:
        """Return the replies to these messages, oldest first.

        Messages in the mailboxes of handles are left out, because their ``re`` (in reply to) field is not verified.
        """
        found = [entry for message_id in message_ids for entry in self._select(BY_RE, message_id)]
        return _without_copies([entry for entry in found if entry.kind != HANDLE])

    def thread(self, thread: str) -> list[Indexed]:
        """Return the messages of a thread, oldest first."""
        return _without_copies(self._select("thread = ?", thread))

    def sent_by(self, sender: str, node: str, most: int) -> list[Indexed]:
        """Return a sender's last ``most`` messages, newest first. This scans the whole index."""
        query = (
            f"SELECT {_COLUMNS} FROM messages WHERE sender = ? AND node = ? ORDER BY ts DESC, message_id DESC LIMIT ?"
        )
        return [Indexed(*row) for row in self._query(query, sender, node, most)]

    def ending_with(self, ending: str) -> list[Indexed]:
        """Return the messages whose ID has this ending, in any case. This scans the whole index."""
        return self._select(ID_ENDS_WITH, ending)

    def line_of(self, entry: Indexed) -> bytes | None:
        """Read a message's line, without its newline. Return None if it was pruned. *Errors*: SotbusError."""
        line, moved = self._line_of(entry), self.moved_to(entry)
        return self._line_of(moved) if line is None and moved is not None else line

    def copies_of(self, entry: Indexed) -> list[Indexed]:
        """Return the index entries for a message's copies that are still on disk, including the original.

        There can be two: the original in a subagent's mailbox, and the copy that was made in the parent session's
        mailbox because the subagent had not read it.

        *Errors*: SotbusError.
        """
        first = self.first_of(entry)
        return [copy for copy in (first, self.moved_to(first)) if copy and self._line_of(copy)]

    def _line_of(self, entry: Indexed) -> bytes | None:
        if (line := self._line_at_offset(entry)) is not None:
            return line
        path = self.clients[entry.kind].folder.inbox(entry.mailbox)
        if self._has_changed(path):  # a prune moves the lines that it keeps
            self.update_mailbox(entry.kind, os.path.basename(path).removesuffix(".jsonl"))
        now = self.known(entry.message_id)
        return self._line_at_offset(now) if now is not None and now.offset != entry.offset else None

    def _line_at_offset(self, entry: Indexed) -> bytes | None:
        path = self.clients[entry.kind].folder.inbox(entry.mailbox)
        try:
            fd = open_regular(path)
            try:
                line = next(whole_lines_between(fd, entry.offset, os.fstat(fd).st_size), b"").partition(b"\n")[0]
            finally:
                os.close(fd)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise SotbusError(f"cannot read {path}: {error.strerror or error}") from error
        more = (message.parse(line) or {}).get("sotbus")
        return line if isinstance(more, dict) and more.get("id") == entry.message_id else None

    def mailboxes(self, kind: str, after: str = "") -> Iterator[str]:
        """Yield the file names, without extension, of the indexed mailboxes of one kind, sorted by path.

        :param after: skip the files whose full name sorts at or before this string.
        """
        folder = f"{self.clients[kind].folder.inboxes}/"
        last = folder + after
        query = "SELECT path FROM mailboxes WHERE path > ? AND path < ? ORDER BY path LIMIT 1000"
        while found := self._query(query, last, _after_all_below(folder)):
            for (last,) in found:
                yield last.removeprefix(folder).removesuffix(".jsonl")

    def ids_in(self, kind: str, keys: Iterable[str]) -> list[str]:
        """Return the IDs of the messages in these mailboxes, including those of the sessions' subagents."""
        query = f"SELECT message_id FROM messages WHERE {_OWNED}"
        return [message_id for key in keys for (message_id,) in self._query(query, *_owned(kind, key))]

    def drop(self, kind: str, keys: Iterable[str]) -> None:
        """Remove mailboxes and their messages from the index. The caller has locked them and will delete them."""
        with self._transaction() as database:
            for key in keys:
                database.execute(f"DELETE FROM messages WHERE {_OWNED}", _owned(kind, key))
                database.execute("DELETE FROM mailboxes WHERE path = ?", (self.clients[kind].folder.inbox(key),))

    def drop_missing(self, kind: str) -> None:
        """Forget the indexing progress of deleted mailboxes. Their messages stay in the index."""
        for path in map(self.clients[kind].folder.inbox, self.mailboxes(kind)):
            if not os.path.lexists(path):
                self._query("DELETE FROM mailboxes WHERE path = ?", path)

    def close(self) -> None:
        """Close the database. A second call does nothing."""
        with self._mutex:
            if self._database is not None:
                self._database.close()
                self._database = None

    def _select(self, where: str, value: str) -> list[Indexed]:
        query = f"SELECT {_COLUMNS} FROM messages WHERE {where} ORDER BY ts, message_id"
        return [Indexed(*row) for row in self._query(query, value)]

    def _query(self, query: str, *values: object) -> list[Any]:
        with self._mutex:
            database = self._opened()
            try:
                return database.execute(query, values).fetchall()
            except sqlite3.Error as error:
                raise self._failed(error) from error

    def _progress(self, path: str) -> _IndexProgress:
        return _IndexProgress(*next(iter(self._query(_SELECT_PROGRESS, path)), (0, 0, 0)))

    def _has_changed(self, path: str) -> bool:
        try:
            now = os.stat(path)
        except OSError:
            return False
        if not now.st_size:
            return False
        before = self._progress(path)
        return (before.inode, before.end) != (now.st_ino, now.st_size)

    def _scan(self, kind: str) -> list[str]:
        """Index every changed mailbox of one kind. Return the names of the mailboxes that could not be read."""
        folder = self.clients[kind].folder.inboxes
        changed, newest = [], self._scanned_to.get(kind, 0.0)
        settled = min(newest, time.time()) - SETTLED_S
        try:
            with os.scandir(folder) as found:
                for entry in found:
                    if entry.name.endswith(".jsonl") and entry.name.isascii() and (at := _mtime(entry)) >= settled:
                        newest = max(newest, at)
                        if self._has_changed(entry.path):
                            changed.append(entry.name.removesuffix(".jsonl"))
        except FileNotFoundError:
            return []
        except OSError as error:
            raise StoreError(f"cannot read {folder}: {error.strerror or error}") from error
        left = [stem for stem in changed if not self.update_mailbox(kind, stem)]
        if not left:
            self._scanned_to[kind] = newest
        return left

    def _catch_up(self, kind: str, writes: Writes) -> None:
        """Find the mail that earlier runs of the node wrote but did not index.

        This normally scans every mailbox of the given kind. For sessions' mailboxes, one complete scan is recorded in
        the index. Later runs then check only the mailboxes that the ``active`` callback returns.
        """
        folder = self.clients[kind].folder
        if kind == INSTANCE and self._active and self._query("SELECT 1 FROM scanned WHERE folder = ?", folder.root):
            left = [key for key in self._active() if self._has_changed(folder.inbox(key))]
        elif not (left := self._scan(kind)):
            self._query("INSERT OR IGNORE INTO scanned VALUES (?)", folder.root)
        for stem in left:
            writes.add(stem)
        self._caught_up.add(kind)

    def _index_mailbox(self, kind: str, client: Client, stem: str) -> None:
        """Index a mailbox's new lines, or all of its lines if the file was replaced.

        *Errors*: SotbusError; lines that were already indexed are kept.
        """
        path = client.folder.inbox(stem)
        with ExitStack() as opened:
            # Lock only to find the end of the file: the lines before it are complete and do not change.
            with reader.locked_for_reading(client, stem, None):
                try:
                    fd = open_regular(path)
                except FileNotFoundError:
                    return
                opened.callback(os.close, fd)
                info = os.fstat(fd)
                end = end_of_last_line(fd, info.st_size)
            read = self._progress(path)
            try:
                # A replaced file can get an inode number back, hence the check for a line end.
                if read.inode != info.st_ino or read.end > end or os.pread(fd, 1, read.end - 1) != b"\n":
                    if read.end:
                        self._restart(kind, stem, path)
                    read = _IndexProgress(info.st_ino, 0, 0)
                for block in whole_lines_between(fd, read.end, end):
                    rows = index_rows(kind, stem, block, read.lines, read.end)
                    read = _IndexProgress(read.inode, read.end + len(block), read.lines + block.count(b"\n"))
                    self._save(path, read, rows)
            except OSError as error:
                raise SotbusError(f"cannot read {path}: {error.strerror or error}") from error

    def _restart(self, kind: str, mailbox: str, path: str) -> None:
        """Prepare to index a mailbox from the start, because its file was replaced.

        Its index entries that are older than ``keep_s`` are deleted.
        """
        with self._transaction() as database:
            database.execute("DELETE FROM mailboxes WHERE path = ?", (path,))
            if self._keep_s < math.inf:
                values = (kind, mailbox, message.stamp(self._clock() - self._keep_s))
                database.execute("DELETE FROM messages WHERE kind = ? AND mailbox = ? AND ts < ?", values)

    def _save(self, path: str, read: _IndexProgress, rows: list[Sequence[object]]) -> None:
        """Save the index rows for one block of a mailbox file, and how far the file has been read."""
        with self._transaction() as database:
            before = _IndexProgress(*(database.execute(_SELECT_PROGRESS, (path,)).fetchone() or (0, 0, 0)))
            if before.inode == read.inode and before.end >= read.end:
                return  # another thread has read further meanwhile
            database.executemany(
                f"INSERT INTO messages ({_COLUMNS}) VALUES ({', '.join('?' * 14)}) ON CONFLICT (message_id) DO "
                "UPDATE SET offset = excluded.offset, number = excluded.number "
                "WHERE (kind, mailbox, sender, ts) = (excluded.kind, excluded.mailbox, excluded.sender, excluded.ts)",
                rows,
            )
            how_far = (path, read.inode, read.end, read.lines)
            database.execute("INSERT OR REPLACE INTO mailboxes (path, inode, end, lines) VALUES (?, ?, ?, ?)", how_far)

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        """Run a transaction while holding the mutex. *Errors*: StoreError, after a rollback."""
        with self._mutex:
            database = self._opened()
            try:
                with transaction(database):
                    yield database
            except sqlite3.Error as error:
                raise self._failed(error) from error

    def _opened(self) -> sqlite3.Connection:
        """Return the index database, opening it if needed and recreating it if it is unusable.

        The caller must hold the mutex.

        *Errors*: StoreError.
        """
        if self._database is None:
            try:
                try:
                    self._database = self._connect()
                except sqlite3.DatabaseError:  # corrupt, or written by a newer release
                    self._remove()
                    self._database = self._connect()
                self._caught_up.clear()
                self._scanned_to.clear()
            except (sqlite3.Error, OSError) as error:
                raise self._failed(error) from error
        return self._database

    def _connect(self) -> sqlite3.Connection:
        database = sqlite3.connect(self._path, timeout=0, isolation_level=None, check_same_thread=False)
        try:
            os.chmod(self._path, 0o600)
            database.execute("PRAGMA journal_mode = WAL")
            database.execute("PRAGMA cache_size = -512")  # KiB; the kernel caches the rest
            database.execute("PRAGMA synchronous = NORMAL")  # a power loss may lose the last rows, which are read again
            database.execute("PRAGMA checkpoint_fullfsync = ON")  # but on macOS too it must not damage the file
            if (version := database.execute("PRAGMA user_version").fetchone()[0]) > VERSION:
                raise sqlite3.DatabaseError(f"unsupported schema version {version}")
            for number, statements in enumerate(MIGRATIONS[version:], version + 1):
                with transaction(database):
                    for statement in (*statements, f"PRAGMA user_version = {number}"):
                        database.execute(statement)
        except BaseException:
            database.close()
            raise
        mark_database(self._path)
        return database

    def _remove(self) -> None:
        for ending in ("", "-wal", "-shm"):
            with suppress(OSError):
                os.unlink(self._path + ending)

    def _failed(self, error: Exception) -> StoreError:
        """Close the index database after an error, and return the StoreError to raise.

        A corrupt database is deleted. The caller must hold the mutex.
        """
        if self._database is not None:
            self._database.close()
            self._database = None
        if isinstance(error, sqlite3.DatabaseError) and not isinstance(error, sqlite3.OperationalError):
            self._remove()
        return StoreError(f"cannot use the message index {self._path}: {error}", hint="try again")


def _mtime(entry: os.DirEntry[str]) -> float:
    try:
        return entry.stat().st_mtime
    except OSError:
        return 0.0


def _owned(kind: str, key: str) -> tuple[str, ...]:
    return key, kind, f"{key}/", _after_all_below(f"{key}/")


def _after_all_below(folder: str) -> str:
    """Return the exclusive upper bound of the strings that start with ``folder``, which must end with a slash."""
    return folder[:-1] + chr(ord("/") + 1)


def _without_copies(several: list[Indexed]) -> list[Indexed]:
    """Remove duplicates from a list of messages: the copies moved from a subagent's mailbox to its parent's.

    A copy is removed only if its original is in the list.
    """
    copies = {entry.moved for entry in several}
    return [entry for entry in several if entry.message_id not in copies]
