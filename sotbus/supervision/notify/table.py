"""The stored alerts: those that a waker has yet to send, and the messages that have had theirs."""

from __future__ import annotations

import json
import time
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

import trio

from sotbus.errors import SotbusError
from sotbus.machine.threads import run_in_thread
from sotbus.state.store.database import read_only
from sotbus.supervision.notify.digest import Alert

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from sotbus.state.store.store import Store

REMEMBERED = 10_000
"""The number of alerts that are kept, sent or not. By default, as many messages may be held for a peer."""

SAVE_S = 2.0
"""Seconds to wait for a commit. A disk that hangs must not hold up a notification."""


class NotifierFailure(NamedTuple):
    """The error of a waker's last notification. ``at`` is in seconds since the epoch."""

    at: float
    error: str
    hint: str


class AlertTable:
    """The alerts by key, which for mail is the message's ID. The constructor blocks; the rest is for the trio thread.

    ``added_at`` has the time of each alert, and ``failures`` the wakers whose last notification failed.

    *Durability*: a change takes effect in memory at once, so a full disk stops no notification. It is stored with the
    store's next shared commit, or by :meth:`save`.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._thread = trio.CapacityLimiter(1)
        rows = store.read("SELECT key, at, kind, line, unsent FROM alerts ORDER BY rowid")
        self.added_at: dict[str, float] = {key: at for key, at, *_ in rows}
        self._unsent: dict[str, tuple[Alert, set[str]]] = {
            key: (Alert(kind, line), set(json.loads(wakers))) for key, _, kind, line, wakers in rows if line
        }
        rows = store.read("SELECT waker, at, error, hint FROM notifier_failures")
        self.failures: dict[str, NotifierFailure] = {waker: NotifierFailure(*rest) for waker, *rest in rows}

    def keep_wakers(self, wakers: Collection[str]) -> None:
        """Forget the wakers that are no longer configured. An alert that waits only for those goes to the rest."""
        for key, (_, waiting) in list(self._unsent.items()):
            if not waiting.issubset(wakers):
                self._set_unsent(key, waiting.intersection(wakers) or set(wakers))
        for waker in self.failures.keys() - set(wakers):
            self.set_failure(waker, None)

    def add(self, key: str, alert: Alert, wakers: Collection[str]) -> None:
        """Add an alert for these wakers to send."""
        self.added_at.pop(key, None)
        self.added_at[key], self._unsent[key] = time.time(), (alert, set(wakers))
        values = (key, self.added_at[key], *alert, json.dumps(sorted(wakers)))
        self._store.defer("INSERT OR REPLACE INTO alerts VALUES (?, ?, ?, ?, ?)", values)
        if len(self.added_at) > REMEMBERED:
            oldest = next(iter(self.added_at))
            del self.added_at[oldest]
            self._unsent.pop(oldest, None)
            self._store.defer("DELETE FROM alerts WHERE key = ?", (oldest,))

    def unsent(self, waker: str) -> Mapping[str, Alert]:
        """Return the alerts that a waker has yet to send, oldest first."""
        return {key: alert for key, (alert, waiting) in self._unsent.items() if waker in waiting}

    def is_stuck(self, key: str, waker: str) -> bool:
        """Check whether an alert waits for a waker that is failing."""
        return waker in self.failures and key in self._unsent and waker in self._unsent[key][1]

    def finish(self, keys: Iterable[str], *wakers: str) -> None:
        """Record that these wakers need not send these alerts any more."""
        for key in keys:
            if key in self._unsent:
                self._set_unsent(key, self._unsent[key][1].difference(wakers))

    def _set_unsent(self, key: str, wakers: set[str]) -> None:
        alert = self._unsent[key][0]
        if wakers:
            self._unsent[key] = alert, wakers
        else:
            del self._unsent[key]
        values = (alert.line if wakers else "", json.dumps(sorted(wakers)), key)
        self._store.defer("UPDATE alerts SET line = ?, unsent = ? WHERE key = ?", values)

    def set_failure(self, waker: str, failure: NotifierFailure | None) -> None:
        """Record the outcome of a waker's last notification."""
        if failure is not None:
            self.failures[waker] = failure
            self._store.defer("INSERT OR REPLACE INTO notifier_failures VALUES (?, ?, ?, ?)", (waker, *failure))
        elif self.failures.pop(waker, None):
            self._store.defer("DELETE FROM notifier_failures WHERE waker = ?", (waker,))

    async def save(self) -> None:
        """Try to commit the changes. If that fails, they stay queued in the store."""
        with suppress(SotbusError), trio.move_on_after(SAVE_S, shield=True):  # a filed message must not seem to fail
            await run_in_thread(self._store.flush_deferred, self._thread)


def count_unsent(path: str) -> int:
    """Count the unsent alerts in the store at ``path``, for use while no node runs. *Errors*: StoreError."""
    with read_only(path) as database:
        if not database.execute("SELECT 1 FROM sqlite_master WHERE name = 'alerts'").fetchone():
            return 0
        return int(database.execute("SELECT count(*) FROM alerts WHERE line <> ''").fetchone()[0])
