"""The table rows of ``sotbus top``: one for each session or service, with its unread mail and its jobs."""

from __future__ import annotations

import os
import time
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from sotbus.client.session import service_mark
from sotbus.client.session.budget import PAUSE_REASONS
from sotbus.client.session.mail import SessionMailbox
from sotbus.client.session.starting import judge_spawn
from sotbus.client.session.status import (
    IN_TURN,
    EndingKind,
    Facts,
    ObstacleKind,
    ServiceRun,
    Status,
    declared_state,
    judge,
    judge_service,
)
from sotbus.core.wake.backlog import UnreadSummary
from sotbus.core.wake.decision import NotWoken
from sotbus.errors import SotbusError
from sotbus.folder.mailbox.reader import UnlockedMailbox
from sotbus.folder.mailbox.withdrawals import Withdrawals
from sotbus.folder.registry.entry import Entry, age_s
from sotbus.folder.registry.handles import is_handle
from sotbus.machine.text import ago
from sotbus.state.sessions.directory import own_entry, try_resolve
from sotbus.state.sessions.names import name_in_commands
from sotbus.state.status_fields import add_status
from sotbus.state.values import in_thread
from sotbus.supervision.overview_jobs import JobsBySession
from sotbus.wire.activity import Activity
from sotbus.wire.deadline import FOR_SERVICE
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.label import clean
from sotbus.wire.listing import MAX_SUMMARY, SERVICE_STATES, project_name
from sotbus.wire.message import stamp, to_valid_unicode
from sotbus.wire.resolve.directory import ServiceStatus
from sotbus.wire.resolve.local import NEXT_RUN
from sotbus.wire.results import SessionRow
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from sotbus.core.wake.mail import SessionMail
    from sotbus.core.wake.status import Statuses
    from sotbus.core.wake.summaries import Summaries
    from sotbus.links.routing import Router
    from sotbus.state.sessions.directory import LocalRecipients
    from sotbus.state.sessions.endings import Endings
    from sotbus.state.sessions.successors import Successors
    from sotbus.supervision.expect.table import ExpectationTable
    from sotbus.supervision.jobs.table import JobTable
    from sotbus.wire.resolve.directory import Directory, RegisteredSession
    from sotbus.wire.results import Listed


MAX_TEXT = 300
"""Maximum length, in characters, of a displayed text that another program supplied, such as a session's summary."""

PARKED_S = 30.0
"""Seconds between checks of all closed conversations for mail that other processes wrote.

The check is rare because there may be thousands of closed conversations.
"""

BUSY_HINTS: dict[str, str] = {
    Activity.WORKING: "it is told of its mail after a tool call, or when its turn ends",
    Activity.BLOCKED: "answer it in its own terminal",
}

MAX_REQUESTS = 1000
"""The most unread messages of a service that each listing checks for withdrawals. With more, all of them count."""

FOR_SERVICE_KEY = f'"{FOR_SERVICE}":'.encode()
"""The text that the line of each message with a deadline for a service has. Searching for it is faster than parsing."""

ASK_S = 0.5
"""Seconds that one listing may spend asking the wakers about sessions. The next one continues with the others."""


class UnreadCounts:
    """The unread mail of the mailboxes in a listing.

    ``handle_lines`` is a running total of new messages to handles, whichever process wrote them. It grows whenever a
    handle's inbox is found to have more lines than in the previous pass.
    """

    def __init__(self, summaries: Summaries) -> None:
        self.handle_lines = 0
        self.summaries = summaries
        self._open_withdrawals = lru_cache(Withdrawals)  # each has a clock, which is costly to set
        self._lines_before: dict[str, int] = {}  # by handle
        self._lines: dict[str, int] = {}

    def begin(self) -> None:
        """Start a new pass over the mailboxes."""
        self._lines_before = self._lines
        self._lines = {}

    def of(self, box: SessionMailbox) -> UnreadSummary | None:
        """Return a summary of a mailbox's unread mail, or None if the mailbox does not exist. *Errors*: SotbusError."""
        found = self.summaries.get(box)
        if box.owner is not None:
            lines = found.total if found else 0
            before = self._lines.get(box.key, self._lines_before.get(box.key, lines))
            self.handle_lines += max(0, lines - before)
            self._lines[box.key] = lines
        return found

    def of_service(self, box: SessionMailbox) -> UnreadSummary | None:
        """Do as :meth:`of`, but leave out the questions that will never run, since nobody waits for them."""
        found = self.of(box)
        if found is None or not 0 < found.unread <= MAX_REQUESTS:
            return found
        withdrawals = self._open_withdrawals(box.client.folder, box.key)
        try:
            with UnlockedMailbox(box.client.folder, box.key) as mailbox:
                lines = list(mailbox.unread().new_lines())
            if not any(FOR_SERVICE_KEY in line for line in lines):
                return found
            unread = filter(None, (StoredMessage.parse_mail(line, box.key) for line in lines))
            waiting = [mail for mail in unread if not (mail.is_for_service and withdrawals.has_ended(mail))]
        except OSError as error:
            raise SotbusError(f"cannot read the mailbox {box.path}: {error.strerror}") from error
        return found._replace(unread=len(waiting), oldest=waiting[0].ts if waiting else "")


