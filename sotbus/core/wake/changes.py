"""The detection of the sessions whose mail has changed, from the "filed" event, inotify and polling."""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from sotbus.client.watch import FolderWatch
from sotbus.core.wake.wakers import wake_key
from sotbus.plugin.defaults import shared_files
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from sotbus.core.wake.mail import SessionMail
    from sotbus.state.sessions.instances import Instances
    from sotbus.wire.resolve.directory import RegisteredSession

SWEEP_S = 300.0
"""Seconds between two checks of every mailbox, in case an inotify event was lost."""


class ReaderState(NamedTuple):
    """The facts about a session whose change makes :class:`Changes` report it, even without new mail."""

    session: RegisteredSession
    paths: tuple[str, ...]
    unfinished_reads: int


class _Measure(NamedTuple):
    """A mailbox's size and modification time. The size stays if a message replaces a torn line of its length."""

    size: int
    written_ns: int


_EMPTY = _Measure(0, 0)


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
        self._measured: dict[str, _Measure] = {}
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
        inboxes = self._mail.clients[RecipientKind.HANDLE].folder.inboxes
        return await self._watches[inboxes].wait()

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
            measure = self._measure(path, is_polled=path in polled)
            if measure != self._measured.get(path):
                self._measured[path] = measure
                changed.update(self._readers[path])
        return {key for key in changed if self._has_any_mail(key)}

    def _has_any_mail(self, key: str) -> bool:
        """Check whether any of a session's mailboxes had lines, read or not, when it was last measured."""
        return any(self._measured.get(path, _EMPTY).size for path in self._paths[key])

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

        readers = _index_readers(paths)
        for path in self._readers.keys() - readers.keys():
            self._forget(path)

        self.sessions = sessions
        self._paths = paths
        self._readers = readers
        self._version = version  # last, since it tells other threads that the map is up to date
        return changed

    def _forget(self, path: str) -> None:
        """Drop what is known about a mailbox that no session reads any more."""
        self._measured.pop(path, None)
        self._links.discard(path)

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

    def _measure(self, path: str, *, is_polled: bool) -> _Measure:
        """Measure a mailbox, which counts as empty after an error, and note whether it is a symbolic link."""
        self._links.discard(path)
        if is_polled:
            fresh = shared_files.fresh_stat(path)  # stat(2) lags by up to 60 s on NFS, and 20 s on sshfs
            if fresh:
                return _Measure(fresh.st_size, fresh.st_mtime_ns)
        try:
            info = os.lstat(path)
            if stat.S_ISLNK(info.st_mode):
                self._links.add(path)
                info = os.stat(path)
        except OSError:
            return _EMPTY
        return _Measure(info.st_size, info.st_mtime_ns)


def _index_readers(paths: Mapping[str, Sequence[str]]) -> dict[str, list[str]]:
    """Return the sessions that read each mailbox, given the paths of each session's mailboxes."""
    readers: dict[str, list[str]] = {}
    for key, session_paths in paths.items():
        for path in session_paths:
            readers.setdefault(path, []).append(key)
    return readers
