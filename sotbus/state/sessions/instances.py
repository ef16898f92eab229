"""The table of the agent sessions that this node has seen, which the code calls instances.

A session's ID is its conversation's UUID, whichever process runs it. If a second process registers a conversation that
is already running, it gets a separate session, called a fork (``UUID~2``, ``UUID~3``, ...). Fork numbers are never
reused.

Scripts that use one self file are not forks. They are one session, which runs for as long as any of them does.
"""

from __future__ import annotations

import threading
import uuid
from collections import Counter
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from sotbus.client.session.conversation import conversation_uuid
from sotbus.machine.processes import DEAD_STATES, ProcessId, stat_fields
from sotbus.wire.actions import Farewell
from sotbus.wire.address import UUID, Instance
from sotbus.wire.label import clean
from sotbus.wire.resolve.directory import RegisteredSession

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable, Collection, Iterable, Iterator

    from sotbus.machine.process_watch import Processes
    from sotbus.state.store.store import Store

REMEMBER_S = 90 * 86_400.0
"""Default number of seconds for which a session is remembered after it was last seen."""

MOVE_S = 60.0
"""Seconds for which a conversation that goes on in a copy does not count as ended, while that copy starts."""

_PROGRAMS = "named programs"
"""The key under which programs are counted beside the conversations of each harness."""

_COLUMNS = (
    "uuid, fork, harness, native, own_label, handle, cwd, pid, start, pidns, boot, shared, ended, since, seen, pin,"
    " private_label"
)


