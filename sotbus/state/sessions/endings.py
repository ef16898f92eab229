"""The table of how each agent session stopped running.

A session gets a row while it runs, so that a node which starts after a reboot knows whom to look for. A session that
ended before this table existed has no row, and so no ending.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, NamedTuple

from sotbus.client.session import record as records
from sotbus.client.session.ending import find_ending, resume_command
from sotbus.client.session.record import Record
from sotbus.client.session.status import NEVER, EndingKind, SessionEnding
from sotbus.machine.processes import ProcessId
from sotbus.plugin.defaults import harnesses, shared_files
from sotbus.state.tasks import TaskStep

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable, Iterator

    from sotbus.state.sessions.instances import Instances
    from sotbus.state.sessions.reconciler import Reconciler
    from sotbus.state.sessions.successors import Successors
    from sotbus.state.store.store import Store
    from sotbus.wire.resolve.directory import RegisteredSession

RECENT_S = 86_400.0
"""Seconds for which the ending of a session that the node never saw running is looked for."""

TOGETHER_S = 5.0
"""Seconds within which two processes of a conversation count as having ended together, as at a reboot."""

_COLUMNS = "instance, pid, start, pidns, boot, how, at, in_turn, woken, resumable"


class SessionRun(NamedTuple):
    """The process that ran a session last, and how that ended. The other fields are empty while it runs."""

    process: ProcessId
    how: EndingKind = EndingKind.NONE
    at: float = 0.0
    was_in_turn: bool = False
    was_woken: bool = False
    can_resume: bool = False


class Endings:
    """The last run of each agent session, by session ID. Thread-safe; only :meth:`load` and :meth:`update` do I/O."""

    def __init__(
        self,
        instances: Instances,
        reconciler: Reconciler,
        successors: Successors,
        store: Store,
        clock: Callable[[], float],
    ) -> None:
        self.version = 0  # rises after each change
        self._instances = instances
        self._processes = instances.processes
        self._reconciler = reconciler
        self._successors = successors
        self._store = store
        self._clock = clock
        self._mutex = threading.Lock()
        self._runs: dict[str, SessionRun] = {}  # replaced whole, never changed
        self._last_holders: dict[str, str] = {}  # the ID of the last session of each handle
        self._left_mail: dict[tuple[str, SessionRun], bool] = {}  # so that an ended run's record is read once
        self._updated_at: object = None

    def load(self) -> None:
        """Load the runs from the store. *Errors*: StoreError."""
        rows = self._store.read(f"SELECT {_COLUMNS} FROM endings")
        self._runs = {
            name: SessionRun(ProcessId(*process), how, at, bool(in_turn), bool(woken), bool(resumable))
            for name, *process, how, at, in_turn, woken, resumable in rows
        }
        for run in self._runs.values():
            if not run.how:
                self._processes.note_namespace(run.process.pidns)

    def get(self, session: RegisteredSession) -> SessionEnding | None:
        """Return how a session ended, or None if it runs, or that is not known.

        Its turn does not count as cut short if another process went on with the conversation. Once all have ended, the
        plain ID stands for the conversation, and so has the ending of the last.
        """
        name = str(session.instance)
        run = self._runs.get(name)
        if run is None or not run.how or session.process not in (None, run.process):
            return None
        if (survivor := self._successors.find_survivor(name)) is not None:
            return SessionEnding(run.how, run.at, survivor=survivor.handle or str(survivor.instance))
        later = self._find_later_run(name, run)
        if later is None:
            return SessionEnding(run.how, run.at, was_in_turn=run.was_in_turn, was_woken=run.was_woken)
        if later.how and session.instance.fork == 1:
            return SessionEnding(later.how, later.at)
        return SessionEnding(run.how, run.at)

    def _find_later_run(self, name: str, run: SessionRun) -> SessionRun | None:
        """Return the last run of a session's conversation under another ID, if that has outlasted its own ``run``."""
        others = (self._runs.get(str(sibling.instance)) for sibling in self._successors.siblings(name))
        later = [other for other in others if other and (not other.how or other.at > run.at + TOGETHER_S)]
        return max(later, key=lambda other: other.at or NEVER, default=None)

    def can_resume(self, session: RegisteredSession) -> bool:
        """Check whether ``sotbus spawn --resume`` can bring a session back."""
        run = self._runs.get(str(session.instance))
        if run is not None and run.how:
            return run.can_resume
        record = Record()
        record.harness, record.conversation = session.harness, session.instance.uuid
        return bool(resume_command(harnesses, record, is_local=not self._processes.is_contained(session.process))[0])

    def has_lost_name(self, session: RegisteredSession) -> bool:
        """Check whether a later agent has had a session's handle, so that only its ID still means this session."""
        name = str(session.instance)
        return self._last_holders.get(session.handle, name) != name

    def cut_short(self) -> set[str]:
        """Return the IDs of the sessions that died in a turn, or were ended in one that mail had begun.

        Those whose conversation went on in another process are left out.
        """
        return {
            name
            for name, run in self._runs.items()
            if run.was_woken or (run.was_in_turn and run.how == EndingKind.DIED)
            if self._find_later_run(name, run) is None
        }

    def update(self) -> None:
        """Note the sessions that have started, and find out how those ended that no longer run.

        This costs next to nothing unless a session or a process has come or gone. *Errors*: StoreError.
        """
        with self._mutex:
            version = self._instances.version, self._processes.version(), self._reconciler.run_version
            if version == self._updated_at:
                return
            self._instances.park_dead()
            running = {
                str(session.instance): SessionRun(session.process)
                for session in self._instances.running()
                if session.harness and session.process
            }
            runs = {name: run for name, run in self._runs.items() if self._instances.with_id(name)} | running
            is_complete = True
            for name, run, record in self._stopped(runs):
                if name not in running:
                    with TaskStep(f"end of session {name}") as step:
                        runs[name] = self._end(name, run, record)
                    if step.has_crashed:
                        is_complete = False
            self._save(runs)
            self._find_last_holders(runs)
            self._updated_at = version if is_complete else None

    def _find_last_holders(self, runs: dict[str, SessionRun]) -> None:
        """Note the last session of each handle. A one-shot run that left its mail for another does not count."""
        holders: dict[str, str] = {}
        checked: dict[tuple[str, SessionRun], bool] = {}
        by_age = sorted(runs, key=lambda name: runs[name].at or NEVER)
        for name in reversed(by_age):
            for session in self._instances.with_id(name):
                if session.handle and not holders.get(session.handle):
                    leaves_mail = self._leaves_mail(session, runs[name])
                    checked[name, runs[name]] = leaves_mail
                    holders[session.handle] = "" if leaves_mail else name
        self._last_holders = holders
        self._left_mail = checked

    def _leaves_mail(self, session: RegisteredSession, run: SessionRun) -> bool:
        name = str(session.instance)
        if not run.how:
            record = self._reconciler.cached(session)
        elif (name, run) in self._left_mail:
            return self._left_mail[name, run]
        else:
            record = records.read(shared_files, self._reconciler.records.path_of_id(name))
        return record is not None and record.leaves_mail

    def _stopped(self, runs: dict[str, SessionRun]) -> Iterator[tuple[str, SessionRun, Record | None]]:
        """Yield the runs that may need an ending, each with its record if that has been read already.

        These are the runs that have none yet, those whose end was reported late, and those that the node never saw.
        """
        yield from ((name, run, None) for name, run in list(runs.items()) if not run.how)
        for record in sorted(self._reconciler.all_cached(), key=lambda record: record.since):
            run = runs.get(record.instance)
            if run is not None and run.process == record.process:
                if run.how not in (EndingKind.NONE, EndingKind.CLOSED) and (
                    record.closed or (record.ended and run.how != EndingKind.ENDED)
                ):
                    yield record.instance, run, record
            elif (run is None or run.at < record.since) and record.folder and self._instances.with_id(record.instance):
                yield record.instance, SessionRun(record.process), record  # a stored record may have no folder
        recent = self._clock() - RECENT_S
        for session in self._instances:  # another session's start may have removed the record before it was read
            if session.harness and session.seen > recent and (name := str(session.instance)) not in runs:
                kept = records.read(shared_files, self._reconciler.records.path_of_id(name))
                if kept is not None and kept.folder and kept.instance == name:
                    yield name, SessionRun(kept.process), kept

    def _end(self, name: str, run: SessionRun, record: Record | None) -> SessionRun:
        now, is_local = run.at or self._clock(), not self._processes.is_contained(run.process)
        record = record or self._reconciler.records.last(name, run.process, self._reconciler.path_of(name, run.process))
        if self._processes.runs(run.process) and not (record and record.ended):
            ending = SessionEnding(EndingKind.CLOSED, now)  # its process has gone on to another conversation
        elif record is None:
            ending = SessionEnding(EndingKind.ENDED, now)
        else:
            ending = find_ending(harnesses, record, now, is_local=is_local)
        is_replaced = self._successors.is_replaced(name)
        if is_replaced and not ending.was_in_turn:  # a shared process keeps a conversation open after /clear
            ending.how = EndingKind.CLOSED
        can_resume = record is not None and bool(resume_command(harnesses, record, is_local=is_local)[0])
        return SessionRun(
            run.process, ending.how, run.at or ending.at, ending.was_in_turn, ending.was_woken, can_resume
        )

    def _save(self, runs: dict[str, SessionRun]) -> None:
        changed = [(name, *run.process, *run[1:]) for name, run in runs.items() if run != self._runs.get(name)]
        gone = [(name,) for name in self._runs.keys() - runs.keys()]

        def write(database: sqlite3.Connection) -> None:
            database.executemany(f"INSERT OR REPLACE INTO endings ({_COLUMNS}) VALUES (?{', ?' * 9})", changed)
            database.executemany("DELETE FROM endings WHERE instance = ?", gone)

        if changed or gone:
            self._store.change(write)
            self._runs = runs
            self.version += 1
