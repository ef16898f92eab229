"""The last wake of each session, and the reason why one is overdue.

The stored wake keeps a restarted node from repeating it. It also shows if a waker has typed a prompt into a terminal
and has yet to press Enter.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sotbus.node.store.store import Store

PID, START = "/pid", "/start"

NO_WAKER = "no waker can reach it"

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


class WakeHistory:
    """The stored last wake of each session, keyed by :func:`wake_key`.

    Any thread may use it. ``refusals`` has, for each session whose waking mail has caused no wake, since when and why.
    They are not stored.
    """

    def __init__(self, store: Store) -> None:
        self.refusals: dict[str, tuple[float, str]] = {}
        self.has_unsaved = False
        self._store = store
        self._last: dict[str, Wake] = {}

    def load(self) -> None:
        """Load the wakes from the store. *Errors*: StoreError."""
        for session, totals, at, is_repeat, by in self._store.read(
            "SELECT session, totals, at, is_repeat, by FROM wakes"
        ):
            self._last[session] = Wake(json.loads(totals), at, bool(is_repeat), by)

    def of(self, session: str) -> Wake | None:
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


def _row(session: str, wake: Wake) -> tuple[object, ...]:
    return session, json.dumps(wake.totals), wake.at, wake.is_repeat, wake.by
