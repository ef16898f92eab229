"""Updating of the node's sessions and subagents from the record files that sessions write.

This catches up on changes whose requests did not reach the node.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any

from sotbus.client.session import record as records
from sotbus.client.session.mailboxes import list_mailboxes
from sotbus.client.session.record import Record, Records
from sotbus.client.session.session import find_pin
from sotbus.errors import BadRequest, Busy, SotbusError
from sotbus.folder.registry.entry import Entry, age_s
from sotbus.machine.files import file_version
from sotbus.machine.processes import ProcessId
from sotbus.plugin.defaults import harnesses, read_process, shared_files
from sotbus.state.sessions.directory import parse_instance
from sotbus.state.tasks import TaskStep
from sotbus.wire.address import UUID
from sotbus.wire.label import clean
from sotbus.wire.resolve.directory import RegisteredSession
from sotbus.wire.resolve.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from sotbus.client.session.client import Client
    from sotbus.state.sessions.hand_over import HandOver
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.sessions.subagents import Children
    from sotbus.state.sessions.successors import Successors

QUIET_S = 5.0
"""Seconds after a change to the folder of session records during which every pass lists the folder again.

Modification times are coarse, so a second change soon after the first may leave the folder's time unchanged.
"""

READERS = 128
"""Number of record files that are parsed again only if their bytes have changed."""

EDIT_WAIT_S = 2.0
"""Seconds for which the node waits for the lock of a record that it changes."""


class Reconciler:
    """The updater of the node's sessions and subagents from the record files that sessions write.

    Call its methods in a worker thread, except :meth:`cached`.

    :param client: the client of the comm folder.
    """

    def __init__(
        self, client: Client, instances: Instances, children: Children, hand_over: HandOver, successors: Successors
    ) -> None:
        self._successors = successors
        self.records = Records(client.folder, client.box)
        self.version = 0  # rises after each change of what cached() returns
        self.mail_version = 0  # the same, but only for the mailboxes and partial reads, which seldom change
        self.run_version = 0  # the same, but only for a record that is new, or says that its session has ended
        self._client = client
        self._processes = instances.processes
        self._instances = instances
        self._children = children
        self._hand_over = hand_over
        self._mutex = threading.Lock()
        self._applied: dict[str, object] = {}
        self._latest: dict[tuple[str, ProcessId | None], tuple[str, Record]] = {}
        self._joined: dict[tuple[str, ProcessId | None], tuple[str, ...]] = {}
        self._listed_at = 0.0
        self._find_reader = lru_cache(READERS)(partial(records.RecordReader, shared_files))

    def joined_handles(self, session: RegisteredSession) -> tuple[str, ...]:
        """Return every handle that a session's record files have named, including handles that it has since lost.

        A terminal can have several, because it has a record file for each project.
        """
        return self._joined.get((str(session.instance), session.process), ())

    def cached(self, session: RegisteredSession) -> Record | None:
        """Return a session's record file as it was last read, or None. No I/O."""
        found = self._latest.get((str(session.instance), session.process))
        return found[1] if found else None

    def all_cached(self) -> list[Record]:
        """Return all record files as they were last read, also those of sessions that no longer run. No I/O."""
        return [record for _, record in list(self._latest.values())]

    def current(self, session: RegisteredSession) -> Record | None:
        """Read a session's record file from disk. Return None if it has none. Do not change the result."""
        if self.cached(session) is None:
            with suppress(SotbusError):  # the next pass tries again
                self.run()
        record = self._find_reader(path).read() if (path := self.path(session)) else None
        return record and self._without_foreign_paths(record, session.process)

    def _without_foreign_paths(self, record: Record, process: ProcessId | None) -> Record:
        """Remove the paths from the record of a session in a container, so that the node never opens them."""
        if self._processes.is_contained(process):
            record.transcript = record.hooks.gate = ""
        return record

    def path(self, session: RegisteredSession) -> str:
        """Return the path of a session's record file, or ``""`` if none is known. No I/O."""
        return self.path_of(str(session.instance), session.process)

    def path_of(self, instance: str, process: ProcessId | None) -> str:
        """Return the path of the record file that a process wrote for a session ID, or ``""``. No I/O."""
        found = self._latest.get((instance, process))
        return found[0] if found else ""

    def edit(self, session: RegisteredSession, change: Callable[[Record], None]) -> bool:
        """Change a session's record file under its lock. Return False if the session has none.

        :meth:`cached` shows a changed pause or name at once, and other changes after the next pass.

        *Errors*: OSError, StoreError.
        """
        if not (path := self.path(session)):
            return False
        with records.lock(path, EDIT_WAIT_S):
            record = records.read(shared_files, path)
            if record is None or record.instance != str(session.instance):
                return False
            before = record.copy()
            change(record)
            if record.flatten() != before.flatten():
                records.write(shared_files, path, record, sweeps=False)  # the session's own writes do that
        if (record.budget.paused, record.names.given_name) != (before.budget.paused, before.names.given_name):
            self._apply_file(path)
        return True

    def sync(self, key: str) -> Sequence[RegisteredSession]:
        """Update the node's sessions and subagents from the session record file with this key.

        Return the sessions that run in the record's process.

        *Errors*: BadRequest; StoreError.
        """
        if not key or "/" in key or "\0" in key:
            raise BadRequest("sync: 'key' must be the key of a session record")
        self._listed_at = 0.0  # if this fails, the next pass retries
        record = self._apply_file(self.records.path(key))
        self._hand_over.retry()
        return self._instances.run_by(record.process) if record else ()

    def run(self) -> None:
        """Update the node's sessions and subagents from the session record files that have changed.

        *Errors*: StoreError; the next pass retries.
        """
        try:
            changed_at = os.stat(self.records.current).st_mtime
        except OSError:
            return
        if changed_at == self._listed_at:
            return
        paths = records.paths_in(self.records.current)
        is_complete = True
        for path in paths:
            if file_version(path) != self._applied.get(path):
                with TaskStep(path) as step:
                    self._apply_file(path)
                if step.has_crashed:
                    is_complete = False
        with self._mutex:
            self._applied = {path: self._applied[path] for path in paths if path in self._applied}
            before = self._latest
            # A file that now describes another conversation is no longer the parked conversation's record.
            wanted = {(str(known.instance), known.process) for known in self._instances.running()}
            by_age = sorted(before.items(), key=lambda item: item[1][1].since)
            wanted |= set({path: key for key, (path, _) in by_age}.values())
            self._latest = {key: known for key, known in before.items() if known[0] in self._applied and key in wanted}
            self._joined = {key: handles for key, handles in self._joined.items() if key in self._latest}
            self.version += len(before) - len(self._latest)
            self.mail_version += len(before) - len(self._latest)
        with TaskStep("subagents' mail", SotbusError):
            self._hand_over.retry()
        if self._hand_over.waiting:
            is_complete = False
        self._listed_at = changed_at if is_complete and self._client.clock() - changed_at > QUIET_S else 0.0

    def recover(self, mailboxes: str, forget_before_s: float) -> None:
        """At start-up, add the sessions that the store does not know, from their record files and the registry.

        The store can lack sessions because it is new, or because they started while no node ran.

        :param mailboxes: the folder of the mailboxes that are named after session IDs. The file names show which fork
            numbers (the 2 in ``UUID~2``) have been used.

        *Errors*: StoreError, OSError.
        """
        if not self._instances.sessions:  # the store is new; otherwise it has the numbers
            used = (parse_instance(name.removesuffix(".jsonl")) for name in os.listdir(mailboxes) if "~" in name)
            self._instances.reserve(filter(None, used))
        with suppress(SotbusError):  # the next pass tries again
            self.run()
        with suppress(SotbusError, OSError):  # the folder's view reports an unreadable registry
            self._recover_unrecorded(self._client.entries())
        known = {self.records.path_of_id(str(session.instance)) for session in self._instances}
        for path in set(records.paths_in(self.records.by_id)) - known:
            record = records.read(shared_files, path)
            if record is not None and record.since >= forget_before_s:
                record.ended = True
                self._apply(record)

    def _recover_unrecorded(self, agents: Mapping[str, Any]) -> None:
        """Add the running sessions that have a registry entry but no record file.

        These are terminals that joined while no node ran.
        """
        recorded = {instance for instance, _ in self._latest}
        for handle, entry in Entry.items(agents):
            if entry.instance not in recorded and (process := entry.process) and entry.is_alive(self._processes):
                here = self._processes.named(process.pid, process.start, process.pidns)
                self._apply(_build_record(handle, entry, here, self._client.clock()))

    def _apply_file(self, path: str) -> Record | None:
        with self._mutex:
            version, record = file_version(path), records.read(shared_files, path)
            if record is not None:
                key = record.instance, record.process
                record = self._without_foreign_paths(record, key[1])
                before, self._latest[key] = self._latest.get(key), (path, record)
                self._joined[key] = tuple(dict.fromkeys((*self._joined.get(key, ()), *record.handles.values())))
                self.version += 1
                self.mail_version += before is None or _mail_facts(before[1]) != _mail_facts(record)
                self._apply(record)
                self.run_version += before is None or record.ended or record.closed
            self._applied[path] = version
        return record

    def _apply(self, record: Record) -> None:
        instance, process = parse_instance(record.instance), record.process
        if instance is None or not record.process.pid or not self._is_credible(record):
            return
        is_other_name = record.shared or not UUID.fullmatch(record.conversation)
        native = record.native or record.conversation
        described = RegisteredSession(
            instance,
            record.harness,
            clean(record.names.label),
            native=native if is_other_name and record.conversation != instance.uuid else "",
            handle=record.handle,
            cwd=record.root_for(""),
            process=process,
            shared=record.shared,
            since=record.since,
            seen=record.since,
            pin=record.pin,
            has_private_label=record.names.has_private_label,
        )
        self._instances.restore(described, is_open=not record.ended)
        if record.names.given_name or record.names.label:
            self._apply_label(described)
        self._successors.note([*record.lineage.follows, record.instance], record.since, record.lineage.copy_of)
        self._instances.end_move(record.lineage.copy_of)
        if record.moving and not self._successors.is_replaced(record.instance):
            self._instances.note_moving(described)
        else:
            self._instances.end_move(record.instance)
        if record.harness and UUID.fullmatch(record.conversation) and record.conversation != instance.uuid:
            # A second process that started without a node has a random ID in place of a fork's.
            self._successors.note([record.conversation, record.instance], record.since)
        for session in self._instances.run_by(process):
            if session.instance == instance and self._instances.is_live(session):
                self._apply_subagents(session, record)

    def _apply_label(self, described: RegisteredSession) -> None:
        """Give a session the label from its record, unless that describes an earlier run."""
        for session in self._instances.with_id(described.instance):
            is_same_run = session.harness == described.harness and session.process in (None, described.process)
            is_current = (session.label, session.has_private_label) == (described.label, described.has_private_label)
            if is_current or not is_same_run:
                continue
            last = records.read(shared_files, self.records.path_of_id(str(session.instance)))
            if session.process or last is None or last.process == described.process:
                self._instances.relabel(session, described.label, is_private=described.has_private_label)

    def _is_credible(self, record: Record) -> bool:
        """Check whether a record may describe a session to the node. Containers can write these files too.

        A session in a container counts only after it has registered through the socket, where the kernel names its
        process. A record that names an agent program must not introduce a running process that is no agent.
        """
        process = record.process
        known = self._instances.run_by(process)
        if self._processes.is_contained(process):
            return any(str(session.instance) == record.instance for session in known)
        if known or not harnesses.named(record.harness) or not self._processes.runs(process):
            return True
        try:
            found = read_process(process.pid, self._processes.proc)
        except OSError:
            return True
        return found is None or bool(found.harness)

    def _apply_subagents(self, session: RegisteredSession, record: Record) -> None:
        children, parent = self._children, session.instance
        for agent_id, name in record.subagents.running.items():
            with suppress(BadRequest, Busy):  # one subagent without an address must not hold up the others
                children.begin(session, agent_id, name)
        for agent_id, name in record.subagents.finished.items():
            child = children.find(parent, agent_id)
            if child is None and name:
                with suppress(BadRequest, Busy):
                    children.bind(parent, agent_id, name)
            elif child is not None and child.active:
                children.end(parent, agent_id)
                self._hand_over.waiting.add(f"{parent}/{agent_id}")
        for tool, agent_id in record.subagents.tools.items():
            with suppress(BadRequest, NotFound):
                children.begin_tool(parent, tool, agent_id)


def _mail_facts(record: Record) -> object:
    return list_mailboxes(record, (), record.services, None), record.mail.unfinished_reads


def _build_record(handle: str, entry: Entry, process: ProcessId, now_s: float) -> Record:
    """Build a record for a session that has only a registry entry.

    :param process: the entry's process, with the PID namespace and boot ID that the entry may lack.
    :param now_s: the current time, in seconds since the epoch.
    """
    record = Record()
    record.instance = entry.instance
    record.harness = entry.harness
    record.process = process
    record.shared = entry.is_conversation
    record.pin = find_pin(entry.slot, entry.host, entry.harness)
    record.conversation = entry.conversation
    record.handle = record.handles[entry.root] = handle
    record.since = now_s - (age_s(entry.joined) or 0)
    return record
