"""The state of a message's recipient: what it is doing, and whether anything keeps it from answering."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.client.session.other_hosts import list_other_hosts
from sotbus.client.session.service_mark import service_subject
from sotbus.client.session.starting import judge_spawn, spawn_subject
from sotbus.client.session.states import PauseReason
from sotbus.client.session.status import ObstacleKind, judge
from sotbus.errors import SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.links import folder_nodes
from sotbus.state.standstill import PastTimes
from sotbus.state.status_fields import add_status
from sotbus.state.values import in_thread
from sotbus.supervision.expect import request_stage
from sotbus.wire.activity import Activity
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.message import stamp
from sotbus.wire.peer_operations import PeerHolder
from sotbus.wire.receipts import ReceiptState, RequestStage
from sotbus.wire.resolve.errors import UnknownNode
from sotbus.wire.results import Fact, RecipientState

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.client.session.status import Status
    from sotbus.core.send.deadlines import ServiceDeadlines
    from sotbus.core.wake.status import Statuses
    from sotbus.links.routing import Router
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.sessions.registry_view import RegistrySnapshot
    from sotbus.state.sessions.successors import Successors
    from sotbus.state.values import Indexed
    from sotbus.wire.resolve.directory import RegisteredSession

ASK_S = 1.0
"""Seconds for which the wakers may be asked whether they reach a recipient."""

NEVER_ANSWERS = (UnknownNode.code, "op_denied")
"""The error codes for a host that is not linked or does not grant the right."""

THREADS = 4


class RecipientStates:
    """The finder of what the recipients of this node's mailboxes are doing.

    :param awaited: describes the unfinished jobs whose results a session will get.
    :param is_reported: checks whether the person has been told of the stall of the session with an ID.
    :param can_write: checks whether this box can write. Otherwise mail that has been read still looks unread.
    :param deadlines: knows which recipients are services.
    """

    def __init__(
        self,
        router: Router,
        receipts: Receipts,
        statuses: Statuses,
        successors: Successors,
        awaited: Callable[[RegisteredSession], list[str]],
        is_reported: Callable[[str], bool],
        can_write: Callable[[], bool],
        deadlines: ServiceDeadlines,
    ) -> None:
        self._deadlines = deadlines
        self._router = router
        self._recipients = router.recipients
        self._instances = router.recipients.instances
        self._receipts = receipts
        self._statuses = statuses
        self._awaited = awaited
        self._is_reported = is_reported
        self._can_write = can_write
        self._successors = successors
        self._past = PastTimes()
        self._threads = trio.CapacityLimiter(THREADS)

    async def look_up(self, filed: Indexed, bound_s: float, *, host: str | None = None) -> RecipientState:
        """Return the state of a message's recipient.

        :param host: the other host whose node is asked, or ``""`` for none. The default is :meth:`other_host`.

        *Errors*: SotbusError.
        """
        snapshot = await self._router.snapshot(trio.current_time() + bound_s)
        session_id = _find_session_id(filed, snapshot)
        with trio.move_on_after(min(ASK_S, bound_s / 2)):
            await self._statuses.ask_wakers(self._instances.with_id(session_id))
        state = await in_thread(lambda: self._describe(filed, snapshot), bound_s, self._threads)

        if host is None:
            host = self.other_host(filed, snapshot)
        if host:
            state = await self._ask_host(host, filed, state, bound_s / 2)

        stall_subject = state.id or spawn_subject(filed.mailbox)
        if self._is_reported(stall_subject) or self._is_reported(service_subject(filed.mailbox)):
            state["reported"] = True
        return state

    def other_host(self, filed: Indexed, snapshot: RegistrySnapshot, last: str = "") -> str:
        """Return the host of a recipient that is an agent on another host of the comm folder, or ``""``. No I/O.

        :param last: the previous result. It stands once the agent has left, since that host may still hold its answer.
        """
        if filed.kind != RecipientKind.HANDLE:
            return last
        entry = Entry.find(snapshot.agents, filed.mailbox)
        if entry is None:
            return last
        if entry.harness and not entry.is_on(self._router.host):
            return entry.host
        return ""

    async def _ask_host(self, host: str, filed: Indexed, local: RecipientState, bound_s: float) -> RecipientState:
        """Ask the node of a handle's holder, which alone sees it die. Return ``local`` if there is no such node."""
        request = PeerHolder(host, filed.mailbox, filed.message_id)
        try:
            remote = await folder_nodes.call(self._router, host, request, bound_s)
        except SotbusError as error:
            if error.code in NEVER_ANSWERS:
                return local
            return RecipientState(id=local.id)  # the state is unknown until that node answers
        return remote or local

    def _describe(self, filed: Indexed, snapshot: RegistrySnapshot) -> RecipientState:
        """Describe a message's recipient from what this node can see. This blocks."""
        state = self._describe_reader(filed, snapshot)
        if self._deadlines.is_service(filed):
            self._add_request_stage(state, filed)
        return state

    def _add_request_stage(self, state: RecipientState, filed: Indexed) -> None:
        """Add how far a service has come with a request. A pause is no obstacle to one that has begun."""
        request = self._receipts.index.find(filed.message_id, [(filed.kind, filed.mailbox)])
        sees_record = bool(state.state) and (
            filed.kind != RecipientKind.HANDLE or self._deadlines.sees_record(filed.mailbox)
        )
        stage = RequestStage.UNFINISHED
        if request is not None:
            with suppress(SotbusError, OSError):
                is_up = state.state != Activity.ENDED
                stage = request_stage.find_stage(self._receipts, request, is_up=is_up, sees_record=sees_record)
        state.update(request=stage, expires=bool(filed.exp))
        if state.obstacle == ObstacleKind.PAUSED and stage in request_stage.BEGUN:
            state.update(state=Activity.RUNNING, obstacle="")
            state.pop("status", None)

    def _describe_reader(self, filed: Indexed, snapshot: RegistrySnapshot) -> RecipientState:
        if self._instances.is_moving(filed.mailbox):
            return RecipientState()  # the state is unknown until its copy has started
        if filed.kind == RecipientKind.HANDLE:
            return self._describe_holder(filed, snapshot)
        if filed.kind == RecipientKind.SERVICE:
            return self._describe_service(filed.mailbox)
        return self._describe_instance(filed, snapshot)

    def _describe_service(self, name: str) -> RecipientState:
        """Describe a service, or the person whose inbox has this name."""
        if self._recipients.services.is_inbox(name):
            return RecipientState(id=name, state=Activity.PERSON)
        service = self._recipients.services.get(name)
        if service is None or not service.is_live:
            return _gone(name, Activity.ENDED)
        if service.is_paused:
            return RecipientState(id=name, state=Activity.PAUSED, obstacle=ObstacleKind.PAUSED)
        return RecipientState(id=name, state=Activity.RUNNING)

    def _describe_instance(self, filed: Indexed, snapshot: RegistrySnapshot) -> RecipientState:
        """Describe a session that was addressed by its ID, or its successor if that has the message too."""
        session_id = filed.mailbox.partition("/")[0]
        session = self._instances.find_live(session_id)
        if session is not None:
            return self._describe_session(session, filed, snapshot)

        successor_id = self._successors.current(session_id)
        if self._successors.moved_to(session_id):  # its new node reports its stalls
            return RecipientState(id=session_id)
        if self._receipts.passed.last(filed.message_id) or session_id in self._successors.originals(successor_id):
            successor = self._instances.find_live(successor_id)
            if successor is not None:
                return self._describe_session(successor, filed, snapshot)
        if self._successors.is_live(successor_id) and not self._successors.continues(successor_id, session_id):
            return RecipientState(**_gone(session_id, Activity.CLEARED), successor=successor_id)
        return self._describe_ended(session_id, snapshot)

    def _describe_holder(self, filed: Indexed, snapshot: RegistrySnapshot) -> RecipientState:
        """Describe the session that holds a handle. A new holder gets the handle's unread mail, but no other."""
        entry = Entry.find(snapshot.agents, filed.mailbox)
        if entry is None:
            if snapshot.trouble:  # the registry could not be read, so the state is unknown
                return RecipientState()
            return _gone("", Activity.ENDED)
        spawn_status = judge_spawn(self._receipts.index.clients[RecipientKind.HANDLE], filed.mailbox, entry)
        if spawn_status:
            return _describe_spawn(spawn_status)

        session = self._instances.find_live(entry.instance)
        if session is None:  # after /clear on a full disk, the entry still names the old conversation
            session = self._find_successor_with(filed.mailbox, entry.instance)
        if session is not None:
            if self._began_after_reading(session, filed):
                return _gone(entry.instance, Activity.CLEARED)
            return self._describe_session(session, filed, snapshot)

        ran_here = entry.is_on(self._router.host) and self._instances.knows(entry.instance)
        has_ended = ran_here and not self._recipients.outlasts_session(entry)
        if has_ended or entry.is_alive(self._instances.processes) is False:
            return self._describe_ended(entry.instance, snapshot)
        is_live = self._router.is_live(filed.mailbox, entry)
        return RecipientState(id=entry.instance, state=Activity.RUNNING if is_live else "")

    def _find_successor_with(self, handle: str, instance: str) -> RegisteredSession | None:
        """Return the running session that stands for another and has kept its handle. A fork has its own handle."""
        session = self._instances.find_live(self._successors.current(instance))
        return session if session is not None and session.handle == handle else None

    def _began_after_reading(self, session: RegisteredSession, filed: Indexed) -> bool:
        """Check that a conversation certainly began after a message was read, and so has not seen it."""
        for original in self._successors.originals(str(session.instance)):  # a copy knows what they have read
            session = next(iter(self._instances.with_id(original)), session)
        began_at = stamp(session.since)
        clock_was_set_back = self._past.correct(session.since, time.time()) != session.since
        if clock_was_set_back or began_at <= filed.ts:
            return False
        read_at = self._read_at(filed)
        if not read_at or began_at <= read_at:
            return False
        # A conversation that came from another host is older than it seems.
        other_hosts = list_other_hosts(self._receipts.index.clients[RecipientKind.HANDLE], str(session.instance))
        return not other_hosts

    def _describe_session(
        self, session: RegisteredSession, filed: Indexed, snapshot: RegistrySnapshot
    ) -> RecipientState:
        """Describe a running session: what it is doing, what keeps it from answering, and which jobs it awaits."""
        session_id = str(session.instance)
        facts = self._statuses.facts(session, snapshot.agents, is_fresh=False)
        record = facts.record
        now = time.time()
        status = judge(facts, now)
        handle = _find_plain_name(session, snapshot)
        if status.doing == Activity.DOWN:
            return _gone(session_id, Activity.ENDED)
        if status.doing == Activity.PARKED:
            has_open_record = record is not None and not record.ended
            if has_open_record and self._instances.is_live(session):
                return RecipientState(id=session_id, handle=handle)  # its process has an unregistered conversation
            return self._describe_ended(session_id, snapshot)

        state = RecipientState(id=session_id, handle=handle, state=_notice_state(status))
        if status.obstacle in (ObstacleKind.BUDGET, ObstacleKind.PAUSED):
            if self._pause_prevents_answer(status, filed):
                state.update(state=Activity.PAUSED, obstacle=ObstacleKind.PAUSED)
        elif self._has_certain_obstacle(status):
            state["obstacle"] = status.obstacle
            if status.since:
                state["obstacle_s"] = max(0.0, now - status.since)
        if state.obstacle:
            add_status(state, status)

        if record is not None and self._is_offered(filed, record.mail.offered.get(filed.mailbox, "")):
            state["offered"] = True
        jobs = self._awaited(session)
        if jobs:
            state["jobs"] = jobs
        return state

    def _pause_prevents_answer(self, status: Status, filed: Indexed) -> bool:
        """Check whether a paused session cannot answer a message. It may still do so in a turn that is under way."""
        if not status.is_in_turn:
            return True
        # The wake that spends the last of the budget may be the one for this message, which it is about to read.
        may_be_woken_for_it = status.pause != PauseReason.MANUAL and filed.ts <= stamp(status.since)
        if may_be_woken_for_it:
            return False
        return not self._read_at(filed)

    def _has_certain_obstacle(self, status: Status) -> bool:
        """Check whether a status has an obstacle. On a box that cannot write, mail may only look unread."""
        if status.obstacle == ObstacleKind.UNREAD:
            return self._can_write()
        return bool(status.obstacle)

    def _describe_ended(self, instance: str, snapshot: RegistrySnapshot) -> RecipientState:
        if self._successors.moved_to(instance):
            return RecipientState(id=instance)
        state = _gone(instance, Activity.ENDED)
        if (survivor := self._successors.find_survivor(instance)) is not None:
            state["successor"] = str(survivor.instance)
        sessions = self._instances.with_id(instance)
        if sessions:
            newest = sessions[-1]
            add_status(state, self._statuses.status(newest, snapshot.agents))
            if handle := _find_plain_name(newest, snapshot):
                state["handle"] = handle
        return state

    def _is_offered(self, filed: Indexed, position: str) -> bool:
        """Check whether a message lies before ``position``, up to which a hook has given mail to the model."""
        count = position.partition(" ")[0][:20]
        if not count.isdecimal():
            return False
        indexed = self._receipts.index.find(filed.message_id, [(filed.kind, filed.mailbox)])
        return indexed is not None and indexed.number <= int(count)

    def facts(self, filed: Indexed) -> list[Fact]:
        """List the entries of a message's receipt, or none if it has been pruned. This blocks."""
        indexed = self._receipts.index.find(filed.message_id, [(filed.kind, filed.mailbox)])
        return self._receipts.of(indexed) if indexed is not None else []

    def _read_at(self, filed: Indexed) -> str:
        """Return a time stamp by which a message had been read, or ``""`` if it is unread."""
        return next((fact.at for fact in self.facts(filed) if fact.state == ReceiptState.SHOWN), "")


