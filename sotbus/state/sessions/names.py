"""The names by which people know sessions, also after they have ended (docs/adr/0026-names-and-feed.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sotbus.folder.registry.entry import Entry
from sotbus.wire.label import is_reserved, qualify

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Mapping

    from sotbus.state.sessions.instances import Instances
    from sotbus.state.sessions.subagents import Children
    from sotbus.wire.resolve.directory import RegisteredSession


def known_name(session: RegisteredSession) -> str:
    """Return the name that people know: the session's label, or else its last handle. It is ``""`` without either."""
    return session.label or session.handle


def distinct_name(session: RegisteredSession, instances: Instances, *others: Container[str]) -> str:
    """Return :func:`known_name`, and qualify a label that could be taken for the person's or another's name.

    :param others: the names of recipients that are not among ``instances``.
    """
    label = session.label
    if not label or label == session.handle or not _is_taken(label, session, instances, others):
        return known_name(session)
    return qualify(label, session.handle, str(session.instance))


def _is_taken(label: str, session: RegisteredSession, instances: Instances, others: Iterable[Container[str]]) -> bool:
    key = label.lower()
    if is_reserved(label):
        return True
    if key == session.handle.lower():
        return False
    if is_among(label, *others):
        return True
    strangers = (other for other in instances.running() if other.instance.uuid != session.instance.uuid)
    return any(key in (other.handle.lower(), (other.label or "").lower()) for other in strangers)


def is_among(label: str, *others: Container[str]) -> bool:
    """Check whether a label, as it is or in lower case, is one of these names."""
    return any(label in names or label.lower() in names for names in others)


def name_or_id(session: RegisteredSession, instances: Instances) -> str:
    """Return a session's name for a text that is read by a person."""
    return distinct_name(session, instances) or str(session.instance)


def name_in_commands(session: RegisteredSession) -> str:
    """Return the word that selects a session in a command. Unlike a label, a handle is unique and needs no quotes."""
    return session.handle or session.label or str(session.instance)


class SessionNames:
    """The lookup of a session's name by its ID. It does no I/O, so any thread may use it."""

    def __init__(self, instances: Instances, children: Children, services: Container[str]) -> None:
        self._instances = instances
        self._children = children
        self._services = services

    def of_session(self, session: RegisteredSession, agents: Container[str] = ()) -> str:
        """Return a session's name; see :func:`distinct_name`. ``agents`` has the handles in the registry."""
        return distinct_name(session, self._instances, self._services, agents)

    def of(self, key: str, agents: Container[str] = ()) -> str:
        """Return the name for a session's ID, or ``""`` if this node knows none.

        For a subagent's key, ``ID/AGENT_ID``, the name is ``SESSION/SUBAGENT``.
        """
        instance, _, agent_id = key.partition("/")
        sessions = self._instances.with_id(instance)
        if not sessions:
            return ""
        session = sessions[-1]
        name = self.of_session(session, agents)
        if not (name and agent_id):
            return name
        child = self._children.find(session.instance, agent_id)
        child_name = child.name if child is not None else ""
        return f"{name}/{child_name or agent_id}"

    def of_holder(self, handle: str, agents: Mapping[str, Any]) -> str:
        """Return the name of the session that holds a handle, or ``""`` if that is the handle itself."""
        name = self.of(Entry.find_or_empty(agents, handle).instance, agents)
        return "" if name == handle else name
