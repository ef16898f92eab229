"""The unread mail that would wake each session, and detection of the sessions whose mail has changed.

Each mailbox has a running summary, so a line is read once however long it stays unread.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.comm.folder import fresh_stat
from sotbus.comm.mailbox import shown_replies
from sotbus.comm.mailbox.cursor import Cursor
from sotbus.comm.mailbox.reader import UnlockedMailbox
from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.mail import FOREVER, READS, Mailbox, attention_deadline
from sotbus.comm.session.mailboxes import list_mailboxes, owns_entry
from sotbus.comm.session.record import Record
from sotbus.errors import SotbusError
from sotbus.files import file_version
from sotbus.node.wake.wakers import wake_key
from sotbus.resolve.local import HANDLE, INSTANCE
from sotbus.runtime.watch import FolderWatch
from sotbus.wire import message, plain_lines

if TYPE_CHECKING:
    from sotbus.comm.mailbox.cursor import Hint
    from sotbus.comm.mailbox.reader import Snapshot
    from sotbus.comm.session.client import Client
    from sotbus.node.sessions.instances import Instances
    from sotbus.node.sessions.reconciler import Reconciler
    from sotbus.node.sessions.services import ServiceTable
    from sotbus.resolve.directory import RegisteredSession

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
    """

    read_to: Cursor
    total: int = 0
    unread: int = 0
    asking: tuple[tuple[int, str], ...] = ()
    last: Hint | None = None
    oldest: str = ""
    shown: int = 0
    asked_at: str = ""

    def asks(self, now: str, after: int = 0) -> bool:
        """Check whether any unread message after line ``after`` still warrants a wake at the time stamp ``now``."""
        after = after if after <= self.total else 0  # the mailbox was pruned
        return any(number > after and until > now for number, until in self.asking)


def read_backlog(box: Mailbox, before: Backlog | None, pause: str = "") -> Backlog:
    """Summarize a mailbox's unread mail, without locking the mailbox.

    If the previous summary ``before`` is still valid, read only the lines that were appended since.

    :param pause: the reason for which the reader is paused, or ``""``. It must be the same as for ``before``.

    *Errors*: OSError, SotbusError.
    """
    with UnlockedMailbox(box.client.folder, box.key) as mailbox:
        read_to = mailbox.read_to
        if before is not None and before.read_to == read_to and (last := before.last) is not None:
            seen = mailbox.after(last)
            is_continued = (seen.inode, seen.start, seen.cut_back) == (last.inode, last.end, False)
            if is_continued and _count_shown(seen, before.total) == before.shown:
                return _extended(before, seen, box.key, pause)
        seen = mailbox.unread()
    found = _extended(Backlog(read_to, seen.offset), seen, box.key, pause)
    is_exact = not read_to.stamp and seen.offset == (read_to.count or 0)  # else later lines can move the position
    return found if is_exact else found._replace(last=None)


def _count_shown(seen: Snapshot, last: int) -> int:
    """Count the marked lines between the cursor and the end of line number ``last``."""
    return sum(min(span.last, last) - span.before for span in seen.marks if span.before < last)


def _extended(before: Backlog, seen: Snapshot, key: str, pause: str) -> Backlog:
    unread, asking, oldest, asked_at = before.unread, before.asking, before.oldest, before.asked_at
    for total, block in seen.numbered_blocks():
        if count := plain_lines.count_unread(block, key):
            new, latest, lines = [], "", block[:-1].split(b"\n")
            if not unread:
                oldest = _first_stamp(line for line in lines if message.counts(line, key))
            unread += count
            for back, line in enumerate(reversed(lines)):
                if (until := attention_deadline(line, key, pause)) > latest:
                    new.append((total - back, latest := until))
                    if until == FOREVER:
                        break
            if new and all(until != FOREVER for _, until in asking):
                lasting = (line for line in lines if attention_deadline(line, key, pause) == FOREVER)
                asked_at = _first_stamp(lasting if latest == FOREVER else [lines[new[0][0] - total - 1]])
            asking = (*(earlier for earlier in asking if earlier[1] > latest), *reversed(new))
    last = seen.hint if seen.has_lines else before.last
    return Backlog(before.read_to, seen.total, unread, asking, last, oldest, _count_shown(seen, seen.total), asked_at)