def _find_session_id(filed: Indexed, snapshot: RegistrySnapshot) -> str:
    """Return the ID of a handle's holder, or of a subagent's parent. For other mail, return the mailbox's name."""
    name = filed.mailbox
    if filed.kind == RecipientKind.HANDLE:
        entry = Entry.find(snapshot.agents, filed.mailbox)
        if entry is not None:
            name = entry.instance
    return name.partition("/")[0]


def _describe_spawn(status: Status) -> RecipientState:
    if status.doing == Activity.ENDED:
        return _gone("", Activity.ENDED)
    state = RecipientState(state=status.doing)
    if status.obstacle:
        state.update(obstacle=status.obstacle, obstacle_s=time.time() - status.since)
        add_status(state, status)
    return state


def _notice_state(status: Status) -> str:
    """Return a running session's state as a notice names it. A notice has no ``done`` and no ``up``."""
    if status.doing == Activity.UP:
        return Activity.RUNNING
    if status.doing not in (Activity.IDLE, Activity.DONE):
        return status.doing
    return Activity.IDLE if status.shows_turns else Activity.RUNNING


def _find_plain_name(session: RegisteredSession, snapshot: RegistrySnapshot) -> str:
    """Return the sender that a session's plain mail names: its handle, even after it has left, unless another has it.

    An agent leaves just before it exits. A check at that moment must not pass over its answer.
    """
    holder = Entry.find(snapshot.agents, session.handle)
    return session.handle if holder is None or holder.instance == str(session.instance) else ""


def _gone(name: str, state: str) -> RecipientState:
    return RecipientState(id=name, state=state, obstacle=state)
