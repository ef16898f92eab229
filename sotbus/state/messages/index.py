"""The index that finds a message by its ID in this node's mailboxes, and the tracking of written mailboxes.

The mailboxes are the source of truth. The index is a cache in a separate database, which is rebuilt if it is lost. A
message is indexed only after its line is on disk, so the index adds no cost to sending.

A request indexes only a little. More goes to a backlog, which the node indexes in the background. Until then, a lookup
searches the backlog's raw lines for its ID, and indexes those that have it.
"""

from __future__ import annotations

import math
import os
import sqlite3
import threading
import time
from contextlib import contextmanager, suppress
from itertools import count
from operator import attrgetter
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.bus.feed.mailbox_files import checksum_before, open_mailbox
from sotbus.bus.feed.sieve import Clue, Sieve, choose_word
from sotbus.errors import SotbusError
from sotbus.folder.mailbox.blocks import end_of_last_line, newlines_between, whole_lines_between
from sotbus.plugin.defaults import shared_files
from sotbus.state.messages.backlog import IndexBacklog, IndexProgress, Postponed
from sotbus.state.messages.lines import MARK, Unlisted, giving_way, index_lines, number_lines
from sotbus.state.messages.migrations import MIGRATIONS
from sotbus.state.store.cleaners import mark_database
from sotbus.state.store.database import StoreError, transaction
from sotbus.state.tasks import TaskStep
from sotbus.state.values import Indexed
from sotbus.wire import message
from sotbus.wire.id_endings import MIN_ENDING
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

    from sotbus.bus.feed.mailbox_files import OpenMailbox
    from sotbus.client.session.client import Client
    from sotbus.folder.protocols import LockManager

FILE = "messages.db"
"""The file name of the index database in the state folder."""

SETTLED_S = 600.0
"""The margin, in seconds, by which a scan for changed mailbox files looks back in time.

A scan skips files that are older than the previous scan's newest file by more than this. The margin is needed because
NFS reports changes late.
"""

PROMPT_BYTES = 1 << 20
"""Size of the mail in one mailbox or one scan that a request indexes itself, in about 50 ms."""

OPENING_BYTES = 8 << 10
"""Size of the mail that takes as long to index as opening a mailbox and saving its progress."""

_COLUMNS = "message_id, kind, mailbox, number, offset, thread, re, sender, node, exp, ts, moved, via, label"

BY_RE, BY_MOVED = "re = ? AND re <> ''", "moved = ? AND moved <> ''"
"""WHERE clauses. SQLite needs the ``<> ''`` term to use the partial indexes (SQLite, Partial Indexes, 2)."""

_INSERT = f"INSERT OR IGNORE INTO messages ({_COLUMNS}) VALUES ({', '.join('?' * len(Indexed._fields))})"

_PROGRESS = ", ".join(IndexProgress._fields)

_SELECT_PROGRESS = f"SELECT {_PROGRESS} FROM mailboxes WHERE path = ?"

_SAVE_PROGRESS = f"REPLACE INTO mailboxes (path, {_PROGRESS}) VALUES (?, ?, ?, ?, ?, ?)"

_OWNED = f"(mailbox = ? AND kind = ?) OR (mailbox > ? AND mailbox < ? AND kind = '{RecipientKind.SUBAGENT}')"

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


class _Change(NamedTuple):
    mailbox: Postponed
    new_bytes: int