class Local(NamedTuple):
    """A row of ``sotbus top`` for a local session or service.

    ``boxes`` lists the mailboxes of that session or service that this node can read.
    """

    row: SessionRow
    boxes: Sequence[SessionMailbox]


class LocalSessions:
    """The builder of the rows that ``sotbus top`` shows for this node's sessions and services.

    Use it in a worker of the limiter ``thread``, except for :meth:`with_states`. :meth:`mail_queued` and the async
    methods are for the trio thread.
    """

    def __init__(
        self,
        recipients: LocalRecipients,
        mail: SessionMail,
        statuses: Statuses,
        jobs: JobTable,
        successors: Successors,
        endings: Endings,
        expected: ExpectationTable,
    ) -> None:
        self._endings = endings
        self._expected = expected
        self._jobs = jobs
        self._successors = successors
        self.unread = UnreadCounts(mail.summaries)
        self._recipients = recipients
        self._instances = recipients.instances
        self._mail = mail
        self._statuses = statuses
        self._parked: list[RegisteredSession] = []
        self._parked_at: object = None
        self.thread = trio.CapacityLimiter(1)

    def mail_queued(self) -> None:
        """Note that a closed conversation has new mail, so that the next :meth:`rows` call rechecks all closed ones."""
        self._parked_at = None

    async def ask_wakers(self) -> None:
        """Bring up to date what :meth:`rows` and :meth:`with_states` say about the sessions that have no watcher."""
        with trio.move_on_after(ASK_S):
            await self._statuses.ask_wakers(self._instances.running())

    async def read(self, router: Router, deadline: float) -> list[Local]:
        """Build the :meth:`rows` from a fresh look at the registry. *Errors*: SotbusError."""
        snapshot = await router.snapshot(deadline, since=trio.current_time())
        work = partial(self.rows, snapshot.agents, router.host, router.is_live)
        return await in_thread(work, deadline - trio.current_time(), self.thread)

    async def find(self, router: Router, address: str, deadline: float) -> Local | None:
        """Build the one of the :meth:`rows` that has this address, perhaps without its jobs. *Errors*: SotbusError."""
        snapshot = await router.snapshot(deadline, since=trio.current_time())

        def work() -> Local | None:
            name = address.removesuffix(f"@{self._recipients.node}")
            if (session := self._instances.find_live(name)) is not None:
                candidates = [self.session_row(session, snapshot.agents)]
            elif (service := self._recipients.services.get(name.lower())) is not None:
                candidates = [self.service_row(service)]
            else:  # whether a parked session or a handle has a row depends on the other rows
                candidates = self.rows(snapshot.agents, router.host, router.is_live)
            return next((local for local in candidates if local.row.address == address), None)

        return await in_thread(work, deadline - trio.current_time(), self.thread)

    def rows(self, agents: Mapping[str, Any], host: str, is_live: Callable[[str, Entry], bool]) -> list[Local]:
        """Build rows for live sessions, parked ones for which work waits, services, and other live handles."""
        recipients = self._recipients
        directory = recipients.directory(agents, is_live)
        self.unread.begin()
        found, dead = [], []
        for one in self._instances.running():
            if self._instances.is_live(one):
                found.append(self.session_row(one, agents))
            else:
                dead.append(one)
        found += self._parked_with_mail(dead, agents, directory, {one.row.id for one in found})
        jobs = self.list_jobs()
        found += self._parked_with_work(
            (jobs.names | self._cut_short()) - {one.row.id for one in found}, agents, directory
        )
        found += map(self.service_row, recipients.services.listed())
        taken = {box.owner for one in found for box in one.boxes}
        for name, entry in Entry.items(agents):
            if name not in taken and (entry.is_service or is_live(name, entry)) and is_handle(name):
                handle = directory.handles.get(name)
                if handle is not None and (handle.live or handle.parked or entry.is_service):
                    status = self.handle_status(name, entry)
                    if status.doing != Activity.ENDED:
                        found.append(self.handle_row(name, entry, status, host))
        person = recipients.person
        has_rest = jobs.give_rest_to(person.own_address, (local.row for local in found), recipients.node)
        if has_rest and person.mailbox and not person.name:  # an inbox on another node has no row here
            found.append(self.service_row(ServiceStatus(person.mailbox, up=True)))
        for local in found:
            jobs.add_to(local.row, recipients.node)
        return found

    def with_states(self, rows: Iterable[Listed], agents: Mapping[str, Any], statuses: dict[str, Status]) -> None:
        """Fill in ``harness``, ``state``, ``status``, ``project`` and ``summary`` in rows of sessions and handles.

        :param statuses: those found so far for this list, by session ID. A session and its handle have a row each,
            perhaps on different pages.
        """
        running = {str(session.instance): session for session in self._instances.running()}
        for row in rows:
            name = row.address.partition("@")[0]
            if row.kind == RecipientKind.SERVICE and self._recipients.services.is_inbox(name):
                row["state"] = Activity.INBOX
            elif (
                row.kind == RecipientKind.SERVICE
                and (service := self._recipients.services.get(name.lower()))
                and service.is_paused
            ):
                add_status(row, judge_service(ServiceRun(is_up=service.up, is_paused=True), time.time()), name)
            if row.kind not in (RecipientKind.INSTANCE, RecipientKind.HANDLE):
                continue
            is_service_name = row.kind == RecipientKind.HANDLE and row.state in SERVICE_STATES
            if not (row.live or is_service_name):
                if row.parked and not row.state:
                    row["state"] = Activity.PARKED
                for ended in self._instances.with_id(row.instance or name)[-1:]:
                    if ended.harness:  # a program or terminal needs nobody to resume it
                        add_status(row, self._statuses.status(ended, agents, is_fresh=False), name_in_commands(ended))
                continue
            session = running.get(name if row.kind == RecipientKind.INSTANCE else row.instance)
            if session is not None and self._instances.is_live(session):
                entry = own_entry(session, agents) or Entry({})
                if (instance := str(session.instance)) not in statuses:
                    statuses[instance] = self._statuses.status(session, agents, is_fresh=False)
                status = statuses[instance]
                harness = session.harness
                folder = session.cwd
                add_status(row, status, name_in_commands(session))
            else:
                entry = Entry.find_or_empty(agents, name if row.kind == RecipientKind.HANDLE else "")
                status = self.handle_status(name, entry)
                harness = entry.harness
                folder = ""
                add_status(row, status, name)
            row.update(harness=clean(harness) or "", state=status.state)
            if project := project_name(entry.repo or os.path.basename(folder)):
                row["project"] = project
            if entry.summary:
                row["summary"] = to_valid_unicode(entry.summary[:MAX_SUMMARY])

    def _parked_with_mail(
        self, dead: list[RegisteredSession], agents: Mapping[str, Any], directory: Directory, live: set[str]
    ) -> list[Local]:
        version = self._instances.version, self._endings.version, time.monotonic() // PARKED_S
        candidates = [*self._parked, *dead] if version == self._parked_at else self._instances
        self._parked_at = version
        found: dict[str, tuple[RegisteredSession, Local]] = {}
        for session in candidates:
            if not (session.ended or session.is_named_bus) and str(session.instance) not in live:
                local = self.session_row(session, agents)
                if local.row.unread and self._keeps_row(session, directory):
                    ended = "is not running" if self._has_died(session) else "was closed"
                    why = f"the conversation {ended}; it gets its mail once it is resumed"
                    hint = local.row.status.remedy if local.row.status else ""
                    local.row.update(why=why, label=self._recipients.names.of_session(session, agents), hint=hint)
                    found[local.row.id] = session, local
        self._parked = [session for session, _ in found.values()]
        return [local for _, local in found.values()]

    def _cut_short(self) -> set[str]:
        """Return the IDs of the sessions that died in a turn, or while they expected an answer."""
        askers = {self._successors.current(each.asker.partition("/")[0]) for each in list(self._expected.open.values())}
        return self._endings.cut_short() | {
            name for name in askers if any(map(self._has_died, self._instances.with_id(name)))
        }

    def _has_died(self, session: RegisteredSession) -> bool:
        return (ending := self._endings.get(session)) is not None and ending.how != EndingKind.CLOSED

    def has_copy(self, row: Listed) -> bool:
        """Check whether a row is that of a closed conversation which has gone on in a copy."""
        return row.parked and self._successors.has_copy(row.address.partition("@")[0])

    def _keeps_row(self, session: RegisteredSession, directory: Directory) -> bool:
        """Check whether a session that is not running is shown while work waits: it has died, or mail queues for it.

        A program is not, because nobody needs to resume it.
        """
        if session.ended or session.is_named_bus or self._successors.has_copy(str(session.instance)):
            return False
        return self._has_died(session) or try_resolve(session.instance, directory) is not None

    def _parked_with_work(self, names: set[str], agents: Mapping[str, Any], directory: Directory) -> list[Local]:
        """Build a row for each of these session IDs that belongs to a conversation which may be resumed."""
        found = {}
        for name in sorted(names):
            for session in self._instances.with_id(name):
                if self._keeps_row(session, directory):
                    found[name] = self.session_row(session, agents)
                    found[name].row["label"] = self._recipients.names.of_session(session, agents)
        return list(found.values())

    def list_jobs(self) -> JobsBySession:
        """Take a snapshot of the unfinished jobs."""
        return JobsBySession(self._jobs.outstanding(), self._find_holder)

    def _find_holder(self, name: str) -> str:
        """Return the ID or address that now stands for a job's owner or recipient. The person has one on each box."""
        person = self._recipients.person
        if name == person.address or person.is_own_address(name):
            return person.own_address
        return self._successors.current(name)

    def session_row(self, session: RegisteredSession, agents: Mapping[str, Any], facts: Facts | None = None) -> Local:
        """Build a session's row, without its jobs. The ``facts`` are by default those that the node has cached."""
        facts = facts or self._statuses.facts(session, agents, is_fresh=False)
        name, entry, status = str(session.instance), own_entry(session, agents), judge(facts, time.time())
        row = self._row(RecipientKind.INSTANCE, f"{name}@{self._recipients.node}", status.state)
        add_status(row, status, name_in_commands(session))
        label = self._recipients.names.of_session(session, agents) if session.label else ""
        row.update(id=name, label=label, harness=session.harness[:MAX_TEXT])
        if entry is not None:
            row.update(handle=session.handle, summary=entry.summary[:MAX_TEXT])
        services = self._mail.clients[RecipientKind.SERVICE]  # services have their own rows
        local = self._with_mail(
            row, [box for box in self._mail.mailboxes(session, agents) if box.client is not services]
        )
        _add_pause(row, status)
        if status.obstacle in (ObstacleKind.BUDGET, ObstacleKind.PAUSED):
            row["why"] = PAUSE_REASONS.get(status.pause, "paused")
            row["hint"] = status.remedy(row.handle or row.id)
        elif facts.is_alive and row.unread and not row.why:
            row["why"], row["hint"] = _why_unread(facts, status, name_in_commands(session))
        return local

    def service_row(self, service: ServiceStatus) -> Local:
        """Build the row of a registered service, or of the person's inbox."""
        status = judge_service(ServiceRun(is_up=service.up, is_paused=service.is_paused), time.time())
        row = self._row(RecipientKind.SERVICE, f"{service.name}@{self._recipients.node}", status.state)
        add_status(row, status, service.name)
        _add_pause(row, status)
        row.update(label=service.name, why=_why_request_waits(status))
        if self._recipients.services.is_inbox(service.name):
            row.update(state=Activity.INBOX, why="this is your inbox; 'sotbus poll' shows its mail")
        return self._with_mail(row, [SessionMailbox(self._mail.clients[RecipientKind.SERVICE], service.name.lower())])

    def handle_status(self, name: str, entry: Entry) -> Status:
        """Return the status of a handle's holder for which this node has no running session."""
        now = time.time()
        if (service := service_mark.read_run(entry, self._instances.processes, now)) is not None:
            return judge_service(service, now)
        if self._recipients.has_exited(entry):
            return Status(Activity.PARKED)
        return judge_spawn(self._mail.clients[RecipientKind.HANDLE], name, entry) or Status(declared_state(entry))

    def handle_row(self, name: str, entry: Entry, status: Status, here: str) -> Local:
        """Build the row of a handle for which this node has no running session."""
        row = self._row(RecipientKind.HANDLE, f"@{name}", status.state)
        host = entry.host[:MAX_TEXT]
        add_status(row, status, name)
        _add_pause(row, status)
        row.update(handle=name, id=entry.instance[:MAX_TEXT])
        row.update(harness=entry.harness[:MAX_TEXT], summary=entry.summary[:MAX_TEXT])
        if entry.is_on(here):
            row["why"] = "it is not registered with this node, so it has to poll"
        else:
            row.update(box=host, why="only the node of its own box can wake it")
        if status.doing in SERVICE_STATES:
            row["why"] = _why_request_waits(status)
        elif status.doing == Activity.PARKED:
            row["why"] = NEXT_RUN
        elif status.doing == Activity.STARTING:
            row.update(why=f"it {status.sentence()}", hint=status.remedy(name))
        boxes = [SessionMailbox(self._mail.clients[RecipientKind.HANDLE], name)]
        if entry.is_service and self._instances.with_id(entry.instance):
            boxes.append(SessionMailbox(self._mail.clients[RecipientKind.INSTANCE], entry.instance))
        return self._with_mail(row, boxes)

    def _row(self, kind: RecipientKind, address: str, state: str) -> SessionRow:
        return SessionRow(kind=kind, address=address, box=self._recipients.own.host, state=state, local=True)

    def _with_mail(self, row: SessionRow, boxes: Sequence[SessionMailbox]) -> Local:
        """Add the unread count and the age of the oldest unread message to a row of ``sotbus top``.

        If nothing is unread, remove the row's ``why`` field, which explains why mail has not been read.
        """
        count = self.unread.of_service if row.state in SERVICE_STATES else self.unread.of
        try:
            waiting = [found for found in map(count, boxes) if found and found.unread]
        except SotbusError as error:
            row.update(why=str(error), hint=error.hint or "run 'sotbus doctor'")
            return Local(row, boxes)
        if waiting:
            age = age_s(min(backlog.oldest for backlog in waiting))
            row.update(unread=sum(backlog.unread for backlog in waiting), oldest_s=age and max(0, age))
            if row.state != Activity.PARKED and not any(backlog.asks(stamp()) for backlog in waiting):
                row["why"] = "not woken: quiet or expired mail"
        else:
            row.pop("why", None)
        return Local(row, boxes)


