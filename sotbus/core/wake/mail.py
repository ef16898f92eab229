"""The mailboxes of each session, and the unread mail in them that would wake it."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from sotbus.client.session.mail import READS, SessionMailbox
from sotbus.client.session.mailboxes import list_mailboxes, owns_entry
from sotbus.client.session.record import Record
from sotbus.core.wake.backlog import NO_MAILBOX
from sotbus.core.wake.summaries import Summaries
from sotbus.folder.registry.entry import Entry
from sotbus.machine.processes import ProcessId
from sotbus.wire import message
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.state.sessions.reconciler import Reconciler
    from sotbus.state.sessions.services import ServiceTable
    from sotbus.wire.resolve.directory import RegisteredSession


@dataclass(frozen=True)
class Waiting:
    """A summary of a session's unread mail, at least some of which warrants a wake.

    :param count: the number of unread messages in all the session's mailboxes.
    :param totals: each mailbox's line count, by mailbox name. One extra entry, under the key ``READS``, counts how
        often the session read only part of its mail because of a size limit.
    :param is_new: whether, since the last wake, more such mail has arrived or the ``READS`` count has risen.
    :param cursors: the paths of the files that change when the mail is read.
    :param since: the time stamp of the oldest message that warrants a wake.
    """

    count: int
    totals: Mapping[str, int]
    is_new: bool
    cursors: tuple[str, ...] = ()
    since: str = ""


class SessionMail:
    """The lookup of each session's mailboxes and unread mail.

    A session can have several mailboxes, for its handles, its ID and its services. Their mail is counted together.

    :param clients: the folder client for each kind of mailbox.
    """

    def __init__(self, clients: Mapping[RecipientKind, Client], services: ServiceTable, reconciler: Reconciler) -> None:
        self.clients = clients
        self.summaries = Summaries()
        self._services = services
        self._reconciler = reconciler

    def record(self, session: RegisteredSession) -> Record | None:
        return self._reconciler.current(session)

    def record_path(self, session: RegisteredSession) -> str:
        return self._reconciler.path(session)

    def last_record(self, session: RegisteredSession) -> Record | None:
        """Return the cached copy of the file in which a session records its ID, handles and activity. No I/O.

        The copy may be a few seconds old. Return None if there is no copy.
        """
        return self._reconciler.cached(session)

    def mailboxes(self, session: RegisteredSession, agents: Mapping[str, Any]) -> list[SessionMailbox]:
        """Return a session's mailboxes. No I/O.

        :param agents: the registry's entries.
        """
        return [SessionMailbox(self.clients[kind], key) for kind, key in self.keys(session, agents)]

    def paths(self, session: RegisteredSession) -> tuple[str, ...]:
        """Return the paths of the mailboxes that a session has or had. No I/O."""
        return tuple(self.clients[kind].folder.inbox(key) for kind, key in self.keys(session, None))

    def keys(self, session: RegisteredSession, agents: Mapping[str, Any] | None) -> list[tuple[RecipientKind, str]]:
        """Return the kind and key of each of a session's mailboxes. This uses cached data and does no I/O."""
        record = self.last_record(session)
        handles = self._reconciler.joined_handles(session)
        return self._list(session, record, handles, agents)

    def current_keys(self, session: RegisteredSession, agents: Mapping[str, Any]) -> list[tuple[RecipientKind, str]]:
        """Return the kind and key of each of a session's mailboxes, from fresh data.

        Unlike :meth:`keys`, this reads the session's record file and searches the registry, so it finds a handle that
        the session has just joined.
        """
        name = str(session.instance)
        listed = [handle for handle, entry in Entry.items(agents) if entry.belongs_to(instance=name)]
        return self._list(session, self.record(session), listed, agents)

    def _list(
        self,
        session: RegisteredSession,
        record: Record | None,
        handles: Iterable[str],
        agents: Mapping[str, Any] | None,
    ) -> list[tuple[RecipientKind, str]]:
        if record is None or record.instance != str(session.instance):
            record = _describe(session)
        held = self._services.all_held_by(session.process)
        services = [name for name in held if not session.shared or name in record.services]
        find_entry = None if agents is None else partial(Entry.find, agents)
        return list_mailboxes(record, (session.handle, *handles), services, find_entry)

    def version(self) -> object:
        """Return a value that changes whenever a session's mailboxes may have changed, for caching :meth:`paths`."""
        return self._services.version, self._reconciler.mail_version

    def waiting(
        self,
        session: RegisteredSession,
        woken: Mapping[str, int],
        agents: Mapping[str, Any],
        pause: str = "",
        *,
        ignored: str = "",
    ) -> Waiting | None:
        """Summarize a session's unread mail, or return None if none of it warrants a wake.

        :param woken: how many lines each mailbox had at the last wake.
        :param agents: the registry's entries, which show whether a handle is still the session's.
        :param pause: the reason for which the session is paused. Only mail that passes it then warrants a wake.
        :param ignored: a handle whose inbox is left out.

        *Errors*: SotbusError if a mailbox cannot be read.
        """
        boxes = [box for box in self.mailboxes(session, agents) if box.owner != ignored]
        backlogs = {box.name: self.summaries.get(box, pause) or NO_MAILBOX for box in boxes}
        now = message.stamp(self.clients[RecipientKind.INSTANCE].clock())
        asking = {name: backlog for name, backlog in backlogs.items() if backlog.asks(now)}
        if not asking:
            return None

        totals = {name: backlog.total for name, backlog in backlogs.items()}
        unfinished_reads = self.unfinished_reads(session)
        if unfinished_reads:
            totals[READS] = unfinished_reads
        has_new_unfinished_read = unfinished_reads > woken.get(READS, 0)
        has_new_mail = any(backlog.asks(now, after=woken.get(name, 0)) for name, backlog in asking.items())
        unread_boxes = [box for box in boxes if backlogs[box.name].unread]
        return Waiting(
            count=sum(backlog.unread for backlog in backlogs.values()),
            totals=totals,
            is_new=has_new_unfinished_read or has_new_mail,
            cursors=tuple(box.client.folder.cursor(box.key) for box in unread_boxes),
            since=min(backlog.asked_at for backlog in asking.values()),
        )

    def unfinished_reads(self, session: RegisteredSession) -> int:
        """Return how many of a session's mail reads stopped at their size limit and left mail unread. No I/O."""
        record = self.last_record(session)
        return record.mail.unfinished_reads if record else 0


