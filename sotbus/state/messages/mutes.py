"""The senders that each session or service has muted. A muted sender gets an error; no mail is silently dropped."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

from sotbus.errors import BadRequest, Refused
from sotbus.folder.registry.handles import is_handle
from sotbus.machine.text import quoted
from sotbus.wire.address import UUID
from sotbus.wire.label import clean

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from sotbus.state.store.store import Store

FOREVER = 0.0

WILDCARDS = frozenset("*?[")
"""The characters that make a name a pattern. A sender whose label has one can be muted by its ID."""

ONE_SENDER_HINT = (
    "mute one sender at a time, as ID@NODE or NAME@NODE from its mail; to refuse all new mail of a colleague, "
    "run 'sotbus keys trust USER.HUB --allow reply,list' on your hub"
)


class NotOneSender(BadRequest):
    """A pattern, or another text that can match no sender."""

    def __init__(self, named: str) -> None:
        super().__init__(f"{quoted(named)} does not name one sender; nothing was changed", hint=ONE_SENDER_HINT)


class Muted(Refused):
    def __init__(self) -> None:
        super().__init__("the recipient has muted you; nothing was filed", "op_denied")


class MuteLists:
    """The mute lists of all recipients of a node. Reads are thread-safe; changes block on the disk.

    Recipients and senders are identified by a session ID (``UUID``, or ``UUID~2`` for a fork), a subagent ID
    (``UUID/child``), or a service's name in lower case. For a sender on another node, ``@node`` is appended.

    *Durability*: a change is synced when its method returns.
    *Errors*: every method that makes a change may raise StoreError; nothing has changed.
    """

    def __init__(self, store: Store, clock: Callable[[], float]) -> None:
        self._store = store
        self._clock = clock
        self._mutex = threading.Lock()
        self._until: dict[tuple[str, str], float] = {}

    def __repr__(self) -> str:
        return f"<MuteLists, {len(self._until)}>"

    @property
    def is_empty(self) -> bool:
        return not self._until

    def load(self) -> None:
        """Load the saved mutes from the store. *Errors*: StoreError."""
        found = self._store.read("SELECT recipient, sender, until FROM mutes")
        self._until = {(recipient, sender): until for recipient, sender, until in found}

    def add(self, recipient: str, sender: str, for_s: float = 0.0) -> None:
        """Mute a sender for ``for_s`` seconds, or indefinitely if that is 0. *Errors*: :class:`NotOneSender`."""
        if not _may_match(sender):
            raise NotOneSender(sender)
        until = self._clock() + for_s if for_s else FOREVER
        sender = _plain(sender)
        sql = "INSERT OR REPLACE INTO mutes (recipient, sender, until) VALUES (?, ?, ?)"
        self._store.change(lambda database: database.execute(sql, (recipient, sender, until)))
        with self._mutex:
            self._until = {**self._until, (recipient, sender): until}

    def remove(self, recipient: str, sender: str) -> bool:
        """Unmute a sender, and return whether it was muted."""
        sender = _plain(sender)
        if (recipient, sender) not in self._until:
            return False
        sql = "DELETE FROM mutes WHERE recipient = ? AND sender = ?"
        self._store.change(lambda database: database.execute(sql, (recipient, sender)))
        with self._mutex:
            self._until = {pair: until for pair, until in self._until.items() if pair != (recipient, sender)}
        return True

    def copy(self, original: str, copy: str) -> None:
        """Give a conversation's copy the mutes of its original: those that it has set, and those set against it."""
        rows = [(copy, sender, until) for sender, until in self.of(original)]
        rows += [(recipient, copy, until) for recipient, sender, until in self.rows() if sender == original]
        if rows:
            sql = "INSERT OR REPLACE INTO mutes (recipient, sender, until) VALUES (?, ?, ?)"
            self._store.change(lambda database: database.executemany(sql, rows))
            with self._mutex:
                self._until = self._until | {(recipient, sender): until for recipient, sender, until in rows}

    def of(self, recipient: str) -> list[tuple[str, float]]:
        """Return a recipient's mutes as (sender, expiry) pairs. The expiry is a Unix time, or ``FOREVER``."""
        return sorted((sender, until) for (owner, sender), until in self._until.items() if owner == recipient)

    def rows(self) -> list[tuple[str, str, float]]:
        """Return all mutes as (recipient, sender, expiry)."""
        return [(recipient, sender, until) for (recipient, sender), until in self._until.items()]

    def until(self, recipient: str, sender: str, *labels: str) -> float | None:
        """Return when a recipient's mute of a sender expires, or None if there is none; see :func:`find_mute`."""
        return find_mute(self.of(recipient), self._clock(), sender, *labels)

    def check(self, recipient: str, sender: str, *labels: str) -> None:
        """Raise :class:`Muted` if the recipient has muted the sender."""
        if self.until(recipient, sender, *labels) is not None:
            raise Muted

    def forget(self, is_gone: Callable[[str], bool]) -> None:
        """Delete the mute lists of the recipients for which ``is_gone`` returns true."""
        if gone := {owner for owner, _ in self._until if is_gone(owner)}:
            sql = "DELETE FROM mutes WHERE recipient = ?"
            self._store.change(lambda database: database.executemany(sql, zip(gone)))
            with self._mutex:
                self._until = {pair: until for pair, until in self._until.items() if pair[0] not in gone}

    def expire(self) -> None:
        """Delete expired mutes."""
        now = self._clock()
        self._store.change(
            lambda database: database.execute("DELETE FROM mutes WHERE until > 0 AND until <= ?", (now,))
        )
        with self._mutex:
            self._until = {pair: until for pair, until in self._until.items() if until == FOREVER or until > now}


def find_mute(mutes: Iterable[tuple[str, float]], now: float, sender: str, *labels: str) -> float | None:
    """Return when a sender's mute expires, or None if it is not muted. Muting a session mutes its subagents too.

    A session ID without a node is muted on every node, since a conversation can move.

    :param mutes: one recipient's, as from :meth:`MuteLists.of`.
    :param labels: the sender's label and handle. A mute of ``name@node`` or ``ID/name`` matches too, because this
        node cannot resolve another node's names to IDs, nor that of a subagent which has yet to start.
    """
    own, at, node = _plain(sender).partition("@")
    parent, slash, _ = own.partition("/")
    names = [own, parent]
    if slash:
        names += [f"{parent}/{label}" for label in labels]
    if at:
        anywhere = names if UUID.match(own) else []
        names = [*(f"{name}@{node}" for name in (*names, *labels)), *anywhere]
    matching = set(map(_folded, names))
    for muted, until in mutes:
        if _folded(muted) in matching and (until == FOREVER or until > now):
            return until
    return None


def _may_match(sender: str) -> bool:
    """Check whether a text, in the form that a mute list stores, can be a sender's."""
    name = sender.partition("@")[0]
    if not WILDCARDS.isdisjoint(name):
        return False
    return bool(UUID.match(name)) or is_handle(name) or clean(name) == name


def _folded(sender: str) -> str:
    """Return a sender for comparison. One on another node is stored as it was typed, so its case must not count."""
    return sender.lower() if "@" in sender else sender


def _plain(sender: str) -> str:
    """Normalise a sender: convert the ID or service name to lower case, but not the subagent's name or the node."""
    own, at, node = sender.partition("@")
    head, slash, child = own.partition("/")
    return head.lower() + slash + child + at + node
