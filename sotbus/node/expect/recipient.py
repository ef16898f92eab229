"""The state of a message's recipient: what it is doing, and whether anything keeps it from answering."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import trio

from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.budget import MANUAL
from sotbus.comm.session.other_hosts import list_other_hosts
from sotbus.comm.session.record import IDLE
from sotbus.comm.session.starting import judge_spawn, spawn_subject
from sotbus.comm.session.status import BUDGET, CLEARED, DONE, ENDED, PARKED, PAUSED, PERSON, RUNNING, UNREAD, judge
from sotbus.errors import SotbusError
from sotbus.node.messages.receipts import SHOWN
from sotbus.node.peers.public import filter_state
from sotbus.node.send import folder_nodes
from sotbus.node.standstill import PastTimes
from sotbus.node.status_fields import add_status
from sotbus.node.values import in_thread
from sotbus.resolve.errors import UnknownNode
from sotbus.resolve.local import HANDLE, SERVICE
from sotbus.wire.message import stamp
from sotbus.wire.peer_operations import PeerHolder
from sotbus.wire.results import Fact, RecipientState

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.comm.session.status import Status
    from sotbus.node.messages.receipts import Receipts
    from sotbus.node.send.routing import Router
    from sotbus.node.sessions.registry_view import RegistrySnapshot
    from sotbus.node.sessions.successors import Successors
    from sotbus.node.values import Indexed
    from sotbus.node.wake.status import Statuses
    from sotbus.resolve.directory import RegisteredSession

ASK_S = 1.0
"""Seconds for which the wakers may be asked whether they reach a recipient."""

NEVER_ANSWERS = (UnknownNode.code, "unknown_op", "op_denied")
"""The error codes for a host that is not linked, runs an older release, or does not grant the right."""

THREADS = 4


class RecipientStates:
    """The finder of what the recipients of this node's mailboxes are doing.

    :param awaited: describes the unfinished jobs whose results a session will get.
    :param is_reported: checks whether the person has been told of the stall of the session with an ID.
    :param can_write: checks whether this box can write. Otherwise mail that has been read still looks unread.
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
    ) -> None:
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

    async def look_up(
        self, filed: Indexed, bound_s: float, *, private: bool = True, host: str | None = None
    ) -> RecipientState:
        """Return the state of a message's recipient.

        :param private: include what only this user may see.
        :param host: the other host whose node is asked, or ``""`` for none. The default is :meth:`other_host`.

        *Errors*: SotbusError.
        """
        snapshot = await self._router.snapshot(trio.current_time() + bound_s)
        entry = Entry.find(snapshot.agents, filed.mailbox) if filed.kind == HANDLE else None
        name = entry.instance if entry is not None else filed.mailbox
        with trio.move_on_after(min(ASK_S, bound_s / 2)):
            await self._statuses.ask_wakers(self._instances.with_id(name.partition("/")[0]))
        found = await in_thread(lambda: self._describe(filed, snapshot), bound_s, self._threads)
        if host := self.other_host(filed, snapshot) if host is None else host:
            found = await self._ask_host(host, filed, found, bound_s / 2)
        if self._is_reported(found.id or spawn_subject(filed.mailbox)):
            found["reported"] = True
        return found if private else filter_state(found)

    def other_host(self, filed: Indexed, snapshot: RegistrySnapshot, last: str = "") -> str:
        """Return the host of a recipient that is an agent on another host of the comm folder, or ``""``. No I/O.

        :param last: the previous result. It stands once the agent has left, since that host may still hold its answer.
        """
        if filed.kind != HANDLE or (entry := Entry.find(snapshot.agents, filed.mailbox)) is None:
            return last
        return entry.host if entry.harness and not entry.is_on(self._router.host) else ""

    async def _ask_host(self, host: str, filed: Indexed, local: RecipientState, bound_s: float) -> RecipientState:
        """Ask the node of a handle's holder, which alone sees it die. Return ``local`` if there is no such node."""
        request = PeerHolder(host, filed.mailbox, filed.message_id)
        try:
            return await folder_nodes.call(self._router, host, request, bound_s) or local
        except SotbusError as error:
            return local if error.code in NEVER_ANSWERS else RecipientState(id=local.id)

    def _describe(self, filed: Indexed, snapshot: RegistrySnapshot) -> RecipientState:
        if filed.kind == HANDLE:
            return self._describe_holder(filed, snapshot)
        if filed.kind == SERVICE and self._recipients.services.is_inbox(filed.mailbox):
            return RecipientState(id=filed.mailbox, state=PERSON)
        if filed.kind == SERVICE:
            service = self._recipients.services.get(filed.mailbox)
            is_up = service is not None and service.up
            return RecipientState(id=filed.mailbox, state=RUNNING) if is_up else _gone(filed.mailbox, ENDED)
        name = filed.mailbox.partition("/")[0]
        if (session := self._instances.find_live(name)) is not None:
            return self._describe_session(session, filed, snapshot)
        successor = self._successors.current(name)
        if self._successors.moved_to(name):  # its new node reports its stalls
            return RecipientState(id=name)
        if self._receipts.passed.last(filed.message_id) and (session := self._instances.find_live(successor)):
            return self._describe_session(session, filed, snapshot)
        if self._successors.is_live(successor):
            return RecipientState(**_gone(name, CLEARED), successor=successor)
        return self._describe_ended(name, snapshot)

    def _describe_holder(self, filed: Indexed, snapshot: RegistrySnapshot) -> RecipientState:
        """Describe the session that holds a handle. A new holder gets the handle's unread mail, but no other."""
        if (entry := Entry.find(snapshot.agents, filed.mailbox)) is None:
            return RecipientState() if snapshot.trouble else _gone("", ENDED)
        if status := judge_spawn(self._receipts.index.clients[HANDLE], filed.mailbox, entry):
            return _describe_spawn(status)
        find = self._instances.find_live  # after /clear on a full disk, the entry still names the old conversation
        if (session := find(entry.instance) or find(self._successors.current(entry.instance))) is not None:
            if self._began_after_reading(session, filed):
                return _gone(entry.instance, CLEARED)
            return self._describe_session(session, filed, snapshot)
        is_here = entry.is_on(self._router.host) and self._instances.knows(entry.instance)
        if is_here or entry.is_alive(self._instances.processes) is False:
            return self._describe_ended(entry.instance, snapshot)
        return RecipientState(id=entry.instance, state=RUNNING if self._router.is_live(filed.mailbox, entry) else "")

    def _began_after_reading(self, session: RegisteredSession, filed: Indexed) -> bool:
        """Check that a conversation began after a message was read. One from another host is older than it seems."""
        began, is_dated = stamp(session.since), self._past.correct(session.since, time.time()) == session.since
        is_later = is_dated and filed.ts < began and "" < self._read_at(filed) < began
        return is_later and not list_other_hosts(self._receipts.index.clients[HANDLE], str(session.instance))

    def _describe_session(
        self, session: RegisteredSession, filed: Indexed, snapshot: RegistrySnapshot
    ) -> RecipientState:
        facts = self._statuses.facts(session, snapshot.agents, is_fresh=False)
        record = facts.record
        now = time.time()
        status = judge(facts, now)
        if status.doing == PARKED and record is not None and not record.ended and self._instances.is_live(session):
            return RecipientState(id=str(session.instance))  # its process has a new conversation, not yet registered
        if status.doing == PARKED:
            return self._describe_ended(str(session.instance), snapshot)
        handle = session.handle if facts.entry else ""
        found = RecipientState(id=str(session.instance), handle=handle, state=_notice_state(status))
        if status.obstacle in (BUDGET, PAUSED):
            # The wake that spends the last of the budget may be the one for this message, which it is about to read.
            came_later = status.pause == MANUAL or filed.ts > stamp(status.since)
            if not status.is_in_turn or (came_later and not self._read_at(filed)):
                found.update(state=PAUSED, obstacle=PAUSED)
        elif status.obstacle and (status.obstacle != UNREAD or self._can_write()):
            found["obstacle"] = status.obstacle
            if status.since:
                found["obstacle_s"] = max(0.0, now - status.since)
        if found.obstacle:
            add_status(found, status)
        if record is not None and self._is_offered(filed, record.offered.get(filed.mailbox, "")):
            found["offered"] = True
        if jobs := self._awaited(session):
            found["jobs"] = jobs
        return found

    def _describe_ended(self, instance: str, snapshot: RegistrySnapshot) -> RecipientState:
        if self._successors.moved_to(instance):
            return RecipientState(id=instance)
        found = _gone(instance, ENDED)
        for session in self._instances.with_id(instance)[-1:]:
            add_status(found, self._statuses.status(session, snapshot.agents))
        return found

    def _is_offered(self, filed: Indexed, position: str) -> bool:
        """Check whether a message lies before ``position``, up to which a hook has given mail to the model."""
        count = position.partition(" ")[0][:20]
        indexed = count.isdecimal() and self._receipts.index.find(filed.message_id, [(filed.kind, filed.mailbox)])
        return bool(indexed and indexed.number <= int(count))

    def facts(self, filed: Indexed) -> list[Fact]:
        """List the entries of a message's receipt, or none if it has been pruned. This blocks."""
        indexed = self._receipts.index.find(filed.message_id, [(filed.kind, filed.mailbox)])
        return self._receipts.of(indexed) if indexed is not None else []

    def _read_at(self, filed: Indexed) -> str:
        """Return a time stamp by which a message had been read, or ``""`` if it is unread."""
        return next((fact.at for fact in self.facts(filed) if fact.state == SHOWN), "")


def _describe_spawn(status: Status) -> RecipientState:
    if status.doing == ENDED:
        return _gone("", ENDED)
    found = RecipientState(state=status.doing)
    if status.obstacle:
        found.update(obstacle=status.obstacle, obstacle_s=time.time() - status.since)
        add_status(found, status)
    return found


def _notice_state(status: Status) -> str:
    """Return a running session's state as a notice names it. A notice has no ``done``."""
    if status.doing not in (IDLE, DONE):
        return status.doing
    return IDLE if status.shows_turns else RUNNING


def _gone(name: str, state: str) -> RecipientState:
    return RecipientState(id=name, state=state, obstacle=state)
