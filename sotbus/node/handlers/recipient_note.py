"""The name and state of a message's recipient, for a sender that asks for them."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.budget import pause_reason
from sotbus.comm.session.recipient_note import state_note, why_unwakeable
from sotbus.comm.session.record import IDLE, WORKING
from sotbus.errors import SotbusError
from sotbus.label import clean
from sotbus.node.handlers.overview_rows import UP
from sotbus.node.sessions.directory import own_entry, session_label
from sotbus.node.values import in_thread
from sotbus.node.wake.activity import declared_state
from sotbus.resolve.local import HANDLE, INSTANCE, SERVICE, SUBAGENT
from sotbus.wire.listing import INBOX, PARKED
from sotbus.wire.message import PERSON
from sotbus.wire.results import RecipientNote

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.node.send.routing import Router
    from sotbus.node.values import Dispatch, Outgoing, Sender
    from sotbus.node.wake.activity import Activity
    from sotbus.node.wake.loop import WakeLoop
    from sotbus.node.wake.mail import SessionMail
    from sotbus.resolve.directory import RegisteredSession
    from sotbus.wire.results import SendResult

THREADS = 4

LOOK_S = 0.5
"""Seconds that the result of a send may wait for the recipient's state."""

UNNAMED = "the recipient"


class RecipientNotes:
    """The lookup of what a message's recipient is doing. Use it in the trio thread."""

    def __init__(self, router: Router, mail: SessionMail, activity: Activity, wakes: WakeLoop) -> None:
        self._router = router
        self._instances = router.recipients.instances
        self._mail = mail
        self._activity = activity
        self._wakes = wakes
        self._threads = trio.CapacityLimiter(THREADS)

    async def add_to(self, result: SendResult, new: Outgoing, sent: Dispatch) -> None:
        """Add ``recipient`` to the result of a send, if the state is known and it is not the sender.

        This never raises and ends before the send's deadline, because the message is filed already.
        """
        if _is_to_itself(new.sender, sent):
            return
        found = new.recipient
        if sent.is_local:
            with suppress(SotbusError, OSError), trio.move_on_at(min(new.deadline, trio.current_time() + LOOK_S)):
                agents = (await self._router.snapshot(new.deadline)).agents
                found = await in_thread(partial(self._local, sent, agents), LOOK_S, self._threads)
                if found is not None and found.state in (IDLE, "done") and (agent := self._live_agent(sent, agents)):
                    found["unwakeable"] = await self._wakes.why_unwakeable(agent)
        if found is None:
            return
        name, state, pause = (clean(text) or "" for text in (found.name, found.state, found.paused))  # from a peer
        unwakeable = found.unwakeable if sent.is_local else clean(found.unwakeable) or ""
        where = "" if sent.is_local else f" on {self._router.nodes.selector(sent.address.rpartition('@')[2])}"
        by_person = new.sender.proof == PERSON
        note = state_note(name + where if name else UNNAMED, state, pause, by_person=by_person, unwakeable=unwakeable)
        result["recipient"] = RecipientNote(name=name, state=state, paused=pause, unwakeable=unwakeable, note=note)

    def _live_agent(self, sent: Dispatch, agents: Mapping[str, Any]) -> RegisteredSession | None:
        """Return the running agent that has got a message, or None if the recipient is anything else."""
        instance = Entry.find_or_empty(agents, sent.mailbox).instance if sent.kind == HANDLE else sent.mailbox
        session = self._instances.find_live(instance) if sent.kind in (HANDLE, INSTANCE) else None
        return session if session is not None and session.harness else None

    def _local(self, sent: Dispatch, agents: Mapping[str, Any]) -> RecipientNote | None:
        if sent.kind == SERVICE:
            is_inbox = self._router.recipients.person.has_received(sent)
            return RecipientNote(name=sent.address.partition("@")[0], state=INBOX if is_inbox else UP)
        if sent.kind == SUBAGENT:
            parent, _, agent_id = sent.mailbox.partition("/")
            session = self._session(parent)
            named = self._router.recipients.children.named(session.instance, agent_id) if session else ()
            return RecipientNote(name=next((child.name for child in named), ""), state=WORKING)
        if sent.kind == HANDLE:
            entry = Entry.find_or_empty(agents, sent.mailbox)
            session = self._session(entry.instance)
            if session is None or not entry.is_on(self._router.host):
                unwakeable = why_unwakeable(self._mail.clients[HANDLE], entry)
                return RecipientNote(name=sent.mailbox, state=declared_state(entry), unwakeable=unwakeable)
            return self._describe(sent.mailbox, session, entry, sent)
        if sent.kind == INSTANCE and (session := self._session(sent.mailbox)) is not None:
            name = session_label(session, agents) or (session.handle if sent.waits else "")
            return self._describe(name, session, own_entry(session, agents), sent)
        return None

    def _session(self, instance: str) -> RegisteredSession | None:
        """Return the session with this ID, preferably one that runs."""
        return max(reversed(self._instances.with_id(instance)), key=self._instances.is_live, default=None)

    def _describe(self, name: str, session: RegisteredSession, entry: Entry | None, sent: Dispatch) -> RecipientNote:
        if not self._instances.is_live(session):
            return RecipientNote(name=name, state=PARKED if sent.waits or session.harness else "not running")
        record, activity = self._mail.record(session), self._activity
        state = activity.state(session, record, entry, activity.shown(session))
        return RecipientNote(name=name, state=state, paused=pause_reason(record, activity.budget))


def _is_to_itself(sender: Sender, sent: Dispatch) -> bool:
    own = {(sender.kind, str(sender.recipient)), *([(HANDLE, sender.handle)] if sender.kind == INSTANCE else ())}
    return sent.is_local and not sender.is_remote and (sent.kind, sent.mailbox) in own
