"""Finds messages by their IDs in the mailboxes of one node.

The mailboxes are the truth. The index is a cache of what their lines say, in a database of its own that is made again
where it is lost. So a message is in it only once its line is on disk, and filing one costs nothing here.
"""

from __future__ import annotations

import math
import os
import sqlite3
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sotbus.comm import reading
from sotbus.comm.blocks import end_of_last_line, whole_lines_between
from sotbus.comm.folder import open_regular
from sotbus.errors import SotbusError
from sotbus.node.messages.lines import Indexed, rows_of
from sotbus.node.store.database import StoreError
from sotbus.node.store.schema import transaction
from sotbus.resolve.local import HANDLE
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from sotbus.comm.client import Client

FILE = "messages.db"
"""The index's name in the state folder."""

_COLUMNS = "message_id, kind, mailbox, number, offset, thread, re, sender, node, exp, ts, moved, via"

BY_RE, BY_MOVED = "re = ? AND re <> ''", "moved = ? AND moved <> ''"
"""Without the second term SQLite does not use the indexes, which leave out the others (Partial Indexes, 2)."""

_SCHEMA = (
    "CREATE TABLE messages ("
    " message_id TEXT PRIMARY KEY, kind TEXT NOT NULL, mailbox TEXT NOT NULL, number INTEGER NOT NULL,"
    " offset INTEGER NOT NULL, thread TEXT NOT NULL, re TEXT NOT NULL, sender TEXT NOT NULL, node TEXT NOT NULL,"
    " exp TEXT NOT NULL, ts TEXT NOT NULL, moved TEXT NOT NULL) WITHOUT ROWID",
    "CREATE INDEX messages_thread ON messages (thread)",
    "CREATE INDEX messages_re ON messages (re) WHERE re <> ''",
    "CREATE INDEX messages_moved ON messages (moved) WHERE moved <> ''",
    "CREATE INDEX messages_ts ON messages (ts)",
    "CREATE TABLE mailboxes ("
    " path TEXT PRIMARY KEY, inode INTEGER NOT NULL, end INTEGER NOT NULL, lines INTEGER NOT NULL) WITHOUT ROWID",
)

_MIGRATIONS = (_SCHEMA, ("ALTER TABLE messages ADD COLUMN via TEXT NOT NULL DEFAULT ''",))

VERSION = len(_MIGRATIONS)


@dataclass(frozen=True)
class _Read:
    """How far a mailbox's file has been read: ``lines`` lines, up to the byte ``end``."""

    inode: int
    end: int
    lines: int


