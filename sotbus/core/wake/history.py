"""The last wake of each session, and the reason why one is overdue.

The stored wake keeps a restarted node from repeating it. It also shows if a waker has typed a prompt into a terminal
and has yet to press Enter.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from sotbus.machine.processes import ProcessId
    from sotbus.state.store.store import Store

PID = "/pid"
START = "/start"


_INSERT = "INSERT OR REPLACE INTO wakes (session, totals, at, is_repeat, by) VALUES (?, ?, ?, ?, ?)"


@dataclass(frozen=True)
class Wake:
    """The record of one wake of a session.

    :param totals: each mailbox's line count at the time, by mailbox name. The extra entries ``PID`` and ``START``
        identify the woken process, so that the wake can be disregarded if the conversation is resumed in another one.
        The pid is not enough, since a restarted container gives out the same pids.
    :param at: the time of the wake, in seconds since the epoch.
    :param is_repeat: whether this was the second wake for the same unread mail.
    :param by: the name of the waker that has typed a prompt into the session's terminal and has yet to press Enter. It
        is ``""`` if the wake is complete.
    """

    totals: Mapping[str, int]
    at: float
    is_repeat: bool = False
    by: str = ""

    def is_for(self, process: ProcessId | None) -> bool:
        """Check whether this wake went to a process. An entry that ``totals`` lacks matches any process."""
        return all(self.totals.get(name, value) == value for name, value in process_totals(process).items())


class Refusal(NamedTuple):
    """The time since which a session's mail has caused no wake, in seconds since the epoch, and the latest reason."""

    since: float
    why: str
    is_in_turn: bool = False  # the reason is the session's running turn


def process_totals(process: ProcessId | None) -> dict[str, int]:
    """Return the entries of :attr:`Wake.totals` that identify a session's process."""
    if process is None:
        return {PID: 0, START: 0}
    return {PID: process.pid, START: process.start}


class WakeHistory:
    """The stored last wake of each session, keyed by :func:`wake_key`.

    Any thread may use it. ``refusals`` has, for each session whose waking mail has caused no wake, since when and why.
    They are not stored.
    """

    def __init__(self, store: Store) -> None:
        self.refusals: dict[str, Refusal] = {}
        self.has_unsaved = False
        self._store = store
        self._last: dict[str, Wake] = {}
        self._unreported: set[str] = set()  # the sessions whose refusal has not been logged

    def load(self) -> None:
        """Load the wakes from the store. *Errors*: StoreError."""
        rows = self._store.read("SELECT session, totals, at, is_repeat, by FROM wakes")
        for session, totals, at, is_repeat, by in rows:
            self._last[session] = Wake(json.loads(totals), at=at, is_repeat=bool(is_repeat), by=by)

    def of(self, session: str) -> Wake | None:
        """Return a session's last wake, or None. No I/O."""
        return self._last.get(session)

    def put(self, session: str, wake: Wake) -> None:
        """Record a session's latest wake. This blocks on the disk.

        The wake is kept in memory even if saving it fails, so that a full disk cannot cause endless wakes.

        *Durability*: synced when this returns.
        *Errors*: StoreError.
        """
        self._last[session] = wake
        self._store.commit(_INSERT, _row(session, wake))

    def put_unsaved(self, session: str, wake: Wake) -> None:
        """Record a session's latest wake, if a crash may repeat it. No I/O.

        *Durability*: saved by :meth:`save`, or with the store's next shared commit.
        """
        self._last[session] = wake
        self._store.defer(_INSERT, _row(session, wake))
        self.has_unsaved = True

    def save(self) -> None:
        """Commit the wakes of :meth:`put_unsaved`. This blocks on the disk.

        *Errors*: StoreError; the store's next commit then saves them.
        """
        self.has_unsaved = False
        self._store.flush_deferred()

    def forget(self, session: str) -> None:
        """Forget a session's last wake, so that any unread mail counts as new and wakes it again. No I/O.

        *Durability*: saved with the store's next shared commit. If a crash brings the wake back, it holds back no mail
        that came after it, and no other process.
        """
        if self._last.pop(session, None) is not None:
            self._store.defer("DELETE FROM wakes WHERE session = ?", (session,))

    def note_refusal(self, session: str, why: str, now: float, *, is_in_turn: bool = False) -> float:
        """Record why a session was not woken. Return for how many seconds its wakes have been refused."""
        earlier = self.refusals.get(session, Refusal(since=now, why=""))
        self.refusals[session] = Refusal(earlier.since, why, is_in_turn)
        if not earlier.why:
            self._unreported.add(session)
        return now - earlier.since

    def clear_refusal(self, session: str) -> None:
        self.refusals.pop(session, None)
        self._unreported.discard(session)

    def take_unreported(self, began_by: float) -> Iterator[tuple[str, str]]:
        """Yield the session and the reason of each refusal that had begun by this time, and was not yielded before."""
        overdue = [session for session in self._unreported if self.refusals[session].since <= began_by]
        for session in overdue:
            self._unreported.remove(session)
            yield session, self.refusals[session].why


def _row(session: str, wake: Wake) -> tuple[object, ...]:
    return session, json.dumps(wake.totals), wake.at, wake.is_repeat, wake.by
