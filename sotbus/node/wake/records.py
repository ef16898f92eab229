"""What each session was woken for last, kept in the node's store: a node that restarts neither wakes twice for a batch
nor forgets an Enter that is owed.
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
    """One wake.

    :param totals: how many lines each mailbox had, by its name; and under ``PID``, the process that was woken.
    :param at: seconds since the epoch.
    :param is_repeat: whether it was the second one for its batch.
    :param by: the waker, where its Enter is still owed; else ``""``.
    """

    totals: Mapping[str, int]
    at: float
    is_repeat: bool = False
    by: str = ""


class Wakes:
    """The last wake of each session, by its ID and harness. Any thread may read; a change waits for the disk.

    *Durability*: a change is synced when its method returns.
    *Errors* of all that change them: StoreError.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._last: dict[str, Wake] = {}

    def load(self) -> None:
        """Take up what the node before this one knew. *Errors*: StoreError."""
        for session, totals, at, is_repeat, by in self._store.read(
            "SELECT session, totals, at, is_repeat, by FROM wakes"
        ):
            self._last[session] = Wake(json.loads(totals), at, bool(is_repeat), by)

    def of(self, session: str) -> Wake | None:
        return self._last.get(session)

    def put(self, session: str, wake: Wake) -> None:
        """Note a wake. It is remembered even if the store fails, or a full disk would wake a session without end."""
        values = (session, json.dumps(wake.totals), wake.at, wake.is_repeat, wake.by)
        sql = "INSERT OR REPLACE INTO wakes (session, totals, at, is_repeat, by) VALUES (?, ?, ?, ?, ?)"
        self._last[session] = wake
        self._store.change(lambda database: database.execute(sql, values))

    def forget(self, session: str) -> None:
        """Its mail was read: whatever comes next is a new batch."""
        if session in self._last:

            def work(database: sqlite3.Connection) -> None:
                database.execute("DELETE FROM wakes WHERE session = ?", (session,))

            self._store.change(work)
            del self._last[session]
