"""The mailboxes in which mail can be stuck for a session, whether it is running, has ended or has moved."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sotbus.client.session.mail import SessionMailbox
from sotbus.errors import SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.machine.files import file_version
from sotbus.supervision.stalls.unread import filed_at
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from sotbus.core.wake.mail import SessionMail
    from sotbus.state.sessions.endings import Endings
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.sessions.subagents import Children
    from sotbus.wire.resolve.directory import RegisteredSession


class SessionMailboxes:
    """The supervision's view of each session's mailboxes. In every method, ``agents`` is the registry's entries."""

    def __init__(self, instances: Instances, children: Children, endings: Endings, mail: SessionMail) -> None:
        self._instances = instances
        self._children = children
        self._endings = endings
        self._mail = mail

    def for_session(self, session: RegisteredSession, agents: Mapping[str, Any]) -> list[SessionMailbox]:
        """Return a session's mailboxes, including that of a handle which it released by ending."""
        boxes = self._mail.mailboxes(session, agents)
        if handle := self._released_handle(session, agents):
            boxes.append(SessionMailbox(self._mail.clients[RecipientKind.HANDLE], handle))
        return boxes

    def for_subagents(self, session: RegisteredSession) -> list[SessionMailbox]:
        """Return the mailboxes of the subagents that are in a turn. The others' mail moves to the session."""
        active = (child for child in self._children.get(session.instance, ()) if child.active)
        return [
            SessionMailbox(self._mail.clients[RecipientKind.SUBAGENT], f"{child.parent}/{child.agent_id}")
            for child in active
        ]

    def left_behind(self, session: RegisteredSession, agents: Mapping[str, Any]) -> Iterator[SessionMailbox]:
        """Yield the mailboxes that stayed here when a conversation moved to another node.

        A handle that it holds on the other host is not this node's concern.
        """
        host = self._instances.processes.host
        for box in reversed(self._mail.mailboxes(session, agents)):
            if not box.owner or Entry.find_or_empty(agents, box.owner).is_on(host):
                yield box

    def version(self, session: RegisteredSession, agents: Mapping[str, Any]) -> tuple[object, ...]:
        """Return a value that changes when one of a session's mailboxes is written or read; ``()`` if none exists."""
        versions = []
        for box in self.for_session(session, agents):
            if inbox_version := file_version(box.path):
                cursor_version = file_version(box.client.folder.cursor(box.key))
                versions.append((inbox_version, cursor_version))
        return tuple(versions)

    def waiting(self, session: RegisteredSession, agents: Mapping[str, Any]) -> tuple[int, float]:
        """Return the number of a running agent's unread messages, and the time of the first that would wake it."""
        try:
            waiting = self._mail.waiting(session, {}, agents)
        except SotbusError:  # its status reports the error, and the mailbox may hold any mail
            return 0, session.since
        if waiting is None:
            return 0, 0.0
        return waiting.count, filed_at(waiting.since)

    def _released_handle(self, session: RegisteredSession, agents: Mapping[str, Any]) -> str:
        """Return the handle that a session released by ending, if nobody has taken it since; otherwise ``""``."""
        handle = session.handle
        holders = self._instances.with_id(Entry.find_or_empty(agents, handle).instance)
        # A registered holder may have lost the name again, as a one-shot run has.
        is_free = handle not in agents or any(self._endings.has_lost_name(holder) for holder in holders)
        if not handle or not is_free:
            return ""
        has_ended = not session.process and self._endings.get(session) is not None
        if not has_ended or self._endings.has_lost_name(session):
            return ""
        return handle
