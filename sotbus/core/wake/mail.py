"""The unread mail that would wake each session, and detection of the sessions whose mail has changed.

Each mailbox has a running summary, so a line is read once however long it stays unread. A long backlog is not read
again while its reader works through it.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.client.session.mail import FOREVER, READS, Mailbox, attention_deadline
from sotbus.client.session.mailboxes import list_mailboxes, owns_entry
from sotbus.client.session.record import Record
from sotbus.client.watch import FolderWatch
from sotbus.core.wake.wakers import wake_key
from sotbus.errors import SotbusError
from sotbus.folder.folder import fresh_stat, open_regular
from sotbus.folder.mailbox import blocks, shown_replies
from sotbus.folder.mailbox.cursor import Cursor
from sotbus.folder.mailbox.reader import UnlockedMailbox
from sotbus.folder.mailbox.shown_replies import LineSpan, gaps, merge
from sotbus.folder.registry.entry import Entry
from sotbus.machine.files import file_version
from sotbus.wire import message, plain_lines
from sotbus.wire.resolve.local import HANDLE, INSTANCE

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.folder.mailbox.cursor import Hint
    from sotbus.folder.mailbox.reader import Snapshot
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.sessions.reconciler import Reconciler
    from sotbus.state.sessions.services import ServiceTable
    from sotbus.wire.resolve.directory import RegisteredSession

SWEEP_S = 300.0
"""Seconds between two checks of every mailbox, in case an inotify event was lost."""


class Backlog(NamedTuple):
    """A summary of the unread part of a mailbox, from the reader's saved position (``read_to``) to the end.

    :param total: the number of lines in the mailbox.
    :param unread: the number of unread messages.
    :param asking: a (line number, expiry time) pair for each unread message that should wake the session, oldest first.
        A message is left out if a newer one expires no earlier, because the newer one causes the wake anyway.
    :param last: the position of the last line, so that the next summary can continue from there.
    :param oldest: the time stamp of the first unread message.
    :param shown: the number of replies that ``sotbus ask`` has already shown. These do not count as unread.
    :param asked_at: the time stamp of the first unread message that should wake the session and never expires. Without
        such a message, it is that of the newest one in ``asking``.
    :param settled: the lines up to ``last`` that are read or marked.
    """

    read_to: Cursor
    total: int = 0
    unread: int = 0
    asking: tuple[tuple[int, str], ...] = ()
    last: Hint | None = None
    oldest: str = ""
    shown: int = 0
    asked_at: str = ""
    settled: Sequence[LineSpan] = ()

    def asks(self, now: str, after: int = 0) -> bool:
        """Check whether any unread message after line ``after`` still warrants a wake at the time stamp ``now``."""
        if after > self.total:  # the mailbox was pruned
            after = 0
        return any(number > after and until > now for number, until in self.asking)


def read_backlog(box: Mailbox, before: Backlog | None, pause: str = "") -> Backlog:
    """Summarize a mailbox's unread mail, without locking the mailbox.

    If the previous summary ``before`` is still valid, read only the lines that were appended or passed since.

    :param pause: the reason for which the reader is paused, or ``""``. It must be the same as for ``before``.

    *Errors*: OSError, SotbusError.
    """
    with UnlockedMailbox(box.client.folder, box.key) as mailbox:
        read_to = mailbox.read_to
        updated = _add_appended(before, mailbox, box.key, pause)
        if updated is None and before is not None and _is_long(before):
            updated = _add_appended(_subtract_read(before, mailbox, box, pause), mailbox, box.key, pause)
        if updated is not None:
            return updated
        unread = mailbox.unread()

    empty = Backlog(read_to=read_to, total=unread.offset, settled=[LineSpan(0, unread.start, 0, unread.offset)])
    backlog = _extend_backlog(empty, unread, box.key, pause)
    is_cursor_exact = not read_to.stamp and unread.offset == (read_to.count or 0)
    if is_cursor_exact:
        return backlog
    return backlog._replace(last=None)  # later lines can move the reader's position, so the next call starts afresh


def _add_appended(before: Backlog | None, mailbox: UnlockedMailbox, key: str, pause: str) -> Backlog | None:
    """Add the lines that were appended since to a summary. Return None if anything else has changed."""
    if before is None or before.last is None or before.read_to != mailbox.read_to:
        return None
    appended = mailbox.after(before.last)
    is_same_file = appended.inode == before.last.inode and not appended.cut_back
    is_continued = is_same_file and appended.start == before.last.end
    if is_continued and _count_shown(appended.marks, before.total) == before.shown:
        return _extend_backlog(before, appended, key, pause)
    return None


def _count_shown(marks: Sequence[LineSpan], last: int) -> int:
    """Count the marked lines between the cursor and the end of line number ``last``."""
    return sum(min(span.last, last) - span.before for span in marks if span.before < last)


def _is_long(backlog: Backlog) -> bool:
    """Check whether a summary covers so much unread mail that it is worth correcting, instead of making a new one."""
    if backlog.last is None:
        return False
    return backlog.last.end - sum(span.end - span.start for span in backlog.settled) > blocks.BLOCK_BYTES


def _subtract_read(before: Backlog, mailbox: UnlockedMailbox, box: Mailbox, pause: str) -> Backlog | None:
    """Take the lines that were read or marked since out of a summary. Return None if it must be made anew."""
    assert before.last is not None
    with suppress(FileNotFoundError), open(open_regular(box.path), "rb", buffering=0) as file:
        fd = file.fileno()
        place = mailbox.locate(fd)
        if mailbox.read_to.stamp or place.count != (mailbox.read_to.count or 0) or not before.last.holds(fd):
            return None
        marks = mailbox.find_marks(fd)
        whole = LineSpan(0, before.last.end, 0, before.total)
        settled = merge([LineSpan(0, place.at, 0, place.count), *marks])
        left = list(gaps(settled, whole))
        is_unread_again = any(gaps(merge([*settled, *gaps(before.settled, whole)]), whole))
        if not left or is_unread_again:
            return None
        if not all(_has_line(left, number) for number, _ in before.asking):  # it may have stood for older ones
            return None

        passed = list(gaps(merge([*before.settled, *left]), whole))
        unread = _count_lines(left)
        if before.unread != unread + _count_lines(passed):  # not every line is mail
            unread = before.unread - sum(message.counts(line, box.key) for line in _each_line(fd, passed))
        asked_at = before.asked_at
        if any(until == FOREVER for _, until in before.asking):
            lines = _each_line(fd, left)
            asked_at = _first_stamp(line for line in lines if attention_deadline(line, box.key, pause) == FOREVER)
        return before._replace(
            read_to=mailbox.read_to,
            unread=unread,
            oldest=_first_stamp(line for line in _each_line(fd, left) if message.counts(line, box.key)),
            shown=_count_shown(marks, before.total),
            asked_at=asked_at,
            settled=list(gaps(left, whole)),
        )
    return None


def _count_lines(spans: Sequence[LineSpan]) -> int:
    return sum(span.last - span.before for span in spans)


def _has_line(spans: Sequence[LineSpan], number: int) -> bool:
    return any(span.before < number <= span.last for span in spans)


def _each_line(fd: int, spans: Sequence[LineSpan]) -> Iterator[bytes]:
    for span in spans:
        yield from blocks.lines_between(fd, span.start, span.end)


def _extend_backlog(before: Backlog, seen: Snapshot, key: str, pause: str) -> Backlog:
    """Return a summary of the lines that ``before`` covers together with the later lines in ``seen``.

    :param key: the mailbox's key, which decides whether a line is mail for its reader.
    :param pause: the reason for which the reader is paused, or ``""``.
    """
    unread = before.unread
    asking = before.asking
    oldest = before.oldest
    asked_at = before.asked_at
    for last_number, block in seen.numbered_blocks():
        count = plain_lines.count_unread(block, key)
        if not count:
            continue
        lines = block[:-1].split(b"\n")
        first_number = last_number - len(lines) + 1
        if not unread:
            oldest = _first_stamp(line for line in lines if message.counts(line, key))
        unread += count

        new_asking = _list_asking(lines, last_number, key, pause)
        if not new_asking:
            continue
        _, latest_expiry = new_asking[0]
        newest_number, _ = new_asking[-1]
        had_lasting_message = any(until == FOREVER for _, until in asking)
        if not had_lasting_message:  # otherwise ``asked_at`` is already the time of the first that never expires
            if latest_expiry == FOREVER:
                asked_at = _first_stamp(line for line in lines if attention_deadline(line, key, pause) == FOREVER)
            else:
                asked_at = _first_stamp([lines[newest_number - first_number]])
        outlasting = [(number, until) for number, until in asking if until > latest_expiry]
        asking = (*outlasting, *new_asking)

    return Backlog(
        read_to=before.read_to,
        last=seen.hint if seen.has_lines else before.last,
        total=seen.total,
        unread=unread,
        asking=asking,
        oldest=oldest,
        shown=_count_shown(seen.marks, seen.total),
        asked_at=asked_at,
        settled=merge([*before.settled, *seen.marks]),
    )


def _list_asking(lines: list[bytes], last_number: int, key: str, pause: str) -> list[tuple[int, str]]:
    """Return the line number and expiry time of each message that warrants a wake and outlasts all newer ones.

    The first in the result is the oldest, and so expires last.

    :param last_number: the number of the last of ``lines`` in its mailbox.
    """
    asking = []
    latest_expiry = ""
    for from_end, line in enumerate(reversed(lines)):
        until = attention_deadline(line, key, pause)
        if until <= latest_expiry:
            continue
        asking.append((last_number - from_end, until))
        latest_expiry = until
        if until == FOREVER:  # no older message can outlast it
            break
    asking.reverse()
    return asking


def _first_stamp(lines: Iterable[bytes]) -> str:
    """Return the time stamp of the first of these lines, or ``""``."""
    first_line = next(iter(lines), b"")
    value = message.parse(first_line) or {}
    return str(value.get("ts", ""))


@dataclass(frozen=True)
class Waiting:
    """A summary of a session's unread mail, at least some of which warrants a wake.

    :param count: the number of unread messages in all the session's mailboxes.
    :param totals: each mailbox's line count, by mailbox name. One extra entry, under the key ``READS``, counts how
        often the session read only part of its mail because of a size limit.
    :param is_new: whether, since the last wake, more such mail has arrived or the ``READS`` count has risen.
    :param cursors: the paths of the files that change when the mail is read.
    :param since: the time stamp of the oldest message that warrants a wake.
    """

    count: int
    totals: Mapping[str, int]
    is_new: bool
    cursors: tuple[str, ...] = ()
    since: str = ""


class SessionMail:
    """The lookup of each session's mailboxes and unread mail.

    A session can have several mailboxes, for its handles, its ID and its services. Their mail is counted together.

    :param clients: the folder client for each kind of mailbox.
    """

    def __init__(self, clients: Mapping[str, Client], services: ServiceTable, reconciler: Reconciler) -> None:
        self.clients = clients
        self._services = services
        self._reconciler = reconciler
        self._backlogs: dict[str, dict[str, Backlog]] = {}  # by path, and then by the reason for a pause
        self._read_out: dict[str, tuple[object, Backlog]] = {}  # by path, file versions that had no unread mail

    def record(self, session: RegisteredSession) -> Record | None:
        return self._reconciler.current(session)

    def record_path(self, session: RegisteredSession) -> str:
        return self._reconciler.path(session)

    def last_record(self, session: RegisteredSession) -> Record | None:
        """Return the cached copy of the file in which a session records its ID, handles and activity. No I/O.

        The copy may be a few seconds old. Return None if there is no copy.
        """
        return self._reconciler.cached(session)

    def mailboxes(self, session: RegisteredSession, agents: Mapping[str, Any]) -> list[Mailbox]:
        """Return a session's mailboxes. No I/O.

        :param agents: the registry's entries.
        """
        return [Mailbox(self.clients[kind], key) for kind, key in self.keys(session, agents)]

    def paths(self, session: RegisteredSession) -> tuple[str, ...]:
        """Return the paths of the mailboxes that a session has or had. No I/O."""
        return tuple(self.clients[kind].folder.inbox(key) for kind, key in self.keys(session, None))

    def keys(self, session: RegisteredSession, agents: Mapping[str, Any] | None) -> list[tuple[str, str]]:
        """Return the kind and key of each of a session's mailboxes. This uses cached data and does no I/O."""
        return self._list(session, self.last_record(session), self._reconciler.joined_handles(session), agents)

    def current_keys(self, session: RegisteredSession, agents: Mapping[str, Any]) -> list[tuple[str, str]]:
        """Return the kind and key of each of a session's mailboxes, from fresh data.

        Unlike :meth:`keys`, this reads the session's record file and searches the registry, so it finds a handle that
        the session has just joined.
        """
        name = str(session.instance)
        listed = [handle for handle, entry in Entry.items(agents) if entry.belongs_to(instance=name)]
        return self._list(session, self.record(session), listed, agents)

    def _list(
        self,
        session: RegisteredSession,
        record: Record | None,
        handles: Iterable[str],
        agents: Mapping[str, Any] | None,
    ) -> list[tuple[str, str]]:
        if record is None or record.instance != str(session.instance):
            record = _describe(session)
        held = self._services.all_held_by(session.process)
        services = [name for name in held if not session.shared or name in record.services]
        find_entry = None if agents is None else partial(Entry.find, agents)
        return list_mailboxes(record, (session.handle, *handles), services, find_entry)

    def version(self) -> object:
        """Return a value that changes whenever a session's mailboxes may have changed, for caching :meth:`paths`."""
        return self._services.version, self._reconciler.mail_version

    def forget(self, path: str) -> None:
        """Drop the cached summary of a mailbox that no session reads any more."""
        self._backlogs.pop(path, None)
        self._read_out.pop(path, None)

    def waiting(
        self,
        session: RegisteredSession,
        woken: Mapping[str, int],
        agents: Mapping[str, Any],
        pause: str = "",
        *,
        ignored: str = "",
    ) -> Waiting | None:
        """Summarize a session's unread mail, or return None if none of it warrants a wake.

        :param woken: how many lines each mailbox had at the last wake.
        :param agents: the registry's entries, which show whether a handle is still the session's.
        :param pause: the reason for which the session is paused. Only mail that passes it then warrants a wake.
        :param ignored: a handle whose inbox is left out.

        *Errors*: SotbusError if a mailbox cannot be read.
        """
        boxes = [box for box in self.mailboxes(session, agents) if box.owner != ignored]
        backlogs = {box.name: self._backlog(box, pause) for box in boxes}
        now = message.stamp(self.clients[INSTANCE].clock())
        asking = {name: backlog for name, backlog in backlogs.items() if backlog.asks(now)}
        if not asking:
            return None

        totals = {name: backlog.total for name, backlog in backlogs.items()}
        unfinished_reads = self.unfinished_reads(session)
        if unfinished_reads:
            totals[READS] = unfinished_reads
        has_new_unfinished_read = unfinished_reads > woken.get(READS, 0)
        has_new_mail = any(backlog.asks(now, after=woken.get(name, 0)) for name, backlog in asking.items())
        unread_boxes = [box for box in boxes if backlogs[box.name].unread]
        return Waiting(
            count=sum(backlog.unread for backlog in backlogs.values()),
            totals=totals,
            is_new=has_new_unfinished_read or has_new_mail,
            cursors=tuple(box.client.folder.cursor(box.key) for box in unread_boxes),
            since=min(backlog.asked_at for backlog in asking.values()),
        )

    def unfinished_reads(self, session: RegisteredSession) -> int:
        """Return how many of a session's mail reads stopped at their size limit and left mail unread. No I/O."""
        record = self.last_record(session)
        return record.unfinished_reads if record else 0

    def _backlog(self, box: Mailbox, pause: str) -> Backlog:
        """Update and return a mailbox's summary. If it had no unread mail and is unchanged, it is not opened."""
        folder = box.client.folder
        mailbox_version = file_version(box.path)
        cursor_version = file_version(folder.cursor(box.key))
        marks_version = file_version(shown_replies.marks_path(folder, box.key))
        versions = [mailbox_version, cursor_version, marks_version]
        read_out = self._read_out.get(box.path)
        if read_out is not None:
            cached_versions, cached_backlog = read_out
            if cached_versions == versions:
                return cached_backlog

        backlogs_by_pause = self._backlogs.setdefault(box.path, {})
        try:
            backlog = read_backlog(box, backlogs_by_pause.get(pause), pause)
        except OSError as error:
            raise SotbusError(f"cannot read the mailbox ({error.strerror}): {box.path}") from error
        backlogs_by_pause[pause] = backlog
        if mailbox_version is not None and not backlog.unread:
            self._read_out[box.path] = versions, backlog
        return backlog


