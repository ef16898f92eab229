"""The snapshot of one node's recipients that an address is resolved against.

The node fills it from its store, the registry and the process table; tests fill it by hand. Its only I/O is in the
``is_live`` callback.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from sotbus.wire.actions import Farewell
from sotbus.wire.address import Instance, Name
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from sotbus.machine.processes import ProcessId


@dataclass(frozen=True)
class RegisteredSession:
    """A session that has registered with this node, whether or not it is still running.

    :param label: a name that the session chose and can be addressed by, normalised with
        :func:`sotbus.wire.label.clean`.
    :param ended: set if the session has ended for good.
    :param native: the agent program's own ID for the conversation if that ID is not a UUID, otherwise ``""``.
    :param handle: the session's most recent handle. A session without a label is displayed under this handle, for as
        long as it still holds the handle.
    :param process: the session's process; None once the node has recorded that the session is no longer running.
    :param shared: whether that process also runs other conversations.
    :param pin: see :attr:`sotbus.client.session.session.Session.pin`. A process runs a separate session for each pin.
    :param since: when the session first registered, in seconds since the epoch.
    :param seen: when the session last made a request to the node, in seconds since the epoch.
    :param has_private_label: the label was taken from the conversation's name, so other users must not learn it.
    """

    instance: Instance
    harness: str
    label: str | None = None
    ended: Farewell = Farewell.NONE
    native: str = ""
    handle: str = ""
    cwd: str = ""
    process: ProcessId | None = None
    shared: bool = False
    since: float = 0.0
    seen: float = 0.0
    pin: str = ""
    has_private_label: bool = False

    @property
    def key(self) -> tuple[Instance, str]:
        """The session's unique key: its ID and its harness (agent program), since two programs may run the same ID."""
        return self.instance, self.harness

    @property
    def is_named_bus(self) -> bool:
        """Whether this is a program's named bus, and so neither an agent nor a terminal."""
        return self.shared and not self.harness

    @property
    def conversation(self) -> str:
        """The ID by which the harness (the agent program) knows the conversation."""
        return self.native or self.instance.uuid


@dataclass(frozen=True)
class ServiceStatus:
    """A service. ``up`` is true while its process runs and has not stopped serving, or while it has a token for HTTP.

    :param is_stopped: true if it is down only because its program has stopped serving. It still accepts mail then.
    """

    name: str
    up: bool
    is_stopped: bool = False
    is_paused: bool = False

    @property
    def is_live(self) -> bool:
        return self.up or self.is_stopped


class Claim(NamedTuple):
    """A recipient that an address might refer to, with its node and whether it is running.

    A recipient that is neither ``live`` nor ``parked`` keeps its name, but accepts no mail.

    :param parked: true if the recipient is not running, but its mail is queued: its conversation can be resumed, or it
        is the handle of a terminal or program that was seen a few minutes ago.
    :param dead: the ID of the session that held this handle, if its process is known to have exited; otherwise None. It
        is set only for this node's own handles.
    :param is_up: for a handle that is marked as a service, whether its program runs; otherwise None.
    :param instance: for a handle that is not running or is another node's, the ID of its session if that is known.
    """

    kind: RecipientKind
    recipient: Instance | Name
    node: str
    live: bool
    parked: bool = False
    label: str = ""
    harness: str = ""
    dead: Instance | None = None
    is_up: bool | None = None
    instance: str = ""


@dataclass(frozen=True)
class Child:
    """A subagent of a session; ``active`` is true during its turn."""

    parent: Instance
    name: str
    agent_id: str
    active: bool = False


def children_named(bound: Sequence[Child], text: str) -> list[Child]:
    """Return the subagents that match an ID or a name. IDs win over names, and active subagents over idle ones."""
    found = [child for child in bound if child.agent_id == text] or [child for child in bound if child.name == text]
    return [child for child in found if child.active] or found


@dataclass(frozen=True)
class Directory:
    """A snapshot of one node's recipients, indexed by ID, label and name.

    :param node: the node's canonical name.
    :param sessions: lists of sessions, by their conversation's UUID in lower case. A list has several sessions if
        several processes run that conversation.
    :param labels: the same sessions, by the name (label) that each has chosen.
    :param services: the services by their lower-case names.
    :param children: the subagents by the ID of their parent session.
    :param parkable: the names of the agent programs that can resume a closed conversation. Mail to such a conversation
        is queued.
    :param is_live: checks whether a session's process is running. It is called during resolution, and its result is
        never cached.
    :param is_moving: checks whether the session with an ID has ended, and a copy is about to replace it.
    """

    node: str
    is_live: Callable[[RegisteredSession], bool]
    sessions: Mapping[str, Sequence[RegisteredSession]] = field(default_factory=dict)
    labels: Mapping[str, Sequence[RegisteredSession]] = field(default_factory=dict)
    services: Mapping[str, ServiceStatus] = field(default_factory=dict)
    handles: Mapping[str, Claim] = field(default_factory=dict)
    children: Mapping[Instance, Sequence[Child]] = field(default_factory=dict)
    parkable: frozenset[str] = frozenset()
    is_moving: Callable[[str], bool] = lambda _: False