def _describe(session: RegisteredSession) -> Record:
    """Build a :class:`Record` (a session's ID, handles and process) from the node's data, without reading a file."""
    record = Record()
    record.instance = str(session.instance)
    record.harness = session.harness
    record.handles = {session.cwd: session.handle}
    record.left = record.handles  # so the handle counts only if the registry agrees
    if session.process:
        record.process = ProcessId(session.process.pid, session.process.start, session.process.pidns, "")
    record.native = session.conversation if session.shared else ""
    return record


def holds(session: RegisteredSession, handle: str, agents: Mapping[str, Any]) -> bool:
    """Check whether the registry says that a handle belongs to this session."""
    entry = Entry.find(agents, handle)
    return entry is not None and owns_entry(_describe(session), entry)


def request_announcement(record: Record, waiting: Waiting) -> None:
    """Make a busy session check for mail after its next tool call, unless it was already notified of this mail.

    The hook that runs after each tool call checks for mail only once the modification time of its gate file has
    passed. So this function sets that time to the past. Errors are ignored.
    """
    is_gate = os.path.basename(record.hooks.gate).startswith("hook-")  # a container can write to any record
    if not is_gate:
        return
    has_unannounced_mail = any(
        total > record.mail.told.get(name, 0) for name, total in waiting.totals.items() if name != READS
    )
    if has_unannounced_mail:
        past_s = time.time() - 60
        with suppress(OSError, ValueError):
            os.utime(record.hooks.gate, (past_s, past_s), follow_symlinks=False)
