"""The last wake of each session, kept in the node's store.

After a restart, the node therefore neither repeats a wake nor forgets a waker's pending Enter keystroke.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import sqlite3

    from sotbus.node.store.store import Store


PID = "/pid"


@dataclass(frozen=True)
class Wake:
    """The record of one wake of a session.

    :param totals: how many lines each mailbox had, by its name; and under ``PID``, the process that was woken.
    :param at: seconds since the epoch.
    :param is_repeat: whether it was the second one for its batch.
    :param by: the name of the waker if it has yet to press Enter, otherwise ``""``.
    """

    totals: Mapping[str, int]
    at: float
    is_repeat: bool = False
    by: str = ""


class WakeHistory:
    """The last wake of each session, by its ID and harness. Any thread may read; a change waits for the disk.

    *Durability*: a change is synced when its method returns.
    *Errors*: every method that makes a change may raise StoreError.
    """

    def __init__(self, store: Store) -> None:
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
        """Record a wake. It stays in memory even if the store fails, so a full disk cannot cause endless wakes."""
        values = (session, json.dumps(wake.totals), wake.at, wake.is_repeat, wake.by)
        sql = "INSERT OR REPLACE INTO wakes (session, totals, at, is_repeat, by) VALUES (?, ?, ?, ?, ?)"
        self._last[session] = wake
        self._store.change(lambda database: database.execute(sql, values))

    def forget(self, session: str) -> None:
        """Forget a session's last wake, so that its next mail counts as a new batch."""
        if session in self._last:

            def work(database: sqlite3.Connection) -> None:
                database.execute("DELETE FROM wakes WHERE session = ?", (session,))

            self._store.change(work)
            del self._last[session]
