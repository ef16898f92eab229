"""Deduplication by message ID or idempotency key: a retried message is filed once and gets the first response.

By the time of a retry, the recipient's name may refer to someone else. So the destination (a :class:`Dispatch`) is
stored before delivery. The mailbox's writer also commits a write-ahead record (an intent) while it holds the inbox
lock. A retry uses the intent to find out whether the message was written.

A ``comm.file`` request (sot-comm's send to a handle) names the exact mailbox, so only its intent is stored. That saves
one commit.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

import trio

from sotbus.errors import BadRequest, Conflict, FilingFailed
from sotbus.machine.text import bounded
from sotbus.machine.threads import run_briefly, run_in_thread
from sotbus.state.store.store import IntentState
from sotbus.state.values import Dispatch
from sotbus.wire.address import parse_handle
from sotbus.wire.kinds import RecipientKind, SenderKind
from sotbus.wire.message import check_message_id
from sotbus.wire.message_fields import pick_repeated
from sotbus.wire.resolve.local import HERE

if TYPE_CHECKING:
    import sqlite3

    from sotbus.state.filing.writer import FolderWriter
    from sotbus.state.store.store import Store
    from sotbus.state.values import Outgoing

Read = Callable[[str, Sequence[object]], list[Any]]

MAX_KEY = 128
"""Maximum length of an idempotency key, in characters."""

STORE_THREADS = 4

_STORED = ("message_id", "kind", "mailbox", "address", "waits", "name", "header", "node")
"""The leading fields of a :class:`Dispatch`, which hold its destination. Each is a column of ``sends``."""

_SENT = ", ".join(_STORED)

_SELECT_SEND = f"SELECT {_SENT}, sender, target, text_hash FROM sends"


@dataclass(frozen=True)
class IdempotencyKey:
    """The fields by which a send request is recognised as a retry of an earlier one.

    ``key`` is the sender's idempotency key. Two requests with the same ``key`` match only if they also have the same
    ``sender`` and ``target`` (the recipient's address as the sender wrote it). A ``message_id``, in contrast, must be
    unique across all senders. ``is_first`` spares the search for that ID in old mail, which takes longer than a send.
    ``text_hash`` is from :func:`hash_content`.
    """

    sender: str
    target: str
    text_hash: bytes
    key: str | None
    message_id: str | None
    is_first: bool = False

    @classmethod
    def of(cls, new: Outgoing) -> IdempotencyKey | None:
        """Build the key by which retries of a message are recognised.

        Return None if the sender gave neither a message ID nor an idempotency key, or if the sender is unverified (as
        in sot-comm's ``comm.file`` request).

        *Errors*: BadRequest for an invalid ID or key.
        """
        sender = new.sender
        if sender.kind == SenderKind.CLAIMED or not new.is_repeatable:
            return None
        if new.id is not None:
            check_message_id(new.id)
        if new.key is not None:
            _check_key(new.key)
        return cls(
            sender=sender.retry_owner,
            target=new.retry_to or new.to,
            text_hash=hash_content(new),
            key=new.key,
            message_id=new.id,
            is_first=new.is_first,
        )


def hash_content(new: Outgoing) -> bytes:
    """Hash what a retry must repeat: the text, and the fields that the table marks as ``repeated``.

    The store keeps these hashes across upgrades, so a message without such fields has the hash of its text alone.
    """
    content = new.text.encode()
    if repeated := pick_repeated(new.fields):
        content += b"\xff" + json.dumps(repeated, sort_keys=True).encode()  # no UTF-8 text has that byte
    return hashlib.sha256(content).digest()


def _check_key(key: str) -> None:
    is_valid = key.isprintable() and 0 < len(key) <= MAX_KEY
    if not is_valid:
        raise BadRequest(f"the key must be 1 to {MAX_KEY} printable characters; nothing was sent")


class Repeats:
    """The record of the last 24 hours' messages that have an idempotency key or a sender-chosen ID.

    :param folder: the writer of the handles' mailboxes.
    :param is_taken: checks whether a given ID belongs to an older message that can still be replied to. It may block.

    *Errors*: StoreError; :class:`Conflict` if a different message has already used the key or the ID.
    """

    def __init__(self, store: Store, folder: FolderWriter, is_taken: Callable[[str], bool]) -> None:
        self._store = store
        self._folder = folder
        self._is_taken = is_taken
        self._threads = trio.CapacityLimiter(STORE_THREADS)
        self._sending: WeakValueDictionary[tuple[str, str, bytes], trio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def claim(self, once: IdempotencyKey, deadline: float) -> AsyncIterator[Dispatch | None]:
        """Hold a lock for the ``async with`` block, so that other requests that send the same message must wait.

        Yield the record of an earlier attempt's destination, or None if there was no earlier attempt.

        *Errors*: FilingFailed, outcome unknown, if another request still holds the lock at the deadline.
        """
        mutex = self._sending.setdefault((once.sender, once.target, once.text_hash), trio.Lock())
        with trio.move_on_at(deadline) as waiting:
            await mutex.acquire()
        if waiting.cancelled_caught:
            why = "another request is still sending this message; the outcome is unknown"
            raise FilingFailed(why, outcome_unknown=True)
        try:
            yield await run_briefly(partial(self._find_earlier, once), self._threads)
        finally:
            mutex.release()

    def _find_earlier(self, once: IdempotencyKey) -> Dispatch | None:
        """Return the destination of an earlier send with the same key, or else with the same ID. This blocks."""
        by_key = _find_by_key(self._store.read, once)
        by_id = _find_by_id(self._store.read, once)  # even if the key is known, since the ID may conflict
        if by_key is not None:
            return by_key
        if by_id is not None:
            if once.key:  # the key names that message from now on
                self._store.change(partial(_note_key, once, by_id.message_id))
            return by_id
        if once.message_id and not once.is_first and self._is_taken(once.message_id):
            raise Conflict(f"the message ID {bounded(once.message_id)} is already in use; nothing was sent")
        return None

    async def by_id(self, message_id: str) -> Dispatch | None:
        """Return the stored record of where a message was sent, or None."""
        read = partial(self._store.read, f"SELECT {_SENT} FROM sends WHERE message_id = ?", (message_id,))
        rows = await run_in_thread(read, self._threads)
        return Dispatch(*rows[0]) if rows else None

    async def went_away_before(self, message_id: str, before_s: float) -> bool:
        """Check whether a message was passed to another node before ``before_s``, and may have been filed there."""
        query = "SELECT 1 FROM sends WHERE message_id = ? AND node <> ? AND at < ?"
        read = partial(self._store.read, query, (message_id, HERE, before_s))
        rows = await run_in_thread(read, self._threads)
        return bool(rows)

    async def state(self, sent: Dispatch) -> IntentState:
        """Return whether an earlier attempt wrote its message: ``FILED``, ``NOT_FILED`` or ``OPEN`` (unknown).

        The result is ``OPEN`` also while the write is in progress, and if the message went to another node.
        """
        if sent.node != HERE or sent.message_id in self._store.flights:
            return IntentState.OPEN
        intent = await run_in_thread(partial(self._store.intent_of, sent.message_id), self._threads)
        return IntentState.NOT_FILED if intent is None else intent.state

    async def in_mailbox(self, new: Outgoing) -> Dispatch | None:
        """Check whether a ``comm.file`` request repeats a message that this node has already filed.

        Return the record of where it was filed, or None if it is not such a repeat.

        *Errors*: FilingFailed, outcome unknown.
        """
        if new.sender.kind != SenderKind.CLAIMED or new.id is None:
            return None
        handle = parse_handle(new.to)
        assert handle is not None  # such a request can name nothing else
        sent = Dispatch(
            new.id, kind=RecipientKind.HANDLE, mailbox=handle.name, address=new.to, waits="", name=new.sender.name
        )
        with trio.move_on_at(new.deadline):
            was_filed = await self._folder.was_filed(new.filing(sent))
            return sent if was_filed else None
        raise FilingFailed(f"the node's store timed out checking for an earlier send to {new.to}", outcome_unknown=True)

    async def record(self, once: IdempotencyKey, sent: Dispatch) -> None:
        """Store where a message is being sent, so that a retry goes to the same place.

        *Durability*: synced before the message can be filed. The mailbox of a session's ID always has the node's own
        writer, whose intent brings that sync.
        """

        def work(database: sqlite3.Connection) -> None:
            _check_no_conflict(database, once)
            destination = sent[: len(_STORED)]
            values = (*destination, once.sender, once.target, once.text_hash, self._store.clock())
            marks = ", ".join("?" * len(values))
            database.execute(
                f"INSERT OR REPLACE INTO sends ({_SENT}, sender, target, text_hash, at) VALUES ({marks})", values
            )
            if once.key:
                _note_key(once, sent.message_id, database)

        has_intent = sent.node == HERE and sent.kind == RecipientKind.INSTANCE
        change = self._store.change_before_intent if has_intent else self._store.change
        await run_briefly(partial(change, work), self._threads)

    async def forget(self, once: IdempotencyKey, sent: Dispatch) -> None:
        """Delete the record of a message that was not filed anywhere, so that its ID and key can be used again.

        *Durability*: synced when this returns.
        """

        def work(database: sqlite3.Connection) -> None:
            database.execute("DELETE FROM sends WHERE message_id = ?", (sent.message_id,))
            values = (once.sender, once.target, once.key)  # the table has no index on the message ID
            database.execute("DELETE FROM send_keys WHERE sender = ? AND target = ? AND key = ?", values)

        await run_in_thread(partial(self._store.change, work), self._threads)

    def expire(self) -> None:
        """Delete the records older than 24 hours, except those of held mail. Call this in a worker thread."""
        before = self._store.clock() - self._store.kept_s

        def work(database: sqlite3.Connection) -> None:
            held = "SELECT message_id FROM held JOIN crossings USING (link_id)"
            database.execute(f"DELETE FROM sends WHERE at < ? AND message_id NOT IN ({held})", (before,))
            database.execute("DELETE FROM send_keys WHERE message_id NOT IN (SELECT message_id FROM sends)")

        self._store.change(work)


def _note_key(once: IdempotencyKey, message_id: str, database: sqlite3.Connection) -> None:
    values = (once.sender, once.target, once.key, message_id)
    database.execute("INSERT OR REPLACE INTO send_keys (sender, target, key, message_id) VALUES (?, ?, ?, ?)", values)


def _check_no_conflict(database: sqlite3.Connection, once: IdempotencyKey) -> None:
    """Check, within a transaction, that no different message has taken the key or the ID. *Errors*: Conflict."""

    def read(query: str, values: Sequence[object]) -> list[Any]:
        return database.execute(query, values).fetchall()

    _find_by_key(read, once)
    _find_by_id(read, once)


def _find_by_key(read: Read, once: IdempotencyKey) -> Dispatch | None:
    """Return the record of an earlier send with the same idempotency key, or None.

    :param read: runs a query and returns its rows.

    *Errors*: Conflict if the key belongs to a different message.
    """
    if not once.key:
        return None
    keys_id = "SELECT message_id FROM send_keys WHERE sender = ? AND target = ? AND key = ?"
    rows = read(f"{_SELECT_SEND} WHERE message_id = ({keys_id})", (once.sender, once.target, once.key))
    if not rows:
        return None
    return _read_same_message(rows[0], once, found_by=f"key {bounded(once.key)}")


def _find_by_id(read: Read, once: IdempotencyKey) -> Dispatch | None:
    """Return the record of an earlier send with the same message ID, or None; see :func:`_find_by_key`."""
    if not once.message_id:
        return None
    rows = read(f"{_SELECT_SEND} WHERE message_id = ?", (once.message_id,))
    if not rows:
        return None
    return _read_same_message(rows[0], once, found_by=f"message ID {bounded(once.message_id)}")


def _read_same_message(row: Sequence[Any], once: IdempotencyKey, *, found_by: str) -> Dispatch:
    """Return the destination in a row of ``_SELECT_SEND``. *Errors*: Conflict if it is a different message's."""
    *destination, sender, target, text_hash = row
    if (sender, target, text_hash) != (once.sender, once.target, once.text_hash):
        raise Conflict(f"the {found_by} was already used with a different sender, address or text; nothing was sent")
    return Dispatch(*destination)