class MessageIndex:
    """For worker threads. They wait for each other in the database only, and never for another one's mailbox.

    :param state: the node's state folder.
    :param clients: a client of the folder of each kind of mailbox.
    :param keep_s: for how long messages are known that were pruned.
    :param clock: seconds since the epoch.

    *Errors* of all methods: StoreError where the state folder cannot be used.
    """

    def __init__(
        self,
        state: str,
        clients: Mapping[str, Client],
        keep_s: float = math.inf,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self.clients = clients
        self._keep_s = keep_s
        self._clock = clock
        self._path = f"{state}/{FILE}"
        self._mutex = threading.Lock()
        self._database: sqlite3.Connection | None = None
        self._read: dict[str, _Read] = {}

    def __repr__(self) -> str:
        return f"<MessageIndex of {len(self._read)} mailboxes>"

    def find(self, message_id: str) -> Indexed | None:
        """The message with an ID, None where no mailbox has it. The comm folder is looked at last: it may hang."""
        found = self._select("message_id = ?", message_id)
        for kind in self.clients:
            if found:
                break
            self.update(kind)
            found = self._select("message_id = ?", message_id)
        return found[0] if found else None

    def known(self, message_id: str) -> Indexed | None:
        """The message with an ID, as far as mailboxes have been read."""
        return next(iter(self._select("message_id = ?", message_id)), None)

    def update(self, *kinds: str) -> None:
        """Take up what was filed since the last time. One mailbox that cannot be read now is read the next time.

        :param kinds: of mailboxes; all where none is named.
        """
        for kind in kinds or self.clients:
            client = self.clients[kind]
            with self._mutex:
                self._opened()
            try:
                with os.scandir(client.folder.inboxes) as found:
                    changed = [one.name for one in found if self._has_changed(one)]
            except FileNotFoundError:
                continue
            except OSError as error:
                raise StoreError(f"{client.folder.inboxes} cannot be read: {error.strerror or error}") from error
            for name in changed:
                with suppress(SotbusError):
                    self._take_up(kind, client, name.removesuffix(".jsonl"))

    def update_handle(self, handle: str) -> None:
        """Read a handle's inbox even if it looks unchanged: on NFS only opening it shows what other boxes appended."""
        with self._mutex:
            self._opened()
        with suppress(SotbusError):
            self._take_up(HANDLE, self.clients[HANDLE], handle)

    def lines_in(self, path: str) -> int:
        """How many lines a mailbox's file had at the last :meth:`update`."""
        read = self._read.get(path)
        return read.lines if read is not None else 0

    def moved_to(self, one: Indexed) -> Indexed | None:
        """The same message in its session's mailbox, where a subagent has not read it."""
        return next(iter(self._select("message_id = ?", one.moved)), None) if one.moved else None

    def first_of(self, one: Indexed) -> Indexed:
        """The message as it was sent, where a session has got it in its subagent's place."""
        return next(iter(self._select(BY_MOVED, one.message_id)), one)

    def replies_to(self, *message_ids: str) -> list[Indexed]:
        """The replies to a message, oldest first. Mail for a handle is none: nobody has checked its ``re``."""
        found = [one for message_id in message_ids for one in self._select(BY_RE, message_id)]
        return _as_sent([one for one in found if one.kind != HANDLE])

    def thread(self, thread: str) -> list[Indexed]:
        """The messages of a thread, oldest first."""
        return _as_sent(self._select("thread = ?", thread))

    def line_of(self, one: Indexed) -> bytes | None:
        """A message's line, without its newline; None where it has been pruned. *Errors*: SotbusError."""
        line, moved = self._line_of(one), self.moved_to(one)
        return self._line_of(moved) if line is None and moved is not None else line

    def copies_of(self, one: Indexed) -> list[Indexed]:
        """A message and its handed-over copy, as far as they have not been pruned. *Errors*: SotbusError."""
        first = self.first_of(one)
        return [copy for copy in (first, self.moved_to(first)) if copy and self._line_of(copy)]

    def _line_of(self, one: Indexed) -> bytes | None:
        path = self.clients[one.kind].folder.inbox(one.mailbox)
        try:
            fd = open_regular(path)
            try:
                line = next(whole_lines_between(fd, one.offset, os.fstat(fd).st_size), b"").partition(b"\n")[0]
            finally:
                os.close(fd)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise SotbusError(f"{path} cannot be read: {error.strerror or error}") from error
        more = (message.parse(line) or {}).get("sotbus")
        return line if isinstance(more, dict) and more.get("id") == one.message_id else None

    def close(self) -> None:
        """Close the database. A second call does nothing."""
        with self._mutex:
            if self._database is not None:
                self._database.close()
                self._database = None

    def _select(self, where: str, value: str) -> list[Indexed]:
        query = f"SELECT {_COLUMNS} FROM messages WHERE {where} ORDER BY ts, message_id"
        with self._mutex:
            database = self._opened()
            try:
                return [Indexed(*row) for row in database.execute(query, (value,))]
            except sqlite3.Error as error:
                raise self._failed(error) from error

    def _has_changed(self, one: os.DirEntry[str]) -> bool:
        if not (one.name.endswith(".jsonl") and one.name.isascii()):  # as all names of mailboxes are
            return False
        try:
            now = one.stat()
        except OSError:
            return False
        before = self._read.get(one.path, _Read(0, 0, 0))
        return now.st_size > 0 and (before.inode, before.end) != (now.st_ino, now.st_size)

    def _take_up(self, kind: str, client: Client, stem: str) -> None:
        """Read a mailbox from where the last time ended; a file that is another one by now, from its start.

        *Errors*: SotbusError; what was read before stays.
        """
        path = client.folder.inbox(stem)
        with ExitStack() as opened:
            with reading.locked_for_reading(client, stem, None):  # what lies before this end was filed, and stays
                fd = open_regular(path)
                opened.callback(os.close, fd)
                info = os.fstat(fd)
                end = end_of_last_line(fd, info.st_size)
            read = self._read.get(path, _Read(0, 0, 0))
            if read.inode != info.st_ino or read.end > end:
                read = _Read(info.st_ino, 0, 0)
                self._forget_old(kind, stem)
            try:
                for block in whole_lines_between(fd, read.end, end):
                    rows = rows_of(kind, stem, block, read.lines, read.end)
                    read = _Read(read.inode, read.end + len(block), read.lines + block.count(b"\n"))
                    self._save(path, read, rows)
            except OSError as error:
                raise SotbusError(f"{path} cannot be read: {error.strerror or error}") from error

    def _forget_old(self, kind: str, mailbox: str) -> None:
        """Forget the old messages of a mailbox that is read again; those that are still there come back."""
        if self._keep_s < math.inf:
            values = (kind, mailbox, message.stamp(self._clock() - self._keep_s))
            with self._transaction() as database:
                database.execute("DELETE FROM messages WHERE kind = ? AND mailbox = ? AND ts < ?", values)

    def _save(self, path: str, read: _Read, rows: list[Sequence[object]]) -> None:
        """Note the messages of one more block of a mailbox."""
        with self._transaction() as database:
            before = self._read.get(path, _Read(0, 0, 0))
            if before.inode == read.inode and before.end >= read.end:
                return  # another thread has read further meanwhile
            database.executemany(
                f"INSERT INTO messages ({_COLUMNS}) VALUES ({', '.join('?' * 13)}) ON CONFLICT (message_id) DO "
                "UPDATE SET offset = excluded.offset, number = excluded.number "
                "WHERE (kind, mailbox, sender, ts) = (excluded.kind, excluded.mailbox, excluded.sender, excluded.ts)",
                rows,
            )
            how_far = (path, read.inode, read.end, read.lines)
            database.execute("INSERT OR REPLACE INTO mailboxes (path, inode, end, lines) VALUES (?, ?, ?, ?)", how_far)
            self._read[path] = read

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        """*Errors*: StoreError; nothing has changed."""
        with self._mutex:
            database = self._opened()
            try:
                with transaction(database):
                    yield database
            except sqlite3.Error as error:
                raise self._failed(error) from error

    def _opened(self) -> sqlite3.Connection:
        """Under the mutex: the database, made again where it cannot be used. *Errors*: StoreError."""
        if self._database is None:
            try:
                try:
                    self._database = self._connect()
                except sqlite3.DatabaseError:  # it is damaged, or another release's
                    self._remove()
                    self._database = self._connect()
                found = self._database.execute("SELECT path, inode, end, lines FROM mailboxes")
                self._read = {path: _Read(*how_far) for path, *how_far in found}
            except (sqlite3.Error, OSError) as error:
                raise self._failed(error) from error
        return self._database

    def _connect(self) -> sqlite3.Connection:
        database = sqlite3.connect(self._path, timeout=0, isolation_level=None, check_same_thread=False)
        try:
            os.chmod(self._path, 0o600)
            database.execute("PRAGMA journal_mode = WAL")
            database.execute("PRAGMA synchronous = NORMAL")  # a power loss may lose the last rows, which are read again
            if (version := database.execute("PRAGMA user_version").fetchone()[0]) > VERSION:
                raise sqlite3.DatabaseError(f"its version is {version}")
            for number, statements in enumerate(_MIGRATIONS[version:], version + 1):
                with transaction(database):
                    for statement in (*statements, f"PRAGMA user_version = {number}"):
                        database.execute(statement)
        except BaseException:
            database.close()
            raise
        return database

    def _remove(self) -> None:
        for ending in ("", "-wal", "-shm"):
            with suppress(OSError):
                os.unlink(self._path + ending)

    def _failed(self, error: Exception) -> StoreError:
        """Under the mutex: the error for a database that fails. The next call opens it, or makes it again."""
        if self._database is not None:
            self._database.close()
            self._database = None
        if isinstance(error, sqlite3.DatabaseError) and not isinstance(error, sqlite3.OperationalError):
            self._remove()
        return StoreError(f"the index of messages {self._path} cannot be used: {error}", hint="run it again")


def _as_sent(several: list[Indexed]) -> list[Indexed]:
    """Those messages without the copies that sessions have got in their subagents' place."""
    copies = {one.moved for one in several}
    return [one for one in several if one.message_id not in copies]
