"""The status of one session, for the sender of a message or a command that asks; and of all agents, for ``doctor``."""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from sotbus.client.session.recipient_note import describe, judge_holder
from sotbus.client.session.status import ObstacleKind, ServiceRun, Status, judge, judge_service
from sotbus.errors import SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.machine.shared_thread import SharedThread
from sotbus.machine.text import bounded
from sotbus.state.sessions.directory import public_label, session_label
from sotbus.state.sessions.names import name_in_commands
from sotbus.state.sessions.successors import is_same_conversation
from sotbus.state.status_fields import add_status, read_status
from sotbus.state.values import hung, in_thread
from sotbus.wire.activity import Activity
from sotbus.wire.deadline import UNTIL
from sotbus.wire.kinds import Proof, RecipientKind, SenderKind, SendOutcome
from sotbus.wire.label import clean
from sotbus.wire.resolve.errors import NotFound
from sotbus.wire.results import RecipientNote, WakeCheck

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.client.session.client import Client
    from sotbus.core.wake.status import Statuses
    from sotbus.links.routing import Router
    from sotbus.state.values import Dispatch, Outgoing, Sender
    from sotbus.supervision.following import Forwarder
    from sotbus.wire.resolve.directory import RegisteredSession
    from sotbus.wire.results import SendResult

THREADS = 4

LOOK_S = 0.5
"""Seconds that the result of a send may wait for the recipient's state."""

UNNAMED = "the recipient"

MOVED = "on another host now, to which its mail is passed on"
"""The state of a conversation that has moved. The sender's node shows it after the name and "is"."""


class _Recipient(NamedTuple):
    """A recipient's name and status. ``awaits``: it waited for this reply. ``public_name`` replaces a private name."""

    name: str
    status: Status
    awaits: bool = False
    public_name: str | None = None


class RecipientNotes:
    """The lookup of what a message's recipient is doing. Use it in the trio thread.

    :param client: the client of the comm folder.
    """

    def __init__(self, router: Router, client: Client, statuses: Statuses, forwarder: Forwarder) -> None:
        self._forwarder = forwarder
        self._router = router
        self._instances = router.recipients.instances
        self._client = client
        self._statuses = statuses
        self._threads = trio.CapacityLimiter(THREADS)
        self._jobs = SharedThread(self._threads)

    async def run(self) -> None:
        """Gather the facts for notes until cancelled. Simultaneous sends share a thread hop."""
        await self._jobs.serve()

    async def add_to(self, result: SendResult, new: Outgoing, sent: Dispatch) -> None:
        """Add ``recipient`` to the result of a send, if the state is known and it is not the sender.

        Mail that is passed on to a running copy of its conversation is reported as delivered.

        This never raises and ends before the send's deadline, because the message is filed already.
        """
        if _is_to_itself(new.sender, sent) or self._instances.is_moving(sent.mailbox):
            return
        found, where = None, ""
        if sent.is_local:
            with suppress(SotbusError, OSError), trio.move_on_at(min(new.deadline, trio.current_time() + LOOK_S)):
                agents = (await self._router.snapshot(new.deadline)).agents
                if (heir := await self._forwarder.find_reader(new, sent)) is None:
                    found = await self._local(sent, agents)
                elif heir[1]:
                    found = _Recipient("", Status(MOVED))
                elif self._forwarder.is_copy(heir[0], sent.mailbox):
                    if self._instances.find_live(heir[0]):
                        _mark_delivered(result)
                    found = await self._local(sent._replace(mailbox=heir[0]), agents)
                else:
                    found = await self._local(sent._replace(mailbox=heir[0]), agents)
                    where = " (its new conversation, which gets this message too)"
                    if is_same_conversation(heir[0], sent.mailbox):
                        where = " (the same conversation in another process, which gets this message)"
        elif sent.recipient is not None:
            found = _from_peer(sent.recipient)
            where = f" on {self._router.nodes.selector(sent.address.rpartition('@')[2])}"
        if found is None:
            return
        if sent.is_awaited:
            found = found._replace(awaits=True)
        is_quiet = bool(new.fields.get("quiet"))
        name = found.name + where if found.name else UNNAMED
        result["recipient"] = _build_note(
            found, name, by_person=new.sender.proof == Proof.PERSON, is_quiet=is_quiet, has_deadline=UNTIL in new.fields
        )

    async def look_up(self, instance: str, bound_s: float) -> RecipientNote:
        """Describe the agent with this ID. *Errors*: NotFound, SotbusError."""
        if (session := self._session(instance)) is None:
            raise NotFound(f"this node does not know {bounded(instance)}")
        agents = (await self._router.snapshot(trio.current_time() + bound_s)).agents
        with trio.move_on_after(LOOK_S * 1.5):
            found = await self._describe(session_label(session, agents), session, agents)
            return _build_note(found, found.name or UNNAMED)
        raise hung(LOOK_S)

    async def check_all(self, bound_s: float) -> list[WakeCheck]:
        """Report for each live interactive agent whether it could be woken. *Errors*: SotbusError."""
        sessions = [session for session in self._instances.running() if session.harness]
        await self._statuses.ask_wakers(sessions, max_age_s=0)
        agents = (await self._router.snapshot(trio.current_time() + bound_s)).agents
        rows = await in_thread(lambda: [self._check(session, agents) for session in sessions], bound_s, self._threads)
        return list(filter(None, rows))

    def _check(self, session: RegisteredSession, agents: Mapping[str, Any]) -> WakeCheck | None:
        facts = self._statuses.facts(session, agents, checks_mail=True)
        if not (facts.is_alive and session.process) or (facts.record is not None and not facts.record.interactive):
            return None
        status, pid = judge(facts, time.time()), self._instances.processes.locate(session.process)
        row = WakeCheck(
            id=str(session.instance), handle=session.handle, harness=session.harness, pid=pid, busy=status.delay
        )
        if facts.wake_error:
            row.update(problem=facts.unwakeable, hint=facts.wake_hint)
        else:
            row["waker"] = facts.waker
        if status.unwakeable:
            row.update(unwakeable=status.unwakeable, hint=facts.wake_hint)
        if status.pause:
            row["paused"] = status.pause
        add_status(row, status, name_in_commands(session))
        return row

    async def _local(self, sent: Dispatch, agents: Mapping[str, Any]) -> _Recipient | None:
        if sent.kind == RecipientKind.SERVICE:
            return _Recipient(sent.address.partition("@")[0], self._judge_registered(sent))
        if sent.kind == RecipientKind.SUBAGENT:
            parent, _, agent_id = sent.mailbox.partition("/")
            session = self._session(parent)
            named = self._router.recipients.children.named(session.instance, agent_id) if session else ()
            return _Recipient(next((child.name for child in named), ""), Status(Activity.WORKING))
        if sent.kind == RecipientKind.HANDLE:
            entry = Entry.find_or_empty(agents, sent.mailbox)
            name = sent.to_name or sent.mailbox
            session = None if self._router.recipients.outlasts_session(entry) else self._session(entry.instance)
            public_name = sent.mailbox if sent.to_name else None
            is_dead_service = entry.is_service and session is not None and not self._instances.is_live(session)
            if session is None or is_dead_service or not entry.is_on(self._router.host):
                status = await in_thread(
                    partial(judge_holder, self._client, sent.mailbox, entry), LOOK_S, self._threads
                )
                return _Recipient(name, status, public_name=public_name)
        elif sent.kind == RecipientKind.INSTANCE and (session := self._session(sent.mailbox)) is not None:
            name = self._router.recipients.names.of_session(session, agents)
            public_name = public_label(session, agents)
        else:
            return None
        if not (session.harness or self._instances.is_live(session)):
            return _Recipient(name, Status(Activity.PARKED), public_name=public_name)
        found = await self._describe(name, session, agents)
        return found._replace(public_name=public_name)

    def _judge_registered(self, sent: Dispatch) -> Status:
        recipients = self._router.recipients
        if recipients.person.has_received(sent):
            return Status(Activity.INBOX)
        service = recipients.services.get(sent.mailbox)
        if service is None:
            return Status(Activity.UP)
        return judge_service(ServiceRun(is_up=service.up, is_paused=service.is_paused), time.time())

    def _session(self, instance: str) -> RegisteredSession | None:
        """Return the session with this ID, preferably one that runs."""
        known = self._instances.with_id(instance)
        return known[0] if len(known) == 1 else max(reversed(known), key=self._instances.is_live, default=None)

    async def _describe(self, name: str, session: RegisteredSession, agents: Mapping[str, Any]) -> _Recipient:
        """Judge a session. The caller must bound the wait."""
        if self._statuses.needs_wakers(session):
            with trio.move_on_after(LOOK_S / 2):  # the rest is worth telling without their answer
                await self._statuses.ask_wakers([session])
        # The messages of one batch share a look. The registry's entries are replaced, never changed.
        same_look = (session, id(agents))
        status = await self._jobs.run(partial(self._statuses.status, session, agents), key=same_look)
        return _Recipient(name, status)