def _describe(session: RegisteredSession) -> Record:
    """Build a :class:`Record` (a session's ID, handles and process) from the node's data, without reading a file."""
    record = Record()
    record.instance = str(session.instance)
    record.harness = session.harness
    record.handles = record.left = {session.cwd: session.handle}  # the handle counts only if the registry agrees
    if session.process:
        record.pid, record.start, record.pidns = session.process[:3]
    record.native = session.conversation if session.shared else ""
    return record


def holds(session: RegisteredSession, handle: str, agents: Mapping[str, Any]) -> bool:
    """Check whether the registry says that a handle belongs to this session."""
    entry = Entry.find(agents, handle)
    return entry is not None and owns_entry(_describe(session), entry)


def request_announcement(record: Record, waiting: Waiting) -> None:
    """Make a busy session check for mail after its next tool call, unless it was already notified of this mail.

    The hook that runs after each tool call checks for mail only once the modification time of the file ``record.gate``
    has passed. So this function sets that time to the past. Errors are ignored.
    """
    is_gate = os.path.basename(record.gate).startswith("hook-")  # a container can write to any record
    if not is_gate:
        return
    has_unannounced_mail = any(
        total > record.told.get(name, 0) for name, total in waiting.totals.items() if name != READS
    )
    if has_unannounced_mail:
        past_s = time.time() - 60
        with suppress(OSError, ValueError):
            os.utime(record.gate, (past_s, past_s), follow_symlinks=False)


