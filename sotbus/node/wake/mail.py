"""Detection of unread mail that should wake a session. For worker threads; it takes no lock and moves no cursor."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.mail import READS, Mailbox
from sotbus.comm.session.mailboxes import is_entry_of, list_mailboxes
from sotbus.comm.session.record import Record
from sotbus.errors import SotbusError
from sotbus.node.wake.backlog import Backlog, backlog_of
from sotbus.resolve.local import INSTANCE
from sotbus.wire import message

if TYPE_CHECKING:
    from sotbus.comm.session.client import Client
    from sotbus.node.recipients.reconciler import Reconciler
    from sotbus.node.recipients.services import ServiceTable
    from sotbus.resolve.directory import RegisteredSession


@dataclass(frozen=True)
class Waiting:
    """A summary of a session's unread mail, at least some of which warrants a wake.

    :param count: the number of unread messages in all its mailboxes.
    :param totals: how many lines each mailbox has, by its key; and under ``READS``, the unfinished reads.
    :param is_new: whether any of it was filed after the last wake.
    """

    count: int
    totals: Mapping[str, int]
    is_new: bool


class SessionMail:
    """The mailboxes of this node's sessions: those of a session's handles, ID and services count as one.

    :param clients: the folder client for each kind of mailbox.
    """

    def __init__(self, clients: Mapping[str, Client], services: ServiceTable, reconciler: Reconciler) -> None:
        self.clients = clients
        self._services = services
        self._reconciler = reconciler
        self._backlogs: dict[str, Backlog] = {}

    def record(self, session: RegisteredSession) -> Record | None:
        return self._reconciler.current(session)

    def last_record(self, session: RegisteredSession) -> Record | None:
        """Return a session's cached record, which may be a few seconds old. No I/O."""
        return self._reconciler.cached(session)

    def mailboxes(self, session: RegisteredSession, agents: Mapping[str, Any]) -> list[Mailbox]:
        """Return a session's mailboxes. No I/O.

        :param agents: the registry's entries.
        """
        return [Mailbox(self.clients[kind], key) for kind, key in self.keys(session, agents)]

    def paths(self, session: RegisteredSession) -> tuple[str, ...]:
        """Return the paths of the mailboxes that a session has or had. No I/O."""
        return tuple(self.clients[kind].folder.inbox(key) for kind, key in self.keys(session, None))

    def keys(self, session: RegisteredSession, agents: Mapping[str, Any] | None) -> list[tuple[str, str]]:
        """Return the kind and key of each of a session's mailboxes, using its cached record. No I/O."""
        return self._list(session, self.last_record(session), self._reconciler.joined_handles(session), agents)

    def current_keys(self, session: RegisteredSession, agents: Mapping[str, Any]) -> list[tuple[str, str]]:
        """Like :meth:`keys`, but read the record again and search the registry, to find what has just been joined."""
        name = str(session.instance)
        listed = [handle for handle, entry in Entry.items(agents) if entry.belongs_to(instance=name)]
        return self._list(session, self.record(session), listed, agents)

    def _list(
        self,
        session: RegisteredSession,
        record: Record | None,
        handles: Iterable[str],
        agents: Mapping[str, Any] | None,
    ) -> list[tuple[str, str]]:
        if record is None or record.instance != str(session.instance):
            record = _describe(session)
        held = self._services.all_held_by(session.process)
        services = [name for name in held if not session.shared or name in record.services]
        find_entry = None if agents is None else partial(Entry.find, agents)
        return list_mailboxes(record, (session.handle, *handles), services, find_entry)

    def version(self) -> object:
        """Return a value that changes whenever :meth:`paths` may have another result for the same session."""
        return self._services.version, self._reconciler.version

    def forget(self, path: str) -> None:
        """Drop the cached summary of a mailbox that no session reads any more."""
        self._backlogs.pop(path, None)

    def waiting(
        self, session: RegisteredSession, woken: Mapping[str, int], agents: Mapping[str, Any]
    ) -> Waiting | None:
        """Summarize a session's unread mail, or return None if none of it warrants a wake.

        :param woken: how many lines each mailbox had at the last wake.
        :param agents: the registry's entries, which show whether a handle is still the session's.

        *Errors*: SotbusError if a mailbox cannot be read.
        """
        found = {box.name: self._backlog(box) for box in self.mailboxes(session, agents)}
        now = message.stamp(self.clients[INSTANCE].clock())
        if not any(candidate.asks(now) for candidate in found.values()):
            return None
        totals = {name: backlog.total for name, backlog in found.items()}
        if reads := self.unfinished_reads(session):
            totals[READS] = reads
        is_new = reads > woken.get(READS, 0) or any(
            candidate.asks(now, woken.get(name, 0)) for name, candidate in found.items()
        )
        return Waiting(sum(candidate.unread for candidate in found.values()), totals, is_new)

    def unfinished_reads(self, session: RegisteredSession) -> int:
        """Return how many bounded reads of a session have left mail unread. No I/O."""
        record = self.last_record(session)
        return record.unfinished_reads if record else 0

    def _backlog(self, box: Mailbox) -> Backlog:
        try:
            found = self._backlogs[box.path] = backlog_of(box, self._backlogs.get(box.path))
        except OSError as error:
            raise SotbusError(f"cannot read the mailbox ({error.strerror}): {box.path}") from error
        return found


def _describe(session: RegisteredSession) -> Record:
    """Build a record from the node's own knowledge, for a session that has none."""
    record = Record()
    record.instance, record.harness = str(session.instance), session.harness
    record.handles = record.left = {session.cwd: session.handle}  # it may have left, so only the registry counts
    if session.process:
        record.pid, record.start = session.process[:2]
    record.native = session.conversation if session.shared else ""
    return record


def holds(session: RegisteredSession, handle: str, agents: Mapping[str, Any]) -> bool:
    """Check whether the registry lists a handle as a session's."""
    entry = Entry.find(agents, handle)
    return entry is not None and is_entry_of(_describe(session), entry)


def request_notice(record: Record, waiting: Waiting) -> None:
    """Make a working session's next tool hook check for mail, unless it has announced this mail. Best effort."""
    if record.gate and any(
        name != READS and total > record.told.get(name, 0) for name, total in waiting.totals.items()
    ):
        past_s = time.time() - 60
        with suppress(OSError, ValueError):
            os.utime(record.gate, (past_s, past_s), follow_symlinks=False)