def _mark_delivered(result: SendResult) -> None:
    result["outcome"] = SendOutcome.DELIVERED
    result.to["live"] = True
    result.pop("waits", None)


def _from_peer(found: RecipientNote) -> _Recipient:
    name, state, pause, unwakeable = (
        clean(text) or "" for text in (found.name, found.state, found.paused, found.unwakeable)
    )
    status = read_status(state, found.status)
    status.pause = pause
    status.unwakeable = unwakeable
    if found.wakes:  # its node has judged this very message
        status.mail_wakes = True
        status.person_wakes = True
    return _Recipient(name, status, found.awaits, found.public_name)


def _build_note(
    found: _Recipient, shown_name: str, *, by_person: bool = False, is_quiet: bool = False, has_deadline: bool = False
) -> RecipientNote:
    status = found.status
    note = RecipientNote(
        name=clean(found.name) or "",
        state=status.state,
        paused=status.pause,
        wakes=status.is_woken_by(is_person=by_person, is_quiet=is_quiet),
        awaits=found.awaits,
    )
    if found.public_name is not None:
        note["public_name"] = clean(found.public_name) or ""
    # its wait has just ended, and it needs no wake
    if found.awaits and status.obstacle in ("", ObstacleKind.UNWAKEABLE):
        note.update(unwakeable="", note=f"{shown_name} was waiting for this reply, and has it now")
        return note
    note["unwakeable"] = status.unwakeable
    note["note"] = describe(shown_name, status, by_person=by_person, is_quiet=is_quiet, has_deadline=has_deadline)
    add_status(note, status)
    return note


def _is_to_itself(sender: Sender, sent: Dispatch) -> bool:
    own = {
        (sender.kind, str(sender.recipient)),
        *([(RecipientKind.HANDLE, sender.handle)] if sender.kind == SenderKind.INSTANCE else ()),
    }
    return sent.is_local and not sender.is_remote and (sent.kind, sent.mailbox) in own