class ReaderState(NamedTuple):
    """The facts about a session whose change makes :class:`Changes` report it, even without new mail."""

    session: RegisteredSession
    paths: tuple[str, ...]
    unfinished_reads: int


class Changes:
    """The detector of which sessions have got new mail or changed their mailboxes.

    ``sessions`` holds the sessions that have a process, keyed by :func:`wake_key`. Only one worker thread may use the
    detector at a time, except for :meth:`is_read` and :meth:`readers`.
    """

    def __init__(self, instances: Instances, mail: SessionMail) -> None:
        self.sessions: dict[str, RegisteredSession] = {}
        self._instances = instances
        self._mail = mail
        self._watches = {
            client.folder.inboxes: FolderWatch(client.folder.inboxes, client.box) for client in mail.clients.values()
        }
        self._version: object = None
        self._paths: dict[str, tuple[str, ...]] = {}
        self._states: dict[str, ReaderState] = {}
        self._readers: dict[str, list[str]] = {}
        self._sizes: dict[str, int] = {}
        self._links: set[str] = set()  # a write through a symbolic link makes no event in the link's folder
        self._unsure: set[str] = set()  # the folders in which any file may have changed
        self._sweep_at = 0.0

    def is_read(self, path: str) -> bool:
        """Return whether a running session reads its mail from the mailbox at ``path``. No I/O.

        Also return True if that is unknown, because the sessions have changed since :meth:`since_last` last ran.
        """
        return path in self._readers or self._version != self._current_version()

    def readers(self, path: str) -> list[str]:
        """Return the :func:`wake_key` of each session that reads a mailbox; none if that is unknown. No I/O."""
        if self._version != self._current_version():
            return []
        return self._readers.get(path, [])

    async def wait_written(self) -> set[str]:
        """Wait until inotify reports writes to handles' inboxes, and return their paths.

        Only those mailboxes get mail from other processes.
        """
        return await self._watches[self._mail.clients[HANDLE].folder.inboxes].wait()

    def since_last(self, filed: Iterable[str], *, is_full: bool) -> set[str]:
        """Return the :func:`wake_key` of each session that got mail or changed since the last call.

        A session has changed if it is new, or if its registration, its list of mailboxes or its count of partial reads
        is different. Sessions whose mailboxes are all empty are left out.

        :param filed: the paths of the mailboxes that this node has appended to.
        :param is_full: also check the mailboxes whose changes inotify does not report.
        """
        changed = self._reindex()
        paths = set(filed)
        for key in changed:
            paths.update(self._paths[key])
        paths.update(self._written())
        polled = self._unwatched() if is_full else set()
        for path in (paths | polled) & self._readers.keys():
            size = self._size(path, is_polled=path in polled)
            if size != self._sizes.get(path):
                self._sizes[path] = size
                changed.update(self._readers[path])
        return {key for key in changed if self._has_any_mail(key)}

    def _has_any_mail(self, key: str) -> bool:
        """Check whether any of a session's mailboxes had lines, read or not, when it was last measured."""
        return any(map(self._sizes.get, self._paths[key]))

    def _current_version(self) -> object:
        return self._instances.version, self._mail.version()

    def _reindex(self) -> set[str]:
        """Rebuild the map from mailboxes to sessions, if it is out of date.

        Return the :func:`wake_key` of each session that is new, or whose registration, list of mailboxes or count of
        partial reads differs from the last rebuild. Return an empty set if the map was up to date.
        """
        version = self._current_version()
        if version == self._version:
            return set()
        sessions = {wake_key(session): session for session in self._instances.running()}
        paths = {key: self._mail.paths(session) for key, session in sessions.items()}
        states = {
            key: ReaderState(session, paths[key], self._mail.unfinished_reads(session))
            for key, session in sessions.items()
        }
        changed = {key for key, state in states.items() if state != self._states.get(key)}
        self._states = states

        readers: dict[str, list[str]] = {}
        for key, session_paths in paths.items():
            for path in session_paths:
                readers.setdefault(path, []).append(key)
        for path in self._readers.keys() - readers.keys():
            self._sizes.pop(path, None)
            self._links.discard(path)
            self._mail.forget(path)

        self.sessions = sessions
        self._paths = paths
        self._readers = readers
        self._version = version  # last, since it tells other threads that the map is up to date
        return changed

    def _written(self) -> set[str]:
        """Return the paths for which inotify has reported writes, and note the folders for which it cannot tell."""
        paths: set[str] = set()
        for folder, watch in self._watches.items():
            written = watch.written()
            if written is None:
                self._unsure.add(folder)
            else:
                paths |= written
        return paths

    def _unwatched(self) -> set[str]:
        """Return the paths of the mailboxes to poll, because inotify may have missed a write to them.

        These are symbolic links, those in the folders noted since the last call, and all of them every ``SWEEP_S``.
        """
        folders = tuple(self._unsure)
        self._unsure = set()
        if time.monotonic() >= self._sweep_at:
            folders = tuple(self._watches)
            self._sweep_at = time.monotonic() + SWEEP_S
        paths = set(self._links)
        if folders:
            paths.update(path for path in self._readers if path.startswith(folders))
        return paths

    def _size(self, path: str, *, is_polled: bool) -> int:
        """Return a mailbox's size in bytes, or 0 after an error, and note whether it is a symbolic link."""
        self._links.discard(path)
        if is_polled:
            fresh = fresh_stat(path)  # stat(2) lags by up to 60 s on NFS, and 20 s on sshfs
            if fresh:
                return fresh.st_size
        try:
            info = os.lstat(path)
            if stat.S_ISLNK(info.st_mode):
                self._links.add(path)
                info = os.stat(path)
        except OSError:
            return 0
        return info.st_size
