"""The operations behind ``sotbus show``, and behind the agents' words in ``sotbus top`` (docs/top.md).

They are for the person alone. No MCP tool, HTTP route or command that ``sotbus setup`` allows may call them.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.client.session import record as records
from sotbus.client.session.agent_text import read_last_words, read_request
from sotbus.client.session.status import judge
from sotbus.errors import BadRequest
from sotbus.folder.registry.entry import Entry
from sotbus.links.routing import RunsElsewhere
from sotbus.machine.text import bounded
from sotbus.node.handlers.overview import escape_surrogates
from sotbus.node.handlers.show_places import find_places
from sotbus.plugin.defaults import harnesses, shared_files
from sotbus.state.values import in_thread
from sotbus.wire.activity import Activity
from sotbus.wire.address import AtHandle, Instance, Name, parse, parse_target
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.resolve.errors import LIST_HINT, Ambiguous, NotFound
from sotbus.wire.resolve.local import ResolvedTarget, resolve
from sotbus.wire.show import SessionWords, Shown, Words

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.client.session.record import Record
    from sotbus.client.session.status import Facts, Status
    from sotbus.core.wake.status import Statuses
    from sotbus.links.name_hints import NameHints
    from sotbus.links.routing import Router
    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.node.handlers.show_questions import SessionQuestions
    from sotbus.state.sessions.reconciler import Reconciler
    from sotbus.state.sessions.successors import Successors
    from sotbus.state.values import Caller
    from sotbus.supervision.overview_rows import Local, LocalSessions
    from sotbus.wire.address import Recipient
    from sotbus.wire.resolve.directory import RegisteredSession
    from sotbus.wire.show import ShowRequest, WordsRequest

Agents = Mapping[str, Any]

MAX_JOBS = 20
"""Maximum number of jobs that are described. The others are only counted."""

MAX_FIRST_LINE = 200
"""Maximum length of a question, and of the last words in a row of ``top``, in characters."""

MAX_WORDS_BYTES = 700_000


class ShowService:
    """The handlers of ``sotbus.show`` and ``sotbus.words``. *Errors*: SotbusError, also for a caller in a container."""

    def __init__(
        self,
        auth: Authenticator,
        router: Router,
        client: Client,
        rows: LocalSessions,
        statuses: Statuses,
        reconciler: Reconciler,
        successors: Successors,
        hints: NameHints,
        questions: SessionQuestions,
    ) -> None:
        self._auth = auth
        self._router = router
        self._recipients = router.recipients
        self._instances = router.recipients.instances
        self._client = client
        self._rows = rows
        self._statuses = statuses
        self._reconciler = reconciler
        self._successors = successors
        self._hints = hints
        self._questions = questions

    async def show(self, request: ShowRequest, caller: Caller, bound_s: float) -> Shown:
        """Describe a session or service. *Errors*: NotFound if this box has never had it; Ambiguous, RunsElsewhere."""
        deadline = trio.current_time() + bound_s
        await self._router.read_renames(deadline)
        await self._rows.ask_wakers()
        agents = (await self._router.snapshot(deadline, since=trio.current_time())).agents
        work = partial(self._show, request, caller, agents)
        return await in_thread(work, deadline - trio.current_time(), self._rows.thread)

    async def words(self, _: WordsRequest, caller: Caller, bound_s: float) -> Words:
        """Return what the rows of ``top`` show of the sessions' words."""
        return await in_thread(partial(self._list_words, caller), bound_s, self._rows.thread)

    def _list_words(self, caller: Caller) -> Words:
        self._auth.check_on_host(caller)
        self._reconciler.run()
        found, size = [], 0
        for record in sorted(self._reconciler.all_cached(), key=lambda record: -record.turn.active_at):
            first_line = _first_line(read_last_words(self._client, record))
            words = SessionWords(id=record.instance, last_words=first_line, request=read_request(self._client, record))
            words["question"] = _read_question(record)
            if words.last_words or words.request or words.question:
                size += len(json.dumps(words))
                if size > MAX_WORDS_BYTES:
                    break
                found.append(words)
        escape_surrogates(*found)
        return Words(sessions=found)

    def _show(self, request: ShowRequest, caller: Caller, agents: Agents) -> Shown:
        self._auth.check_on_host(caller)
        self._reconciler.run()  # a session may have just started, or been cleared
        target = parse_target(self._successors.current(request.address) if request.follows else request.address)
        if isinstance(target, AtHandle):
            shown = self._show_handle(target.name, agents)
        elif target.node:
            raise BadRequest("show: 'address' must not name a node")
        else:
            shown = self._show_recipient(target.recipient, agents)
        if shown is None:
            raise NotFound(f"unknown recipient {bounded(request.address)}", hint=LIST_HINT)
        if asker := shown.id or shown.name:
            shown["awaits"] = self._questions.list_awaited(asker)
        escape_surrogates(shown, *shown.places, *shown.owes, *shown.awaits)
        return shown

    def _show_recipient(self, recipient: Recipient, agents: Agents) -> Shown | None:
        """Describe what a send would reach. If it would be refused, describe what last had that name or ID."""
        outcome = resolve(recipient, self._recipients.directory(agents, self._router.is_live)).outcome
        if isinstance(outcome, Ambiguous):
            raise outcome
        if isinstance(outcome, ResolvedTarget):
            if outcome.kind == RecipientKind.HANDLE:
                return self._show_handle(outcome.mailbox, agents)
            recipient = parse(outcome.mailbox.partition("/")[0]).recipient
        if isinstance(recipient, Instance):
            return self._show_id(str(recipient), agents)
        if not isinstance(recipient, Name):
            return None
        for service in self._recipients.services.listed():
            if service.name.lower() == recipient.text.lower():
                return self._begin(self._rows.service_row(service))
        return self._show_handle(recipient.text, agents)

    def _show_handle(self, name: str, agents: Agents) -> Shown | None:
        entry = Entry.find(agents, name)
        if entry is None:
            bearers = self._hints.find_bearers(name, agents)
            return self._show_session(bearers[0][1], agents) if bearers else None
        if entry.host and not entry.is_on(self._router.host):
            raise RunsElsewhere(name, bounded(entry.host))
        session = None if self._recipients.outlasts_session(entry) else self._find_session(entry.instance)
        if session is not None and (self._instances.is_live(session) or not entry.is_service):
            return self._show_session(session, agents)
        if not (entry.is_service or self._router.is_live(name, entry)):
            return None
        status = self._rows.handle_status(name, entry)
        shown = self._begin(self._rows.handle_row(name, entry, status, self._router.host))
        shown.update(
            folder=entry.root, since=status.since, at_work=status.doing in (Activity.WORKING, Activity.STARTING)
        )
        return shown

    def _find_session(self, instance: str) -> RegisteredSession | None:
        known = self._instances.with_id(instance)
        return next(filter(self._instances.is_live, known), known[-1] if known else None)

    def _show_id(self, instance: str, agents: Agents) -> Shown | None:
        session = self._find_session(instance)
        return self._show_session(session, agents) if session is not None else None

    def _show_session(self, session: RegisteredSession, agents: Agents) -> Shown:
        facts = self._statuses.facts(session, agents, checks_mail=True)
        status = judge(facts, time.time())
        shown = self._begin(self._rows.session_row(session, agents, facts))
        name = self._recipients.names.of_session(session, agents)
        shown.update(name=name or shown.id, folder=session.cwd)
        shown.update(since=_find_since(facts, status), at_work=_is_at_work(facts, status))
        if facts.is_alive:
            shown["places"] = find_places(session, self._instances.processes, self._client)
            shown["owes"] = self._questions.list_owed(session)
        if record := self._find_record(shown.id, facts):
            shown["folder"] = record.folder or session.cwd
            if last_words := read_last_words(self._client, record):
                shown.update(last_words=last_words, said_at=record.turn.words_at)
            if status.doing == Activity.BLOCKED and (request := read_request(self._client, record)):
                shown["request"] = request
            elif facts.is_alive and facts.record is not None and (question := _read_question(facts.record)):
                shown["request"] = question
        return shown

    def _find_record(self, instance: str, facts: Facts) -> Record | None:
        """Return a session's record, or the copy that is kept once it has ended."""
        if facts.record is not None and facts.record.instance == instance:
            return facts.record
        return records.read(shared_files, self._reconciler.records.path_of_id(instance))

    def _begin(self, local: Local) -> Shown:
        row = local.row
        self._rows.list_jobs().add_to(row, self._recipients.node, MAX_JOBS)
        return Shown(**row, node=self._recipients.node, name=row.label or row.handle, at=time.time())