class Instances:
    """The table of the agent sessions that this node knows. Thread-safe; changes are serialized and block on the disk.

    ``sessions`` indexes them by UUID and ``labels`` by label, for :class:`~sotbus.wire.resolve.directory.Directory`.
    ``public_labels`` has only the labels that other users may know.

    :param remember_s: how long to remember a session that is not running, in seconds.

    *Durability*: a change is synced when its method returns.
    *Errors*: every method that makes a change may raise StoreError; nothing has changed.
    """

    def __init__(
        self, processes: Processes, store: Store, clock: Callable[[], float], remember_s: float = REMEMBER_S
    ) -> None:
        self.sessions: dict[str, tuple[RegisteredSession, ...]] = {}
        self.labels: dict[str, tuple[RegisteredSession, ...]] = {}
        self.public_labels: dict[str, tuple[RegisteredSession, ...]] = {}
        self.processes = processes
        self.version = 0  # rises after each change
        self._store = store
        self._clock = clock
        self._remember_s = remember_s
        self._mutex = threading.Lock()
        self._by_process: dict[tuple[int, int], tuple[RegisteredSession, ...]] = {}
        self._sharers: dict[tuple[Instance, str], frozenset[ProcessId]] = {}  # by session, its other processes
        self._natives: dict[tuple[str, str], str] = {}
        self._last_in: Counter[str] = Counter()  # by harness, the conversations that it ran last and has not closed
        self._called: dict[tuple[Instance, str], float] = {}  # call times that may be newer than the store's
        self._parked_at: object = None
        self._moving: dict[str, RegisteredSession] = {}

    def __repr__(self) -> str:
        return f"<Instances, {sum(map(len, self.sessions.values()))} known>"

    def __iter__(self) -> Iterator[RegisteredSession]:
        for several in list(self.sessions.values()):
            yield from several

    def load(self) -> None:
        """Load the sessions from the store. *Errors*: StoreError."""
        with self._mutex:
            for row in self._store.read(f"SELECT {_COLUMNS} FROM instances ORDER BY seen"):
                self._put(None, _from_row(row))
            for session in self.running():
                self.processes.note_namespace(session.process.pidns if session.process else "")

    def running(self) -> list[RegisteredSession]:
        """Return the sessions that are recorded as having a process.

        This does no I/O, so a process may have ended since the last :meth:`park_dead`.
        """
        return [session for several in list(self._by_process.values()) for session in several]

    def count_resumable(self, harnesses: Collection[str], but: Iterable[str]) -> int:
        """Count the programs, and the conversations that these harnesses could resume, except the UUIDs in ``but``."""
        harnesses = {*harnesses, _PROGRAMS}
        left_out = sum(self._last_harness(conversation) in harnesses for conversation in but)
        return max(0, sum(self._last_in[harness] for harness in harnesses) - left_out)

    def _last_harness(self, conversation: str) -> str:
        """Return the agent program that last ran a conversation, or ``""`` if the conversation has ended for good."""
        plain = [session for session in self.sessions.get(conversation, ()) if session.instance.fork == 1]
        if not plain or plain[-1].ended:
            return ""
        return _PROGRAMS if plain[-1].instance.is_program else plain[-1].harness

    def knows(self, instance: str) -> bool:
        """Check whether this node has seen a session with this ID, or a fork of it."""
        return instance.partition("~")[0] in self.sessions

    def with_id(self, instance: Instance | str) -> list[RegisteredSession]:
        """Return the sessions with this ID, one for each harness that has run it, the newest last."""
        name = str(instance)
        return [session for session in self.sessions.get(name.partition("~")[0], ()) if str(session.instance) == name]

    def find_live(self, instance: Instance | str) -> RegisteredSession | None:
        """Return the running session with this ID, or None."""
        return next(filter(self.is_live, self.with_id(instance)), None)

    def is_live(self, session: RegisteredSession) -> bool:
        """Check whether a session is open, and its process or another that shares it is running."""
        if session.process is None or session.ended:
            return False
        return self.processes.runs(session.process) or bool(self._list_sharers(session))

    def _list_sharers(self, session: RegisteredSession) -> list[ProcessId]:
        """Return a session's running processes besides ``session.process``.

        They are not stored. After a restart of the node, each registers again with its next request.
        """
        return [process for process in self._sharers.get(session.key, ()) if self.processes.runs(process)]

    def runs_script(self, instance: str, handle: str) -> bool:
        """Check whether a terminal or script runs with this ID and handle, perhaps in a later shell than its first."""
        session = self.find_live(instance)
        return session is not None and not session.harness and session.handle == handle

    def is_parked(self, instance: Instance) -> bool:
        """Check whether a session is parked: this node knows it, no process runs it, and it has not ended for good."""
        known = self.with_id(instance)
        return bool(known) and not any(session.process or session.ended for session in known)

    def note_moving(self, session: RegisteredSession) -> None:
        """Note that a session has ended at its ``since``, and that its copy is starting. This is not stored."""
        self._moving[str(session.instance)] = session

    def end_move(self, instance: str) -> None:
        """Note that a session is not moving, or no longer."""
        self._moving.pop(instance, None)

    def is_moving(self, name: str) -> bool:
        """Check whether the session with this ID or handle has ended, and its copy is about to replace it."""
        recent = (session for session in list(self._moving.values()) if self._clock() < session.since + MOVE_S)
        return any(name in (str(session.instance), session.handle) for session in recent)

    def seen(self, session: RegisteredSession) -> float:
        """Return when a session last called the node, in seconds since the epoch."""
        return max(session.seen, self._called.get(session.key, 0.0))

    def former_handles(self, instance: str) -> dict[str, float]:
        """Return the handles that a session has had, each with the time by which it had stopped reading under it."""
        return dict(self._store.read("SELECT handle, until FROM former_handles WHERE instance = ?", (instance,)))

    def run_by(self, process: ProcessId) -> tuple[RegisteredSession, ...]:
        """Return the open sessions that a process runs."""
        several = self._by_process.get(process[:2], ())
        own = [session for session in several if session.process == process]
        shared = (self._newest(*key) for key, sharers in list(self._sharers.items()) if process in sharers)
        own += (session for session in shared if session is not None and session.process not in (None, process))
        return tuple(session for session in own if not session.ended)

    def register(
        self,
        harness: str,
        conversation: str,
        process: ProcessId,
        label: str | None = None,
        handle: str | None = None,
        *,
        cwd: str = "",
        shared: bool = False,
        pin: str = "",
    ) -> RegisteredSession:
        """Add a session, or update a known one, and return it. The result's ``instance`` is the session ID.

        Unless ``shared`` is true, any other conversation that the process ran with this ``pin`` is parked.

        :param conversation: the ID that the agent program (``harness``) gave the conversation, or ``""`` if none.
        :param label: None keeps the current label, and ``""`` removes it.
        :param handle: the session's handle; None keeps the current one.
        :param shared: whether the process also runs other conversations.
        """
        with self._mutex:
            assigned = self._assign_uuid(harness, conversation, process, shared=shared, pin=pin)
            own = (
                known for known in self.run_by(process) if (known.instance.uuid, known.harness) == (assigned, harness)
            )
            joined = None if harness or shared else self._find_shared(assigned, process, handle or "", pin)
            instance = next((known.instance for known in own), joined) or self._free(assigned, process)
            now = self._clock()
            before = self._newest(instance, harness) or RegisteredSession(instance, harness, since=now)
            session = replace(
                before,
                label=before.label if label is None else clean(label),
                has_private_label=label is None and before.has_private_label,
                handle=before.handle if handle is None else clean(handle) or "",
                native=conversation if conversation and not UUID.fullmatch(conversation) else before.native,
                ended=Farewell.NONE,
                cwd=cwd,
                process=process,
                shared=shared,
                seen=now,
                pin=pin,
            )
            self._save([session, *(replace(other, process=None) for other in self._displaced_by(session))])
            if before.process is not None:
                self._note_sharers(session, [before.process, *self._list_sharers(before)])
            return session

    def restore(self, new: RegisteredSession, *, is_open: bool) -> None:
        """Add or update a session from its record file, keeping the ID that the file gives it.

        Nothing changes if the node has newer information than ``new.seen``, or if another running process has that ID.

        :param is_open: false if the conversation has ended, although its process may run on.
        """
        with self._mutex:
            before, runs = self._newest(*new.key), is_open and self.is_live(new)
            displaced = self._displaced_by(new) if runs else []
            if any(session is not None and session.seen > new.seen for session in (before, *displaced)):
                return
            if any(session.process != new.process and self.is_live(session) for session in self.with_id(new.instance)):
                return
            if before is not None:
                is_live = self.is_live(before)
                if runs == is_live and (not runs or before.handle == new.handle):
                    return
                new = replace(new, label=before.label, native=before.native or new.native, since=before.since)
                new = replace(new, cwd=new.cwd or before.cwd, has_private_label=before.has_private_label)
            parked = displaced if runs else [new]
            self._save([*([new] if runs else []), *(replace(session, process=None) for session in parked)])

    def reserve(self, used: Iterable[Instance]) -> None:
        """Mark the fork numbers of these IDs (the 2 in ``UUID~2``), and all lower numbers, as used."""
        if forks := list(used):
            self._store.change(lambda database: _note_forks(database, forks))

    def park_dead(self) -> None:
        """Mark the sessions whose process has certainly ended as parked (not running).

        Running sessions are marked as seen once a day, so that they are not forgotten.
        """
        with self._mutex:
            now = self._clock()
            version = self.version, self.processes.version(), now // 3600
            if version == self._parked_at:
                return
            for session in self.running():
                if self.seen(session) < now - 86_400 and self.is_live(session):
                    self.note_call(session)
            dead = [session for session in self.running() if session.process and self.has_exited(session.process)]
            dead.sort(key=lambda session: session.seen)
            self._save([replace(session, process=next(iter(self._list_sharers(session)), None)) for session in dead])
            for session in filter(None, [self._newest(*key) for key in self._sharers]):
                self._note_sharers(session, self._sharers[session.key])
            self._parked_at = version

    def has_exited(self, process: ProcessId) -> bool:
        """Check whether a process has certainly exited.

        Return False if that is unknown: the process's pid namespace is not visible, or no file descriptor is free.
        """
        processes = self.processes
        if process.boot != processes.boot:
            return bool(process.boot and processes.boot)
        if process.pidns != processes.pidns:
            return processes.is_alive_elsewhere(process) is False
        if processes.runs(process):
            return False
        try:
            fields = stat_fields(process.pid, processes.proc)  # its parent may not have collected it yet
            return not fields or fields[0] in DEAD_STATES or fields[19:20] != [str(process.start)]
        except OSError:
            return False

    def park(self, session: RegisteredSession) -> None:
        """Record that a session's process no longer runs its conversation."""
        self._change(session, process=None)

    def relabel(self, session: RegisteredSession, label: str | None, *, is_private: bool = False) -> None:
        """Change or remove a session's label."""
        self._change(session, label=label, has_private_label=is_private)

    def note_call(self, session: RegisteredSession) -> None:
        """Record that a session has just called the node. No I/O: :meth:`save_calls` writes the time."""
        self._called[session.key] = self._clock()

    def save_calls(self) -> None:
        """Write the time of each session's last call to the store. *Errors*: StoreError."""
        with self._mutex:
            called = (self._newest(*key) for key in list(self._called))
            newer = [session for session in called if session is not None and self.seen(session) > session.seen]
            self._save([replace(session, seen=self.seen(session)) for session in newer])

    def release(self, session: RegisteredSession, ended: str) -> None:
        """End a session for good, so that no more mail is queued for it.

        :param ended: ``closed`` if its harness closed it, or ``released`` if it gave up its ID.
        """
        self._change(session, process=None, ended=ended, seen=self._clock())

    def forget(self) -> int:
        """Forget the sessions not seen for ``remember_s``, and return how many. Their fork numbers stay reserved."""
        with self._mutex:
            now = self._clock()
            old = [session for session in self if self.seen(session) < now - self._remember_s]
            live: list[RegisteredSession] = []
            gone: list[RegisteredSession] = []
            for session in old:
                (live if self.is_live(session) else gone).append(session)
            self._save([replace(session, seen=now) for session in live])
            return self._drop(gone)

    def has_ended(self, instance: Instance, before_s: float) -> bool:
        """Check whether a session is certainly not running and was last seen before ``before_s``.

        Return True for an unknown ID.
        """
        return all(
            self.seen(session) < before_s and (not session.process or self.has_exited(session.process))
            for session in self.with_id(instance)
        )

    def drop(self, several: Iterable[RegisteredSession]) -> int:
        """Forget these sessions, except those that have changed since they were looked up; returns how many."""
        with self._mutex:
            return self._drop([session for session in several if self._newest(*session.key) is session])

    def _change(self, session: RegisteredSession, **fields: Any) -> None:
        with self._mutex:
            newest = self._newest(session.instance, session.harness)
            if newest is not None:
                self._save([replace(newest, **fields)])

    # ---- under the mutex

    def _drop(self, gone: list[RegisteredSession]) -> int:
        keys = [(session.instance.uuid, session.instance.fork, session.harness) for session in gone]
        sql = "DELETE FROM instances WHERE uuid = ? AND fork = ? AND harness = ?"

        def write(database: sqlite3.Connection) -> None:
            database.executemany(sql, keys)
            names = [(str(session.instance),) for session in gone]
            database.executemany("DELETE FROM former_handles WHERE instance = ?", names)

        if keys:
            self._store.change(write)
        for session in gone:
            self._put(session, None)
        return len(gone)

    def _displaced_by(self, new: RegisteredSession) -> list[RegisteredSession]:
        """Return the sessions that stop running because their process now runs the session ``new``.

        Normally these are all the process's other sessions with the same pin. If the process runs several conversations
        at once, only the same conversation under an earlier ID is replaced.
        """
        running = self.run_by(new.process) if new.process else ()
        others = [session for session in running if session.key != new.key and session.pin == new.pin]
        return [session for session in others if not new.shared or session.conversation == new.conversation]

    def _assign_uuid(self, harness: str, conversation: str, process: ProcessId, *, shared: bool, pin: str) -> str:
        """Choose the UUID for a conversation.

        If the agent program's own ID, ``conversation``, is a UUID, use that. Otherwise reuse the UUID that was assigned
        to the conversation earlier, or make a new one.
        """
        if UUID.fullmatch(conversation):
            return conversation.lower()
        if conversation:
            found = self._natives.get((harness, conversation))
            if shared and not found:  # the ID that its hooks use without a node
                found = conversation_uuid(harness, conversation)
        else:
            unshared = (session for session in self.run_by(process) if not session.shared)
            same = (session for session in unshared if session.harness == harness and session.pin == pin)
            found = next((session.instance.uuid for session in same), None)
        return found or str(uuid.uuid4())

    def _find_shared(self, conversation: str, process: ProcessId, handle: str, pin: str) -> Instance | None:
        """Return the ID of the running script that has this UUID, if ``process`` uses the same self file.

        Without a pin that is the machine-wide file, which shows in their having the same handle.
        """
        session = self._newest(Instance(conversation), "")
        if session is None or session.shared or session.process is None or session.process.pidns != process.pidns:
            return None
        has_same_file = session.pin == pin and bool(pin or (handle and handle == session.handle))
        return session.instance if has_same_file and self.is_live(session) else None

    def _note_sharers(self, session: RegisteredSession, processes: Iterable[ProcessId]) -> None:
        """Remember those of these processes that still run a session besides its own."""
        others = frozenset(filter(self.processes.runs, processes)) - {session.process}
        if others and session.process is not None and not session.harness:
            self._sharers[session.key] = others
        else:
            self._sharers.pop(session.key, None)

    def _free(self, conversation: str, process: ProcessId) -> Instance:
        """Choose the session ID under which a process runs a conversation.

        That is the conversation's UUID, or the next fork ID (``UUID~2``, ...) if another process is running under the
        UUID. It does not matter which agent program the other process is, because a mailbox belongs to the ID alone.
        """
        plain = Instance(conversation)
        if not any(session.process != process and self.is_live(session) for session in self.with_id(plain)):
            return plain
        last = self._store.read("SELECT last FROM forks WHERE uuid = ?", (conversation,))
        return Instance(conversation, (last[0][0] if last else 1) + 1)

    def _newest(self, instance: Instance, harness: str) -> RegisteredSession | None:
        several = self.sessions.get(instance.uuid, ())
        return next((session for session in several if session.key == (instance, harness)), None)

    def _save(self, several: list[RegisteredSession]) -> None:
        """Save sessions and their fork numbers to the store, and then update the indexes."""

        def write(database: sqlite3.Connection) -> None:
            marks = ", ".join("?" * len(_COLUMNS.split(", ")))
            database.executemany(
                f"INSERT OR REPLACE INTO instances ({_COLUMNS}) VALUES ({marks})", map(_to_row, several)
            )
            _note_forks(database, (session.instance for session in several))
            for new in several:
                old = self._newest(*new.key)
                if old is not None and old.handle and (old.handle, old.process) != (new.handle, new.process):
                    sql = f"INSERT OR {'REPLACE' if old.process else 'IGNORE'} INTO former_handles VALUES (?, ?, ?)"
                    database.execute(sql, (str(old.instance), old.handle, self._clock()))

        if several:
            self._store.change(write)
        for session in several:
            self._put(self._newest(*session.key), session)

    def _put(self, old: RegisteredSession | None, new: RegisteredSession | None) -> None:
        """Replace the session ``old`` with ``new`` in every in-memory index. Either may be None."""
        session = new or old
        assert session is not None
        before = self._last_harness(session.instance.uuid)
        _move(self.sessions, old, new, lambda indexed: indexed.instance.uuid)
        if (after := self._last_harness(session.instance.uuid)) != before:
            self._last_in[before] -= 1
            self._last_in[after] += 1
        _move(self.labels, old, new, lambda indexed: indexed.label)
        _move(self.public_labels, old, new, lambda indexed: None if indexed.has_private_label else indexed.label)
        _move(self._by_process, old, new, lambda indexed: indexed.process and indexed.process[:2])
        if new is not None and new.native:
            self._natives[new.harness, new.native] = new.instance.uuid
        elif old is not None and new is None:
            if all(indexed.native != old.native for indexed in self.sessions.get(old.instance.uuid, ())):
                self._natives.pop((old.harness, old.native), None)
            self._called.pop(old.key, None)
            self._sharers.pop(old.key, None)
        self.version += 1


