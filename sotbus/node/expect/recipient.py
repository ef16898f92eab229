"""The state of a message's recipient: what it is doing, and whether anything keeps it from answering."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import trio

from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.budget import MANUAL, pause_reason
from sotbus.comm.session.record import BLOCKED, IDLE
from sotbus.node.messages.receipts import SHOWN
from sotbus.node.sessions.directory import own_entry
from sotbus.node.values import in_thread
from sotbus.node.wake.activity import PAUSED, SUSPENDED
from sotbus.resolve.local import HANDLE, SERVICE
from sotbus.wire.message import stamp
from sotbus.wire.results import RecipientState

if TYPE_CHECKING:
    from sotbus.node.messages.receipts import Receipts
    from sotbus.node.send.routing import Router
    from sotbus.node.sessions.registry_view import RegistrySnapshot
    from sotbus.node.sessions.successors import Successors
    from sotbus.node.values import Indexed
    from sotbus.node.wake.activity import Activity
    from sotbus.node.wake.mail import SessionMail
    from sotbus.resolve.directory import RegisteredSession

ENDED, CLEARED = "ended", "cleared"
"""The states of a recipient that no longer runs, and of one that a new conversation has replaced, as by ``/clear``."""

RUNNING = "running"
"""The state of a live recipient that does not report what it is doing, such as a terminal or a service."""

PERSON = "person"
"""The state of the person's inbox."""

THREADS = 4


class RecipientStates:
    """The finder of what the recipients of this node's mailboxes are doing."""

    def __init__(
        self, router: Router, receipts: Receipts, mail: SessionMail, activity: Activity, successors: Successors
    ) -> None:
        self._router = router
        self._recipients = router.recipients
        self._instances = router.recipients.instances
        self._receipts = receipts
        self._mail = mail
        self._activity = activity
        self._successors = successors
        self._threads = trio.CapacityLimiter(THREADS)

    async def look_up(self, filed: Indexed, bound_s: float) -> RecipientState:
        """Run :meth:`describe` in a thread. *Errors*: SotbusError."""
        snapshot = await self._router.snapshot(trio.current_time() + bound_s)
        return await in_thread(lambda: self.describe(filed, snapshot), bound_s, self._threads)

    def describe(self, filed: Indexed, snapshot: RegistrySnapshot) -> RecipientState:
        """Return the state of a message's recipient. This blocks. *Errors*: StoreError."""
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
        if self._successors.is_live(successor):
            return RecipientState(**_gone(name, CLEARED), successor=successor)
        return _gone(name, ENDED)

    def _describe_holder(self, filed: Indexed, snapshot: RegistrySnapshot) -> RecipientState:
        """Describe the session that holds a handle. A new holder gets the handle's unread mail, but no other."""
        if (entry := Entry.find(snapshot.agents, filed.mailbox)) is None:
            return RecipientState() if snapshot.trouble else _gone("", ENDED)
        if (session := self._instances.find_live(entry.instance)) is not None:
            began = stamp(session.since)
            if filed.ts < began and "" < self._read_at(filed) < began:
                return _gone(entry.instance, CLEARED)
            return self._describe_session(session, filed, snapshot)
        is_here = entry.is_on(self._router.host) and self._instances.knows(entry.instance)
        if is_here or entry.is_alive(self._instances.processes) is False:
            return _gone(entry.instance, ENDED)
        return RecipientState(id=entry.instance, state=RUNNING if self._router.is_live(filed.mailbox, entry) else "")

    def _describe_session(
        self, session: RegisteredSession, filed: Indexed, snapshot: RegistrySnapshot
    ) -> RecipientState:
        record, shown = self._mail.last_record(session), self._activity.shown(session)
        # Without the registry entry, since the "blocked" that an agent declares there is no dialog.
        state = self._activity.work_state(session, record, None, shown)
        handle = session.handle if own_entry(session, snapshot.agents) is not None else ""
        found = RecipientState(id=str(session.instance), handle=handle, state=state)
        if state in (BLOCKED, SUSPENDED):
            found["obstacle"] = state
            if record is not None and record.activity == state:
                found["obstacle_s"] = max(0.0, time.time() - record.active_at)
        elif record is not None and (pause := pause_reason(record, self._activity.budget)):
            # The wake that spends the last of the budget may be the one for this message, which it is about to read.
            came_later = pause == MANUAL or filed.ts > stamp(record.paused_at)
            if state == IDLE or (came_later and not self._read_at(filed)):
                found.update(state=PAUSED, obstacle=PAUSED)
        elif state == IDLE and shown is None and not (record is not None and record.activity):
            found["state"] = RUNNING
        return found

    def _read_at(self, filed: Indexed) -> str:
        """Return a time stamp by which a message had been read, or ``""`` if it is unread."""
        indexed = self._receipts.index.find(filed.message_id, [(filed.kind, filed.mailbox)])
        facts = self._receipts.of(indexed) if indexed is not None else []
        return next((fact.at for fact in facts if fact.state == SHOWN), "")


def _gone(name: str, state: str) -> RecipientState:
    return RecipientState(id=name, state=state, obstacle=state)