def _add_pause(row: SessionRow, status: Status) -> None:
    if status.pause:
        row["paused"] = status.pause


def _why_request_waits(status: Status) -> str:
    if status.obstacle == ObstacleKind.PAUSED:
        return PAUSE_REASONS[status.pause]
    return "a service reads its own mail" if status.doing == Activity.UP else "the service is down"


def _why_unread(facts: Facts, status: Status, name: str) -> tuple[str, str]:
    """Word the reason why a running session has not read mail that would wake it, and a hint, which may be empty."""
    if status.obstacle == ObstacleKind.SUSPENDED:
        return "its process is suspended", status.remedy(name)
    if status.doing in SERVICE_STATES:
        return _why_request_waits(status), status.remedy(name)
    if status.obstacle == ObstacleKind.UNWAKEABLE:
        return f"not woken: {status.detail}", status.remedy(name)
    if status.obstacle == ObstacleKind.BLOCKED:
        return f"not woken: {IN_TURN[Activity.BLOCKED]}", status.remedy(name)
    if status.obstacle:
        return f"it {status.sentence()}", status.remedy(name)
    if not facts.refusal:
        if facts.woken_at:
            return f"woken {ago(int(time.time() - facts.woken_at))}, but has not read its mail", ""
        if status.mail_wakes is False:
            return f"not woken: {status.delay or status.unwakeable}", ""
        if facts.is_shared and not facts.is_agent:
            return "a program reads its own mail", ""
        return "about to be woken", ""
    if facts.was_refused_in_turn and status.doing in IN_TURN:
        return f"not woken: {IN_TURN[status.doing]}", BUSY_HINTS[status.doing] if facts.is_agent else ""
    if facts.refusal == NotWoken.NO_WAKER and not facts.is_agent:
        return "not woken: not an agent", "it reads its mail with 'sotbus poll'"
    return f"not woken: {facts.refusal}", ""
