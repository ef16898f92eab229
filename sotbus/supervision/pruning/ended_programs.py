"""Removal of the named programs that have ended, once their names no longer accept mail.

A program's ID follows from its name, so its next run needs nothing that is removed here. No message is deleted: a
retry with a key needs the first reply, and only ``sotbus prune`` deletes mail.

A program's row in the store is removed last, so the next pass finishes an interrupted one.
"""

from __future__ import annotations

import os
import time
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, Any

from sotbus.bus.program import self_leaf
from sotbus.errors import SotbusError
from sotbus.folder.folder import remove_quietly
from sotbus.folder.mailbox import prune
from sotbus.folder.registry.entry import LIVE_S, Entry
from sotbus.folder.registry.handles import is_handle
from sotbus.state.filing import removal
from sotbus.state.sessions.directory import own_entry
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.client.session.client import Client
    from sotbus.folder.folder import Folder
    from sotbus.folder.protocols import LockManager
    from sotbus.state.messages.held_table import HeldTable
    from sotbus.state.sessions.reconciler import Reconciler
    from sotbus.supervision.expect.table import ExpectationTable
    from sotbus.supervision.pruning.pruner import Pruner
    from sotbus.wire.resolve.directory import RegisteredSession

BATCH = 500
"""Number of programs that leave in one write of the registry, during which joins wait."""

RECHECK_S = 3600.0
"""Seconds between two looks at a program that must stay, unless it runs again."""


class EndedPrograms:
    """The remover of ended programs. Call it from one worker thread at a time.

    :param client: a client of the comm folder, which no other thread uses.
    """

    def __init__(
        self, client: Client, pruner: Pruner, reconciler: Reconciler, expected: ExpectationTable, held: HeldTable
    ) -> None:
        self._client = client
        self._pruner = pruner
        self._instances = pruner.instances
        self._reconciler = reconciler
        self._expected = expected
        self._held = held
        self._staying: set[RegisteredSession] = set()
        self._recheck_at = 0.0

    def remove(self) -> None:
        """Remove the programs that may leave. This does no I/O if there is none. *Errors*: SotbusError, OSError."""
        self._instances.park_dead()
        self._remove_records()
        if time.monotonic() >= self._recheck_at:
            self._staying.clear()
            self._recheck_at = time.monotonic() + RECHECK_S
        # The test sessions of doctor have no valid handle, and are removed with their mail.
        programs = (session for session in self._instances if session.is_named_bus and is_handle(session.handle))
        ended = [session for session in programs if not session.process and session not in self._staying]
        if not ended:
            return
        agents = self._client.registry.agents()
        awaiting = self._list_awaiting()
        due = [session for session in ended if self._is_due(session, agents) and str(session.instance) not in awaiting]
        self._staying.update(session for session in due if self._must_stay(session, agents))
        leaving = [session for session in due if session not in self._staying]
        for start in range(0, len(leaving), BATCH):
            batch = leaving[start : start + BATCH]
            self._client.registry.update(partial(self._leave, batch), self._client.settings.lock_wait_s)
            self._instances.drop(batch)
        if leaving:
            self._pruner.drop_orphans()

    def _remove_records(self) -> None:
        """Remove the record files of the runs that have exited. Each run has its own."""
        reconciler = self._reconciler
        for record in reconciler.all_cached():
            is_named_bus = record.shared and not record.harness
            path = reconciler.path_of(record.instance, record.process)
            if is_named_bus and path and self._instances.has_exited(record.process):
                remove_quietly(f"{path}.lock")
                remove_quietly(path)

    def _list_awaiting(self) -> set[str]:
        """Return the IDs that may still get a notice: of a job, an unanswered question, or the return of held mail."""
        askers = {expectation.asker for expectation in list(self._expected.open.values())}
        return askers | self._held.senders() | self._pruner.jobs.awaiting()

    def _find_entry(self, session: RegisteredSession, agents: Mapping[str, Any]) -> Entry | None:
        """Return a program's registry entry, unless another session has taken its name."""
        entry = own_entry(session, agents)
        return entry if entry is not None and entry.is_on(self._client.box.declared_host) else None

    def _is_due(self, session: RegisteredSession, agents: Mapping[str, Any]) -> bool:
        """Check whether the minutes have passed in which an ended program's name accepts mail."""
        entry = self._find_entry(session, agents)
        if entry is None:
            return self._instances.seen(session) < time.time() - LIVE_S
        return not entry.is_live() and not entry.may_be_alive(self._instances.processes)

    def _must_stay(self, session: RegisteredSession, agents: Mapping[str, Any]) -> bool:
        """Check whether a program is a service, or may have unread mail."""
        mailboxes = [(self._pruner.index.clients[RecipientKind.INSTANCE].folder, str(session.instance))]
        entry = self._find_entry(session, agents)
        if entry is not None:
            if entry.is_service:
                return True
            mailboxes.append((self._client.folder, session.handle))
        return any(_may_have_unread(folder, key) for folder, key in mailboxes)

    def _leave(self, sessions: Sequence[RegisteredSession], document: dict[str, Any]) -> bool:
        """Remove programs' entries and files, and return whether the registry has changed.

        Call this with the registry lock held. A new run writes its entry before its files, so it loses none of them.
        """
        agents: dict[str, Any] = document["agents"]
        count = len(agents)
        lock = self._find_inbox_lock()
        for session in sessions:
            handle = session.handle
            if self._find_entry(session, agents) is not None and self._is_due(session, agents):
                del agents[handle]
            if handle in agents:
                continue
            remove_quietly(f"{self._client.folder.selves}/{self_leaf(self._client.box.declared_host, handle)}")
            if lock is not None:
                _remove_if_empty(self._client.folder, handle, lock)
        return len(agents) != count

    def _find_inbox_lock(self) -> LockManager | None:
        """Return the lock manager of the handles' inboxes, or None if this box may not remove them, as on NFS."""
        try:
            prune.check_manager(self._client)
            return self._client.writer_gate.manager()
        except SotbusError:
            return None


def _may_have_unread(folder: Folder, key: str) -> bool:
    with ExitStack() as opened:
        mailbox = removal.examine(folder, key, None, opened)
    return bool(mailbox.unread or mailbox.problem)


def _remove_if_empty(folder: Folder, handle: str, lock: LockManager) -> None:
    """Remove the files of an inbox that has no line. *Errors*: OSError."""
    with ExitStack() as held:
        inbox = removal.examine(folder, handle, lock, held)
        has_lines = bool(inbox.written_at) and os.path.getsize(folder.inbox(handle)) > 0
        if not (inbox.problem or has_lines):
            removal.remove(folder, [inbox])
