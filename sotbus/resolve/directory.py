"""Who is known on one node: the snapshot that an address is resolved against.

The node fills it from its store, the registry and the processes; tests fill it by hand. It does no I/O but for
``is_live``, which the node gives it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from sotbus.address import Instance


@dataclass(frozen=True)
class Session:
    """An instance that was seen here.

    :param label: as :func:`sotbus.label.clean` returned it.
    :param ended: ``closed`` or ``released`` where its harness said so, else ``""``.
    """

    instance: Instance
    harness: str
    label: str | None = None
    ended: str = ""


@dataclass(frozen=True)
class Service:
    """A registered name; ``up`` while a process holds it."""

    name: str
    up: bool


@dataclass(frozen=True)
class Handle:
    """A name of the registry. ``parked`` where it is not live and its session can be taken up again.

    ``dead`` is its session's ID if the session is an agent's, and the node knows that its process has ended.
    """

    name: str
    live: bool
    parked: bool = False
    dead: Instance | None = None


@dataclass(frozen=True)
class Child:
    """A subagent that is bound under its parent. ``active`` while it has a turn."""

    parent: Instance
    name: str
    agent_id: str
    active: bool = False


def children_named(bound: Sequence[Child], text: str) -> list[Child]:
    """The subagents that a text may mean. An ID outranks a name, and a subagent in a turn outranks its namesakes."""
    found = [child for child in bound if child.agent_id == text] or [child for child in bound if child.name == text]
    return [child for child in found if child.active] or found


@dataclass(frozen=True)
class Directory:
    """What one node knows at one moment, indexed by what a text may name.

    :param node: the node's canonical name.
    :param sessions: by conversation UUID, in lower case; forks are sessions of their own.
    :param labels: the same sessions by label.
    :param services: by name in lower case.
    :param children: by parent.
    :param parkable: the harnesses whose closed conversations can be resumed, so that mail for them waits.
    :param is_live: whether a session's process runs now; asked when a session is chosen, never remembered.
    """

    node: str
    is_live: Callable[[Session], bool]
    sessions: Mapping[str, Sequence[Session]] = field(default_factory=dict)
    labels: Mapping[str, Sequence[Session]] = field(default_factory=dict)
    services: Mapping[str, Service] = field(default_factory=dict)
    handles: Mapping[str, Handle] = field(default_factory=dict)
    children: Mapping[Instance, Sequence[Child]] = field(default_factory=dict)
    parkable: frozenset[str] = frozenset()
