"""Finds the sessions whose mail may have changed, without checking every session's mailboxes."""

from __future__ import annotations

import os
import stat
import time
from typing import TYPE_CHECKING

from sotbus.node.wake.watchers import key_of
from sotbus.runtime.watch import FolderWatch

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.node.recipients.instances import Instances
    from sotbus.node.wake.mail import SessionMail
    from sotbus.resolve.directory import RegisteredSession

SWEEP_S = 300.0
"""Seconds between two checks of every mailbox, in case an inotify event was lost."""


class Changes:
    """Maps mailboxes to the sessions that read them. For one worker thread at a time, except :meth:`is_read`.

    ``sessions`` has the sessions that have a process, by :func:`key_of`.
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
        self._sweep_at = 0.0

    def is_read(self, path: str) -> bool:
        """Check whether a mailbox may belong to a running session. No I/O."""
        return path in self._readers or self._version != self._current_version()

    def since_last(self, filed: Iterable[str], *, by_others: bool) -> set[str]:
        """Return the keys of the sessions that changed or got mail since the last call, and have any mail.

        :param filed: the paths of the mailboxes that this node has appended to.
        :param by_others: also look for what other processes have written.
        """
        changed = self._reindex()
        paths = {*filed, *(path for key in changed for path in self._paths[key])}
        if by_others:
            paths.update(self._written())
        for path in paths & self._readers.keys():
            size = self._size(path)
            if size != self._sizes.get(path):
                self._sizes[path] = size
                changed.update(self._readers[path])
        return {key for key in changed if any(map(self._sizes.get, self._paths[key]))}

    def _current_version(self) -> object:
        return self._instances.version, self._mail.version()

    def _reindex(self) -> set[str]:
        """Rebuild the map from mailboxes to sessions if it is stale, and return the keys of the changed sessions."""
        version = self._current_version()
        if version == self._version:
            return set()
        sessions = {key_of(session): session for session in self._instances.running()}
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
        found = set(self._links)
        is_sweep = time.monotonic() >= self._sweep_at
        if is_sweep:
            self._sweep_at = time.monotonic() + SWEEP_S
        for folder, watch in self._watches.items():
            written = watch.written()
            if written is None or is_sweep:
                written = {path for path in self._readers if path.startswith(folder)}
            found |= written
        return found

    def _size(self, path: str) -> int:
        self._links.discard(path)
        try:
            found = os.lstat(path)
            if stat.S_ISLNK(found.st_mode):
                self._links.add(path)
                found = os.stat(path)
        except OSError:
            return 0
        return found.st_size
