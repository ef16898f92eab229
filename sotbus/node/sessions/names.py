"""The names by which people know sessions, also after they have ended (docs/adr/0026-names-and-feed.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.comm.registry.entry import Entry

if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from sotbus.node.sessions.instances import Instances
    from sotbus.node.sessions.subagents import Children
    from sotbus.resolve.directory import RegisteredSession


def known_name(session: RegisteredSession) -> str:
    """Return the name that people know: the session's label, or else its last handle. It is ``""`` without either."""
    return session.label or session.handle


def name_or_id(session: RegisteredSession) -> str:
    """Return a session's name for a text that is read by a person."""
    return known_name(session) or str(session.instance)


def name_in_commands(session: RegisteredSession) -> str:
    """Return the word that selects a session in a command. Unlike a label, a handle is unique and needs no quotes."""
    return session.handle or session.label or str(session.instance)


class SessionNames:
    """The lookup of a session's name by its ID. It does no I/O, so any thread may use it."""

    def __init__(self, instances: Instances, children: Children) -> None:
        self._instances = instances
        self._children = children

    def of(self, key: str) -> str:
        """Return the name for a session's ID, or ``""`` if this node knows none.

        For a subagent's key, ``ID/AGENT_ID``, the name is ``SESSION/SUBAGENT``.
        """
        instance, _, agent_id = key.partition("/")
        sessions = self._instances.with_id(instance)
        if not sessions:
            return ""
        session = sessions[-1]
        name = known_name(session)
        if not (name and agent_id):
            return name
        child = self._children.find(session.instance, agent_id)
        child_name = child.name if child is not None else ""
        return f"{name}/{child_name or agent_id}"

    def of_holder(self, handle: str, agents: Mapping[str, Any]) -> str:
        """Return the name of the session that holds a handle, or ``""`` if that is the handle itself."""
        name = self.of(Entry.find_or_empty(agents, handle).instance)
        return "" if name == handle else name