class MessageIndex:
    """The message index. Call it from worker threads; a thread that is blocked on a mailbox does not block the others.

    :param state: the node's state folder.
    :param clients: for each kind of mailbox, a client of its folder.
    :param keep_s: how long pruned messages stay in the index, in seconds.
    :param clock: returns seconds since the epoch.
    :param writes: write trackers for the kinds that only this node writes. Other folders are scanned at each update.
    :param active: returns the IDs of the mailboxes that a previous node may have written but not indexed.
    :param node: this node's name.

    *Errors* of all methods: StoreError if the state folder cannot be used.
    """

    def __init__(
        self,
        state: str,
        clients: Mapping[RecipientKind, Client],
        keep_s: float = math.inf,
        clock: Callable[[], float] = time.time,
        writes: Mapping[RecipientKind, Writes] | None = None,
        active: Callable[[], Iterable[str]] | None = None,
        node: str = "",
    ) -> None:
        self.clients = clients
        self.backlog = IndexBacklog(node)
        self._keep_s = keep_s
        self._clock = clock
        self._path = f"{state}/{FILE}"
        self._mutex = threading.Lock()
        self._database: sqlite3.Connection | None = None
        self._writes = writes or {}
        self._active = active
        self._scanned_to: dict[str, float] = {}  # the latest change that a complete scan has seen, by kind
        self._caught_up: set[str] = set()  # kinds whose write tracker lists every mailbox with unindexed lines
        self._unrecorded: set[str] = set()  # kinds whose complete scan has left a backlog

    def __repr__(self) -> str:
        return f"<MessageIndex {self._path}>"

    def find(self, message_id: str, likely: Collection[tuple[str, str]] = ()) -> Indexed | None:
        """Find a message by ID, refreshing the index if needed. Return None if no mailbox has it.

        The handles' mailboxes are searched last, because their folder may be on a network mount that hangs.

        :param likely: the mailboxes that probably hold the message, as (kind, key) pairs. Each is read before the other
            mailboxes of its kind.
        """
        found = self._look_up(message_id, [])
        for kind in self.clients:
            for key in (key for of, key in likely if of == kind and "/" not in key):
                if found is None and self.update_mailbox(kind, key):
                    found = self._look_up(message_id, [])
            if found is None:
                self.refresh(kind)
                found = self._look_up(message_id, [kind])
        return found

    def known(self, message_id: str) -> Indexed | None:
        """Look up a message by ID, without refreshing the index."""
        return self._look_up(message_id, self.clients)

    def _look_up(self, message_id: str, kinds: Iterable[RecipientKind]) -> Indexed | None:
        """Look up a message in the index, and then in the backlog of these kinds in turn."""
        found = self._select("message_id = ?", message_id)
        for kind in kinds:
            if not found and self.backlog:
                self._search_backlog(message_id, [kind])
                found = self._select("message_id = ?", message_id)
        return next(iter(found), None)

    def update(self, *kinds: RecipientKind) -> None:
        """Refresh the index, and index its backlog too. That may take minutes, so no request should wait for it."""
        self.refresh(*kinds)
        for kind in kinds or self.clients:
            for postponed in self.backlog.list_kind(kind):
                with TaskStep(f"mailbox {postponed.stem}"), suppress(SotbusError):
                    self._index_mailbox(kind, postponed.stem, in_background=True)
                    self.backlog.remove(postponed)
            self._record_scan(kind)

    def refresh(self, *kinds: RecipientKind) -> None:
        """Let lookups find the messages filed since the last refresh. An unreadable mailbox is retried at the next.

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

    def update_mailbox(self, kind: RecipientKind, key: str) -> bool:
        """Refresh one mailbox, and return False if it cannot be read.

        It is read even if it looks unchanged, because on NFS only opening a file reveals what other boxes appended.
        """
        with self._mutex:
            self._opened()
        with TaskStep(f"mailbox {key}"), suppress(SotbusError):
            self._index_mailbox(kind, key, in_background=False)
            return True
        return False

    def lines_in(self, path: str) -> int:
        """Return the number of lines that a mailbox file is known to have. :meth:`update_mailbox` counts all."""
        postponed = self.backlog.get(path)
        if postponed is not None and postponed.tail is not None:
            return postponed.tail.lines
        return self._progress(path).lines

    def moved_to(self, entry: Indexed) -> Indexed | None:
        """Return the copy of a subagent's message that was moved to its parent session's mailbox, or None.

        A subagent's unread mail is moved there when its turn ends.
        """
        return self._look_up(entry.moved, [RecipientKind.INSTANCE]) if entry.moved else None

    def first_of(self, entry: Indexed) -> Indexed:
        """Return the original of a message that was moved from a subagent's mailbox to its parent session's.

        Any other message is returned as it is.
        """
        return next(iter(self._select(BY_MOVED, entry.message_id)), entry)

    def replies_to(self, *message_ids: str) -> list[Indexed]:
        """Return the replies to these messages, oldest first.

        Messages in the mailboxes of handles are left out, because their ``re`` (in reply to) field is not verified.
        """
        for message_id in message_ids:
            self._search_backlog(message_id, [kind for kind in self.clients if kind != RecipientKind.HANDLE])
        found = [entry for message_id in message_ids for entry in self._select(BY_RE, message_id)]
        return _without_copies([entry for entry in found if entry.kind != RecipientKind.HANDLE])

    def thread(self, thread: str) -> list[Indexed]:
        """Return the messages of a thread, oldest first."""
        self._search_backlog(thread, self.clients)
        return _without_copies(self._select("thread = ?", thread))

    def sent_by(self, sender: str, node: str, most: int) -> list[Indexed]:
        """Return a sender's last ``most`` messages, newest first. Those in the backlog may be missing."""
        query = (
            f"SELECT {_COLUMNS} FROM messages WHERE sender = ? AND node = ? ORDER BY ts DESC, message_id DESC LIMIT ?"
        )
        return [Indexed(*row) for row in self._query(query, sender, node, most)]

    def ending_with(self, ending: str) -> list[Indexed]:
        """Return the messages whose ID has this ending, in any case. It has at least ``MIN_ENDING`` characters."""
        for spelling in (ending, ending.upper()):
            self._search_backlog(spelling, self.clients)
        return self._select(_ends_with("message_id"), ending)

    def find_offsets(self, endings: Sequence[str], most: int) -> tuple[dict[str, IndexProgress], dict[str, list[int]]]:
        """Return the progress in each file, and the offsets up to there of all lines with an ID or thread that fits.

        Both are by path, and from one moment. Some offsets may be those of other lines, or of none.

        :param endings: whole IDs, or endings of at least ``MIN_ENDING`` characters.
        :param most: the number of offsets after which a query stops.
        """
        by_id, by_thread = _ends_with("message_id"), _ends_with("thread")
        offsets: dict[str, list[int]] = {}
        with self._transaction() as database:
            files = database.execute(f"SELECT path, {_PROGRESS} FROM mailboxes").fetchall()
            for ending in endings:
                for where in (by_id, f"{by_thread} AND thread <> message_id"):
                    query = f"SELECT kind, mailbox, offset FROM messages WHERE {where} LIMIT ?2"
                    for kind, mailbox, offset in database.execute(query, (ending, most)):
                        offsets.setdefault(self.clients[kind].folder.inbox(mailbox), []).append(offset)
                query = f"SELECT path, offset FROM unlisted WHERE {by_id} OR {by_thread} LIMIT ?2"
                for path, offset in database.execute(query, (ending, most)):
                    offsets.setdefault(path, []).append(offset)
        return {path: IndexProgress(*read) for path, *read in files}, offsets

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
        stem = os.path.basename(path).removesuffix(".jsonl")
        if self._find_change(entry.kind, stem):  # a prune moves the lines that it keeps
            self.update_mailbox(entry.kind, stem)
        if self.backlog.get(path):
            self._search_backlog(entry.message_id, [entry.kind])
        now = self.known(entry.message_id)
        return self._line_at_offset(now) if now is not None and now.offset != entry.offset else None

    def _line_at_offset(self, entry: Indexed) -> bytes | None:
        path = self.clients[entry.kind].folder.inbox(entry.mailbox)
        try:
            fd = shared_files.open(path)
            try:
                line = next(whole_lines_between(fd, entry.offset, os.fstat(fd).st_size), b"").partition(b"\n")[0]
            finally:
                os.close(fd)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise SotbusError(f"cannot read {path}: {error.strerror or error}") from error
        return line if StoredMessage.parse_or_empty(line).filing_id == entry.message_id else None

    def mailboxes(self, kind: RecipientKind, after: str = "") -> Iterator[str]:
        """Yield the file names, without extension, of the indexed mailboxes of one kind, sorted by path.

        :param after: skip the files whose full name sorts at or before this string.
        """
        folder = f"{self.clients[kind].folder.inboxes}/"
        last = folder + after
        query = "SELECT path FROM mailboxes WHERE path > ? AND path < ? ORDER BY path LIMIT 1000"
        while found := self._query(query, last, _after_all_below(folder)):
            for (last,) in found:
                yield last.removeprefix(folder).removesuffix(".jsonl")

    def ids_in(self, kind: RecipientKind, keys: Iterable[str]) -> list[str]:
        """Return the IDs of the messages in these mailboxes, including those of the sessions' subagents."""
        query = f"SELECT message_id FROM messages WHERE {_OWNED}"
        return [message_id for key in keys for (message_id,) in self._query(query, *_owned(kind, key))]

    def drop(self, kind: RecipientKind, keys: Iterable[str]) -> None:
        """Remove mailboxes and their messages from the index. The caller has locked them and will delete them."""
        with self._transaction() as database:
            for key in keys:
                database.execute(f"DELETE FROM messages WHERE {_OWNED}", _owned(kind, key))
                _forget_file(database, self.clients[kind].folder.inbox(key))

    def drop_missing(self, kind: RecipientKind) -> None:
        """Forget the indexing progress of deleted mailboxes. Their messages stay in the index."""
        for path in map(self.clients[kind].folder.inbox, self.mailboxes(kind)):
            if not os.path.lexists(path):
                with self._transaction() as database:
                    _forget_file(database, path)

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

    def _progress(self, path: str) -> IndexProgress:
        return IndexProgress(*next(iter(self._query(_SELECT_PROGRESS, path)), ()))

    def _find_change(self, kind: RecipientKind, stem: str) -> _Change | None:
        """Return what has been written to a mailbox since it was last indexed or postponed, or None."""
        path = self.clients[kind].folder.inbox(stem)
        try:
            now = os.stat(path)
        except OSError:
            return None
        if (postponed := self.backlog.get(path)) is not None:
            inode = postponed.inode
            end = postponed.tail.end if postponed.tail else postponed.size
        else:
            inode, end, *_ = self._progress(path)
        if not now.st_size or (inode, end) == (now.st_ino, now.st_size):
            return None
        has_grown = inode == now.st_ino and end < now.st_size
        new_from = end if has_grown else 0
        start = min(new_from, postponed.start) if postponed else new_from
        mailbox = Postponed(kind, stem, path, now.st_ino, start, now.st_size, now.st_mtime)
        return _Change(mailbox, now.st_size - new_from)

    def _scan(self, kind: RecipientKind) -> list[str]:
        """Refresh every changed mailbox of one kind. Return the names of the mailboxes that could not be read."""
        folder = self.clients[kind].folder.inboxes
        recent, newest = [], self._scanned_to.get(kind, 0.0)
        settled = min(newest, time.time()) - SETTLED_S
        try:
            with os.scandir(folder) as found:
                for entry in found:
                    if entry.name.endswith(".jsonl") and entry.name.isascii() and (at := _mtime(entry)) >= settled:
                        newest = max(newest, at)
                        recent.append(entry.name.removesuffix(".jsonl"))
        except FileNotFoundError:
            return []
        except OSError as error:
            raise StoreError(f"cannot read {folder}: {error.strerror or error}") from error
        left = self._refresh_changed(kind, recent)
        if not left:
            self._scanned_to[kind] = newest
        return left

    def _refresh_changed(self, kind: RecipientKind, stems: Iterable[str]) -> list[str]:
        """Index the latest changes to these mailboxes, and postpone the others. Return those that could not be read."""
        changes = filter(None, (self._find_change(kind, stem) for stem in stems))
        prompt, postponed = [], []
        work = 0
        for change in sorted(changes, key=attrgetter("mailbox.written_s"), reverse=True):
            work += change.new_bytes + OPENING_BYTES
            # no search of the backlog could find their ``moved``
            if work <= PROMPT_BYTES or kind == RecipientKind.SUBAGENT:
                prompt.append(change.mailbox.stem)
            else:
                postponed.append(change.mailbox)
        if postponed:
            self.backlog.add(*postponed)
        return [stem for stem in prompt if not self.update_mailbox(kind, stem)]

    def _catch_up(self, kind: RecipientKind, writes: Writes) -> None:
        """Find the mail that earlier runs of the node wrote but did not index.

        This normally scans every mailbox of the given kind. For sessions' mailboxes, one complete scan is recorded in
        the index. Later runs then check only the mailboxes that the ``active`` callback returns.
        """
        root = self.clients[kind].folder.root
        if (
            kind == RecipientKind.INSTANCE
            and self._active
            and self._query("SELECT 1 FROM scanned WHERE folder = ?", root)
        ):
            left = self._refresh_changed(kind, set(self._active()))
        elif not (left := self._scan(kind)):
            self._unrecorded.add(kind)
            self._record_scan(kind)
        for stem in left:
            writes.add(stem)
        self._caught_up.add(kind)

    def _record_scan(self, kind: RecipientKind) -> None:
        """Record a complete scan, once all that it has found is indexed."""
        if kind in self._unrecorded and not self.backlog.list_kind(kind):
            self._query("INSERT OR IGNORE INTO scanned VALUES (?)", self.clients[kind].folder.root)
            self._unrecorded.discard(kind)

    def _index_mailbox(self, kind: RecipientKind, stem: str, *, in_background: bool) -> None:
        """Index a mailbox's new lines, or all of its lines if the file was replaced.

        :param in_background: give way to requests. Otherwise leave the lines to the backlog if they are many.

        *Errors*: SotbusError; lines that were already indexed are kept.
        """
        path = self.clients[kind].folder.inbox(stem)
        with open_mailbox(self.clients[kind], stem) as mailbox:
            if mailbox is None:
                return
            read = self._resume(kind, stem, mailbox)
            postponed = self.backlog.get(path)
            is_long = postponed is not None or mailbox.end - read.end > PROMPT_BYTES
            if is_long and not in_background and kind != RecipientKind.SUBAGENT:
                whole = Postponed(kind, stem, path, read.inode, read.end, mailbox.end, mailbox.status.st_mtime)
                self._index_tail(whole, mailbox, read)
                return
            for progress, lines in _read_blocks(mailbox, read):
                if in_background:
                    self.backlog.wait_for_searches()
                rows = index_lines(kind, stem, giving_way(lines) if in_background else lines)
                self._save(path, *rows, progress, read.end)
                read = progress

    def _resume(self, kind: RecipientKind, stem: str, mailbox: OpenMailbox) -> IndexProgress:
        """Return the saved progress in an open mailbox, after discarding it if the file was replaced."""
        path = self.clients[kind].folder.inbox(stem)
        read = self._progress(path)
        if _is_continued(mailbox, read):
            return read
        if read.end:
            self._restart(kind, stem, path)
        return IndexProgress(mailbox.status.st_ino)

    def _index_tail(self, whole: Postponed, mailbox: OpenMailbox, read: IndexProgress) -> None:
        """Index the lines after the postponed ones. Postpone the ``whole`` if they are many, or it is new."""
        postponed = self.backlog.get(whole.path) or whole
        if postponed.tail is not None:
            is_valid = _is_continued(mailbox, postponed.tail)
            start = postponed.tail.end
        else:
            is_valid = postponed.inode == whole.inode and postponed.size <= mailbox.status.st_size
            start = postponed.size
        if postponed is whole or not is_valid or mailbox.end - start > PROMPT_BYTES:
            postponed = whole
            self.backlog.add(whole)
        if postponed.tail is None:
            end = max(read.end, end_of_last_line(mailbox.fd, min(postponed.size, mailbox.end)))
            postponed.tail = _advance(mailbox, end, read.lines + newlines_between(mailbox.fd, read.end, end))
        for progress, lines in _read_blocks(mailbox, postponed.tail):
            self._save(whole.path, *index_lines(whole.kind, whole.stem, lines))
            postponed.tail = progress

    def _search_backlog(self, ending: str, kinds: Collection[RecipientKind]) -> None:
        """Index the postponed lines that mention an ID or its ending."""
        if not self.backlog:
            return
        word = _choose_id_word(ending)
        sieve = Sieve([Clue([word], is_plain=True)])

        def search(postponed: Postponed) -> bool:
            with suppress(SotbusError):
                if postponed.may_mention(word.encode()):
                    self._index_matches(postponed, sieve)
                return True
            return False

        self.backlog.search_once(ending, kinds, search)

    def _index_matches(self, postponed: Postponed, sieve: Sieve) -> None:
        """Index the lines of a postponed mailbox that pass a sieve. *Errors*: SotbusError."""
        kind, stem = postponed.kind, postponed.stem
        with open_mailbox(self.clients[kind], stem) as mailbox:
            if mailbox is None:
                return
            read = self._resume(kind, stem, mailbox)
            number, counted_to = read.lines + 1, read.end
            start = read.end
            for block in whole_lines_between(mailbox.fd, start, mailbox.end):
                lines = []
                for offset, line in sieve.sift(block, start):
                    number += newlines_between(mailbox.fd, counted_to, offset)
                    counted_to = offset
                    lines.append((number, offset, line))
                if lines:
                    self._save(postponed.path, *index_lines(kind, stem, lines))
                start += len(block)

    def _restart(self, kind: RecipientKind, mailbox: str, path: str) -> None:
        """Prepare to index a mailbox from the start, because its file was replaced.

        Its index entries that are older than ``keep_s`` are deleted.
        """
        with self._transaction() as database:
            _forget_file(database, path)
            if self._keep_s < math.inf:
                values = (kind, mailbox, message.stamp(self._clock() - self._keep_s))
                database.execute("DELETE FROM messages WHERE kind = ? AND mailbox = ? AND ts < ?", values)

    def _save(
        self,
        path: str,
        rows: list[Indexed],
        unlisted: list[Unlisted],
        read: IndexProgress | None = None,
        start: int = 0,
    ) -> None:
        """Save the rows for some lines of a mailbox file.

        :param read: the progress after them, if they are all the lines from the offset ``start`` on.
        """
        with self._transaction() as database:
            if read is not None:
                before = IndexProgress(*(database.execute(_SELECT_PROGRESS, (path,)).fetchone() or ()))
                saved_to = before.end if before.inode == read.inode else 0
                if saved_to >= read.end:
                    return  # another thread has read further meanwhile
                if saved_to >= start:  # otherwise another has begun anew
                    database.execute(_SAVE_PROGRESS, (path, *read))
            if database.executemany(_INSERT, rows).rowcount < len(rows):
                unlisted = [*unlisted, *(line for row in rows for line in _reconcile(database, row))]
            database.executemany("REPLACE INTO unlisted VALUES (?, ?, ?, ?)", [(path, *line) for line in unlisted])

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
                self._unrecorded.clear()
                self.backlog.clear()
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