def _first_stamp(lines: Iterable[bytes]) -> str:
    return str((message.parse(next(iter(lines), b"")) or {}).get("ts", ""))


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
        found = {box.name: self._backlog(box, pause) for box in boxes}
        now = message.stamp(self.clients[INSTANCE].clock())
        if not any(candidate.asks(now) for candidate in found.values()):
            return None
        totals = {name: backlog.total for name, backlog in found.items()}
        if reads := self.unfinished_reads(session):
            totals[READS] = reads
        is_new = reads > woken.get(READS, 0) or any(
            candidate.asks(now, woken.get(name, 0)) for name, candidate in found.items()
        )
        cursors = tuple(box.client.folder.cursor(box.key) for box in boxes if found[box.name].unread)
        since = min(backlog.asked_at for backlog in found.values() if backlog.asks(now))
        return Waiting(sum(candidate.unread for candidate in found.values()), totals, is_new, cursors, since)

    def unfinished_reads(self, session: RegisteredSession) -> int:
        """Return how many of a session's mail reads stopped at their size limit and left mail unread. No I/O."""
        record = self.last_record(session)
        return record.unfinished_reads if record else 0

    def _backlog(self, box: Mailbox, pause: str) -> Backlog:
        folder = box.client.folder
        files = box.path, folder.cursor(box.key), shown_replies.marks_path(folder, box.key)
        versions, read_out = [*map(file_version, files)], self._read_out.get(box.path)
        if read_out is not None and read_out[0] == versions:
            return read_out[1]
        known = self._backlogs.setdefault(box.path, {})
        try:
            found = known[pause] = read_backlog(box, known.get(pause), pause)
        except OSError as error:
            raise SotbusError(f"cannot read the mailbox ({error.strerror}): {box.path}") from error
        if versions[0] is not None and not found.unread:
            self._read_out[box.path] = versions, found
        return found


def _describe(session: RegisteredSession) -> Record:
    """Build a :class:`Record` (a session's ID, handles and process) from the node's data, without reading a file."""
    record = Record()
    record.instance, record.harness = str(session.instance), session.harness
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
    if is_gate and any(name != READS and total > record.told.get(name, 0) for name, total in waiting.totals.items()):
        past_s = time.time() - 60
        with suppress(OSError, ValueError):
            os.utime(record.gate, (past_s, past_s), follow_symlinks=False)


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
        self._states: dict[str, tuple[RegisteredSession, tuple[str, ...], int]] = {}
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
        paths = {*filed, *(path for key in changed for path in self._paths[key])}
        paths.update(self._written())
        polled = self._unwatched() if is_full else set()
        for path in (paths | polled) & self._readers.keys():
            size = self._size(path, is_polled=path in polled)
            if size != self._sizes.get(path):
                self._sizes[path] = size
                changed.update(self._readers[path])
        return {key for key in changed if any(map(self._sizes.get, self._paths[key]))}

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
        states = {key: (session, paths[key], self._mail.unfinished_reads(session)) for key, session in sessions.items()}
        changed = {key for key, state in states.items() if state != self._states.get(key)}
        self._states = states
        readers: dict[str, list[str]] = {}
        for key, several in paths.items():
            for path in several:
                readers.setdefault(path, []).append(key)
        for path in self._readers.keys() - readers.keys():
            self._sizes.pop(path, None)
            self._links.discard(path)
            self._mail.forget(path)
        self.sessions, self._paths, self._readers, self._version = sessions, paths, readers, version
        return changed

    def _written(self) -> set[str]:
        found: set[str] = set()
        for folder, watch in self._watches.items():
            if (written := watch.written()) is None:
                self._unsure.add(folder)
            else:
                found |= written
        return found

    def _unwatched(self) -> set[str]:
        folders, self._unsure = tuple(self._unsure), set()
        if time.monotonic() >= self._sweep_at:
            folders, self._sweep_at = tuple(self._watches), time.monotonic() + SWEEP_S
        return self._links.union(path for path in (self._readers if folders else ()) if path.startswith(folders))

    def _size(self, path: str, *, is_polled: bool) -> int:
        self._links.discard(path)
        if is_polled and (fresh := fresh_stat(path)):  # stat(2) lags by up to 60 s on NFS, and 20 s on sshfs
            return fresh.st_size
        try:
            found = os.lstat(path)
            if stat.S_ISLNK(found.st_mode):
                self._links.add(path)
                found = os.stat(path)
        except OSError:
            return 0
        return found.st_size