def _note_forks(database: sqlite3.Connection, used: Iterable[Instance]) -> None:
    sql = "INSERT INTO forks VALUES (?, ?) ON CONFLICT (uuid) DO UPDATE SET last = max(last, excluded.last)"
    database.executemany(sql, [(instance.uuid, instance.fork) for instance in used if instance.fork > 1])


def _move(
    index: dict[Any, tuple[RegisteredSession, ...]],
    old: RegisteredSession | None,
    new: RegisteredSession | None,
    key_of: Callable[[RegisteredSession], object],
) -> None:
    """Replace ``old`` with ``new`` in one index.

    Each tuple is replaced in one step, so that a reader in another thread never sees it half updated.
    """
    old_key = key_of(old) if old is not None else None
    new_key = key_of(new) if new is not None else None
    for key in {old_key, new_key} - {None}:
        several = [session for session in index.get(key, ()) if session is not old]
        if new is not None and key == new_key:
            several.append(new)
        if several:
            index[key] = tuple(several)
        else:
            index.pop(key, None)


def _to_row(session: RegisteredSession) -> tuple[object, ...]:
    process = session.process or ProcessId(0, 0, "", "")
    named = (
        session.instance.uuid,
        session.instance.fork,
        session.harness,
        session.native,
        session.label or "",
        session.handle,
        session.cwd,
    )
    run = (session.shared, session.ended, session.since, session.seen, session.pin)
    return (*named, *process, *run, session.has_private_label)


def _from_row(row: tuple[Any, ...]) -> RegisteredSession:
    conversation, fork, harness, native, label, handle, cwd, *process, shared, ended, since, seen, pin, private = row
    return RegisteredSession(
        Instance(conversation, fork),
        harness,
        label or None,
        ended,
        native=native,
        handle=handle,
        cwd=cwd,
        process=ProcessId(*process) if process[0] else None,
        shared=bool(shared),
        since=since,
        seen=seen,
        pin=pin,
        has_private_label=bool(private),
    )