def _choose_id_word(ending: str) -> str:
    """Return the word of a line with an ID that has this ending. Its quotation marks make a short one rare."""
    word = choose_word(ending)
    if word != ending:
        return word or MARK.decode()
    return f'{word}"' if len(word) >= MIN_ENDING else f'"{word}"'


def _is_continued(mailbox: OpenMailbox, read: IndexProgress) -> bool:
    """Check whether a file has only grown since it was read. A replaced one can get its inode number back."""
    return read.end > 0 and checksum_before(mailbox.fd, read.end) == read.checksum


def _advance(mailbox: OpenMailbox, end: int, lines: int) -> IndexProgress:
    status = mailbox.status
    return IndexProgress(status.st_ino, end, lines, checksum_before(mailbox.fd, end), status.st_mtime_ns)


def _read_blocks(
    mailbox: OpenMailbox, read: IndexProgress
) -> Iterator[tuple[IndexProgress, Iterable[tuple[int, int, bytes]]]]:
    """Yield the progress after each further block of a mailbox, and the block's numbered lines."""
    for block in whole_lines_between(mailbox.fd, read.end, mailbox.end):
        lines = number_lines(block, read.lines, read.end)
        read = _advance(mailbox, read.end + len(block), read.lines + block.count(b"\n"))
        yield read, lines


