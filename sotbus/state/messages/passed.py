"""Records of the unread messages that were passed on to a conversation's successor, or to its new node.

The copy keeps the message's ID and is not indexed, so replies, receipts and threads all rest on the original.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, NamedTuple

from sotbus.client.state_folder import moved_id

if TYPE_CHECKING:
    from sotbus.state.store.store import Store


class Passing(NamedTuple):
    """The session that was given a message, its node if that is another, and the time in seconds since the epoch."""

    target: str
    node: str
    at: float


def make_token(line: bytes, *, is_move: bool) -> str:
    """Compute the name of one passing of a line. A line goes once to a successor, and once with its conversation."""
    return moved_id("move" if is_move else "copy", line)


class PassedTable:
    """The store's table of passings. Its methods block on the disk. *Errors*: StoreError."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def add(self, token: str, message_id: str, target: str, node: str = "") -> None:
        """Record a passing, unless it is recorded. *Durability*: synced when this returns."""
        values = (token, message_id, target, node, time.time())
        self._store.commit("INSERT OR IGNORE INTO passed VALUES (?, ?, ?, ?, ?)", values)

    def has(self, token: str) -> bool:
        """Check whether a passing is recorded."""
        return bool(self._store.read("SELECT 1 FROM passed WHERE token = ?", (token,)))

    def last(self, message_id: str) -> Passing | None:
        """Return the last passing of a message, or None if it had none."""
        query = "SELECT target, node, at FROM passed WHERE message_id = ? ORDER BY rowid DESC LIMIT 1"
        return next((Passing(*row) for row in self._store.read(query, (message_id,))), None)

    def targets(self, message_id: str) -> list[str]:
        """Return the IDs of all sessions that a message was passed on to."""
        rows = self._store.read("SELECT target FROM passed WHERE message_id = ?", (message_id,))
        return [target for (target,) in rows]

    def expire(self, before_s: float) -> None:
        """Delete the records from before ``before_s``, in seconds since the epoch."""
        self._store.commit("DELETE FROM passed WHERE at < ?", (before_s,))
