"""The choice of the session that stands for another.

That is another process of its conversation, the conversation that replaced it after ``/clear``, or the conversation
itself on the node that resumed it. A successor that is a *copy*, as after ``/branch`` or ``/background``, knows all
that its original knew. It counts as the same conversation under a new ID.
"""

from __future__ import annotations

import threading
from itertools import filterfalse, pairwise
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from sotbus.state.sessions.instances import Instances
    from sotbus.state.store.store import Store
    from sotbus.wire.resolve.directory import RegisteredSession


def is_same_conversation(first: str, second: str) -> bool:
    """Check whether two session IDs differ at most in their fork number."""
    return first.partition("~")[0] == second.partition("~")[0]


class Succession(NamedTuple):
    """The session that replaced another one, and when."""

    successor: str
    at: float
    is_copy: bool


class Successors:
    """The table of each conversation's successor, by session ID. Thread-safe; changes block on the disk.

    *Errors*: every method that reads or changes the store may raise StoreError.
    """

    def __init__(self, instances: Instances, store: Store) -> None:
        self._instances = instances
        self._store = store
        self._mutex = threading.Lock()
        self.on_copy: Callable[[str, str], object] = lambda *_: None
        """Called before a copy is first stored as its original's successor. After a failure, it is called again."""
        self._next: dict[str, Succession] = {}
        self._moved: Mapping[str, str] = {}
        self._changes = 0

    @property
    def version(self) -> object:
        """A value that changes whenever the result of :meth:`current` may have changed."""
        return self._changes, self._instances.version

    def load(self) -> None:
        """Load the links from the store."""
        rows = self._store.read("SELECT instance, successor, at, is_copy FROM successors")
        self._next = {old: Succession(successor, at, bool(is_copy)) for old, successor, at, is_copy in rows}

    def note(self, chain: Sequence[str], at: float, original: str = "") -> None:
        """Record that each of these session IDs was replaced by the next.

        :param at: when the last one started. A conversation that was resumed and cleared again keeps its newest link.
        :param original: the ID whose successor is a copy of it, if there is one.
        """
        with self._mutex:
            new: dict[str, Succession] = {}
            for old, after in pairwise(chain):
                known = self._next.get(old)
                if known is None or (known.at < at and known.successor != after):
                    new[old] = Succession(after, at, is_copy=old == original)
            if not new:
                return
            if original in new:
                self.on_copy(original, new[original].successor)
            sql = "INSERT OR REPLACE INTO successors (instance, successor, at, is_copy) VALUES (?, ?, ?, ?)"
            rows = [(old, *link) for old, link in new.items()]
            self._store.change(lambda database: database.executemany(sql, rows))
            self._next.update(new)
            self._changes += 1

    def originals(self, instance: str) -> list[str]:
        """Return the IDs that a conversation had before it went on in a copy, the latest first."""
        before = {link.successor: old for old, link in list(self._next.items()) if link.is_copy}
        found = []
        while instance := before.pop(instance, ""):
            found.append(instance)
        return found

    def continues(self, heir: str, instance: str) -> bool:
        """Check whether ``heir`` is a session's own conversation, in another process or in a copy."""
        return is_same_conversation(heir, instance) or instance in self.originals(heir)

    def note_moved(self, nodes: Mapping[str, str]) -> None:
        """Set the node of each conversation that last started on another one. This is not stored."""
        if nodes != self._moved:
            self._moved = nodes
            self._changes += 1

    def moved_to(self, instance: str) -> str:
        """Return the node on which a conversation was resumed, or ``""`` if it runs here or ran here last."""
        node = self._moved.get(instance, "")
        return node if node and not self.is_live(instance) else ""

    def has_link(self, instance: str) -> bool:
        """Check whether a session may have an heir: it was replaced, has moved, or has siblings."""
        return instance in self._next or instance in self._moved or bool(self.siblings(instance))

    def linked(self) -> set[str]:
        """Return the IDs of all such sessions."""
        conversations = list(self._instances.sessions.values())
        forked = (str(session.instance) for several in conversations if len(several) > 1 for session in several)
        return {*list(self._next), *self._moved, *forked}

    def siblings(self, instance: str) -> list[RegisteredSession]:
        """Return the sessions that run a session's conversation under other IDs, or have done so. The oldest is first.

        ``UUID``, ``UUID~2`` and ``UUID~3`` are siblings. Text that is not a session ID has none.
        """
        conversation, _, fork = instance.partition("~")
        several = self._instances.sessions.get(conversation, ())
        if not fork and len(several) == 1 and several[0].instance.fork == 1:  # the usual case, which every send meets
            return []
        if fork and not fork.isdigit():
            return []
        return sorted((session for session in several if str(session.instance) != instance), key=_start_order)

    def find_survivor(self, instance: str) -> RegisteredSession | None:
        """Return the newest sibling of a session that is running, or None."""
        return next(filter(self._instances.is_live, reversed(self.siblings(instance))), None)

    def before(self, instance: str) -> list[str]:
        """Return the IDs whose mail may have followed to a session: its siblings and predecessors, and theirs."""
        earlier: dict[str, list[str]] = {}
        for old, link in list(self._next.items()):
            earlier.setdefault(link.successor, []).append(old)
        found = [instance]
        for name in found:
            related = [*earlier.get(name, ()), *(str(session.instance) for session in self.siblings(name))]
            found += [other for other in dict.fromkeys(related) if other not in found]
        return found[1:]

    def is_replaced(self, instance: str) -> bool:
        """Check whether a session was cleared, and another conversation now stands for it."""
        return instance in self._next and not is_same_conversation(self.current(instance), instance)

    def has_copy(self, instance: str) -> bool:
        """Check whether a copy stands for a session, even one that is not running. Resuming the session ends that."""
        return instance in self._next and instance in self.originals(self.current(instance))

    def heir(self, instance: str) -> tuple[str, str] | None:
        """Return who reads in place of a conversation that is not running: an ID, and its node if that is another.

        Return None if the conversation runs, or nobody does so now. A copy counts even while it is not running.
        """
        if not self.has_link(instance) or self.is_live(instance):
            return None
        name = instance if instance in self._moved else self.current(instance)
        is_heir = name in self._moved or self.is_live(name) or self.has_copy(instance)
        return (name, self.moved_to(name)) if is_heir else None

    def current(self, instance: str) -> str:
        """Return the ID of the conversation that now stands for ``instance``, which may be ``instance`` itself.

        That is the first live one of :meth:`_list_candidates`, passing over those that only linger. If none is live, it
        is one that has moved, or else the one that was used last, because the user is most likely to resume that. Text
        that is not a known session ID is returned unchanged.
        """
        known = [session for name in self._list_candidates(instance) for session in self._instances.with_id(name)]
        live = list(filter(self._instances.is_live, known))
        chosen = next(iter([*filterfalse(self._lingers, live), *reversed(live)]), None)
        moved = [session for session in known if str(session.instance) in self._moved]
        chosen = chosen or max(moved or known, key=self._instances.seen, default=None)
        if chosen is not None and not live and chosen.instance.fork > 1:  # its conversation is resumed without "~2"
            return chosen.instance.uuid
        return str(chosen.instance) if chosen is not None else instance

    def _list_candidates(self, instance: str) -> list[str]:
        """List the IDs that may stand for a session: its own, its siblings' from the newest, then their successors'.

        A sibling comes before a successor, because it still knows what the conversation has started or asked.
        """
        found: dict[str, None] = {}
        waiting = [instance]
        for first in waiting:
            if first in found:
                continue
            names = [first, *(str(session.instance) for session in reversed(self.siblings(first)))]
            found |= dict.fromkeys(names)
            waiting += [link.successor for link in map(self._next.get, names) if link is not None]
        return list(found)

    def _lingers(self, session: RegisteredSession) -> bool:
        """Check whether a live conversation of a shared process has not called the node since it was replaced.

        Codex keeps such a conversation open for a while, although no terminal shows it.
        """
        link = self._next.get(str(session.instance))
        return session.shared and link is not None and self._instances.seen(session) < link.at

    def is_live(self, instance: str) -> bool:
        """Check whether a session with this ID is running."""
        return self._instances.find_live(instance) is not None

    def expire(self, before_s: float) -> None:
        """Forget the links that were made before ``before_s``, in seconds since the epoch."""
        with self._mutex:
            self._store.change(lambda database: database.execute("DELETE FROM successors WHERE at < ?", (before_s,)))
            self._next = {old: link for old, link in self._next.items() if link.at >= before_s}


def _start_order(session: RegisteredSession) -> tuple[int, int]:
    """Return a key that sorts running sessions by the start of their process. A resumed ``UUID`` may be the newest."""
    return session.process.start if session.process else 0, session.instance.fork