def _reconcile(database: sqlite3.Connection, row: Indexed) -> Iterator[Unlisted]:
    """Move an ID's row to a line if that is the same message. Yield the lines that the row then does not describe."""
    query = f"SELECT {_COLUMNS} FROM messages WHERE message_id = ?"
    known = Indexed(*database.execute(query, (row.message_id,)).fetchone())
    is_same = (known.kind, known.mailbox, known.sender, known.ts) == (row.kind, row.mailbox, row.sender, row.ts)
    if not is_same or known.thread != row.thread:
        yield Unlisted(row.offset, row.message_id, row.thread)
    if is_same and known.offset < row.offset:  # a prune only moves lines back, so the file has both
        yield Unlisted(known.offset, known.message_id, known.thread)
    if is_same and (known.offset, known.number) != (row.offset, row.number):
        place = (row.offset, row.number, row.message_id)
        database.execute("UPDATE messages SET offset = ?, number = ? WHERE message_id = ?", place)


def _forget_file(database: sqlite3.Connection, path: str) -> None:
    for table in ("mailboxes", "unlisted"):
        database.execute(f"DELETE FROM {table} WHERE path = ?", (path,))


def _ends_with(column: str) -> str:
    """Return the condition that a column ends with the first parameter, in the form that its index serves."""
    ends_with = f"substr({column}, -length(?1)) = ?1 COLLATE NOCASE"
    return f"lower(substr({column}, -{MIN_ENDING})) = lower(substr(?1, -{MIN_ENDING})) AND {ends_with}"


def _mtime(entry: os.DirEntry[str]) -> float:
    try:
        return entry.stat().st_mtime
    except OSError:
        return 0.0


def _owned(kind: RecipientKind, key: str) -> tuple[str, ...]:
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
