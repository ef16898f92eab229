"""The schedule of sessions that the wake loop must consider again although they get no new mail.

A session is due when something that the last decision rested on has changed. Where no change can be observed, as with a
suspended process or a waker that failed, it is polled. One pass checks and polls a fixed number of sessions.
"""

from __future__ import annotations

import heapq
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from sotbus.machine.files import file_version

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

CHECKS_PER_PASS = 100
"""Maximum number of sessions whose files one pass checks again. They take turns."""

POLLS_PER_PASS = 5
"""Maximum number of sessions that one pass polls. Those that are most overdue for their interval go first."""

SOON_S = 1.0
"""The interval of a session that is polled in every pass."""

SELDOM_S = 300.0
"""The interval of a session that is polled only in case a change was missed."""

ENTRY_FIELDS = ("instance", "pid", "start", "state", "status_at", "stop_at")
"""The fields of a registry entry on which a wake may depend. ``last_seen``, which changes every minute, is not one."""


class Retry(NamedTuple):
    """The conditions under which one session is considered again. Times are in seconds since the epoch.

    :param since: when it was last considered.
    :param poll_s: the interval of its polls.
    :param until: the time at which the last decision expires.
    :param files: the files whose change makes it due.
    :param handle: the handle whose registry entry's change makes it due, or ``""``.
    """

    since: float
    poll_s: float
    until: float
    files: Sequence[str] = ()
    handle: str = ""


class Retries:
    """The :class:`Retry` of each session, by its wake key. Only one thread at a time may call :meth:`due`."""

    def __init__(self) -> None:
        self.waiting: dict[str, Retry] = {}
        self._seen: dict[str, object] = {}  # the least recently checked first

    def due(self, now: float, agents: Mapping[str, object]) -> set[str]:
        """Return the sessions to consider now. This blocks on file I/O.

        :param agents: the registry's entries.
        """
        waiting = self.waiting.copy()
        watched = {key: retry for key, retry in waiting.items() if retry.files or retry.handle}
        changed = self._changed(watched, agents)
        expired = {key for key, retry in waiting.items() if retry.until <= now}
        due = changed | expired
        return due | _choose_polls(waiting, now, skipped=due)

    def _changed(self, watched: Mapping[str, Retry], agents: Mapping[str, object]) -> set[str]:
        """Check the next sessions, and return those whose files or registry entry have changed.

        A new session counts as changed, since its files may have changed while they were read.
        """
        self._seen = {key: seen for key, seen in self._seen.items() if key in watched}
        next_keys = list(islice(self._seen, CHECKS_PER_PASS))
        new_keys = watched.keys() - self._seen.keys()
        changed = set()
        for key in (*next_keys, *new_keys):
            before = self._seen.pop(key, None)  # so that it moves to the back of the queue
            self._seen[key] = _fingerprint(watched[key], agents)
            if self._seen[key] != before:
                changed.add(key)
        return changed


def _choose_polls(waiting: Mapping[str, Retry], now: float, *, skipped: set[str]) -> set[str]:
    """Return up to ``POLLS_PER_PASS`` sessions whose poll is due: those that have waited for the most intervals."""
    overdue = []
    for key, retry in waiting.items():
        if key in skipped:
            continue
        intervals = abs(now - retry.since) / retry.poll_s  # the clock may have been set back
        if intervals >= 1:
            overdue.append((intervals, key))
    return {key for _, key in heapq.nlargest(POLLS_PER_PASS, overdue)}


def _fingerprint(retry: Retry, agents: Mapping[str, object]) -> object:
    """Return a value that changes when a session's watched files or its registry entry change."""
    entry = agents.get(retry.handle)
    fingerprint: list[object] = [file_version(path) for path in retry.files]
    if isinstance(entry, dict):
        fingerprint.extend(map(entry.get, ENTRY_FIELDS))
    return fingerprint