def _read_question(record: Record) -> str:
    """Return what a session has asked its user without a dialog, in words that follow "asks", or ``""``."""
    kind = harnesses.named(record.harness)
    if kind is None or record.ended or not record.transcript:
        return ""
    question = kind.harness.open_question(record.transcript)
    return question and f"a question: {_first_line(question)}"


def _first_line(text: str) -> str:
    return text.strip().partition("\n")[0][:MAX_FIRST_LINE]


def _is_at_work(facts: Facts, status: Status) -> bool:
    if status.doing == Activity.WORKING:
        return facts.failure is None or bool(facts.is_busy)
    is_woken_soon = bool(facts.mail_since) and facts.is_agent and status.mail_wakes is not False
    return status.doing in (Activity.IDLE, Activity.DONE) and is_woken_soon and not status.obstacle


def _find_since(facts: Facts, status: Status) -> float:
    """Return when a session's state began, or 0 if nothing shows that."""
    record = facts.record
    if facts.service is not None:
        return facts.service.changed_at
    if status.state == Activity.PARKED or record is None:
        return status.since
    if status.state == Activity.PAUSED:
        return record.budget.paused_at
    if status.doing == Activity.BLOCKED and record.turn.dialog_at:
        return record.turn.dialog_at
    if status.doing == record.turn.activity or (status.doing, record.turn.activity) == (Activity.DONE, Activity.IDLE):
        return record.turn.activity_since or record.turn.active_at
    if status.doing == Activity.IDLE and facts.own_file:  # the turn has ended without a hook
        with suppress(OSError):
            return os.stat(facts.own_file).st_mtime
    return 0.0
