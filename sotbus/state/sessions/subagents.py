"""The subagents of this node's sessions, their turns, and the tool uses that belong to them.

A turn is tied to the process that ran the session when the turn began. It therefore ends with that process, even if
no hook reports the end.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from sotbus.errors import BadRequest, Busy
from sotbus.machine.processes import ProcessId
from sotbus.machine.text import quoted
from sotbus.wire.address import MAX_CHILD_BYTES, Instance, is_child
from sotbus.wire.resolve.directory import Child, children_named
from sotbus.wire.resolve.errors import NotFound

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable

    from sotbus.state.sessions.instances import Instances
    from sotbus.state.store.store import Store
    from sotbus.wire.resolve.directory import RegisteredSession

MAX_CHILDREN = 1000
"""Maximum number of subagents per session. Beyond it, the subagent that has been idle longest is forgotten."""

MAX_TOOL_USES = 1000
"""Maximum number of tool calls per session for which the node remembers the calling subagent.

Beyond it, the oldest call is forgotten, and its messages count as sent by the session itself.
"""

MAX_TOOL_ID = 256
"""Maximum length of a tool use ID, in characters."""

NO_TURN = ProcessId(0, 0, "", "")

_COLUMNS = "uuid, fork, agent_id, name, pid, start, pidns, boot, since"


@dataclass(frozen=True)
class StoredSubagent:
    """A subagent as the store keeps it.

    :param process: the process that runs its current turn, or ``NO_TURN``.
    :param since: when it was bound, or its last turn began or ended, in seconds since the epoch.
    """

    parent: Instance
    agent_id: str
    name: str
    process: ProcessId
    since: float


class Children(Mapping[Instance, tuple[Child, ...]]):
    """The subagents, keyed by parent session. Thread-safe; changes are serialized and block on the disk.

    *Durability*: a change is synced when its method returns. Tool uses are in memory alone.
    *Errors*: every method that makes a change may raise StoreError; nothing has changed.
    """

    def __init__(self, instances: Instances, store: Store, clock: Callable[[], float]) -> None:
        self._instances = instances
        self._store = store
        self._clock = clock
        self._mutex = threading.Lock()
        self._bound: dict[Instance, dict[str, StoredSubagent]] = {}
        self._tools: dict[Instance, OrderedDict[str, str]] = {}

    def __repr__(self) -> str:
        return f"<Children of {len(self._bound)} sessions>"

    def __getitem__(self, parent: Instance) -> tuple[Child, ...]:
        return tuple(self._child(subagent) for subagent in tuple(self._bound[parent].values()))

    def __iter__(self) -> Iterator[Instance]:
        return iter(tuple(self._bound))

    def __len__(self) -> int:
        return len(self._bound)

    def load(self) -> None:
        """Load the subagents from the store. *Errors*: StoreError."""
        with self._mutex:
            for uuid, fork, agent_id, name, *process, since in self._store.read(
                f"SELECT {_COLUMNS} FROM children ORDER BY since"
            ):
                parent = Instance(uuid, fork)
                bound = StoredSubagent(parent, agent_id, name, ProcessId(*process), since)
                self._bound.setdefault(parent, {})[agent_id] = bound

    def find(self, parent: Instance, agent_id: str) -> Child | None:
        """Return the subagent of ``parent`` with this ID, or None if it is not registered."""
        subagent = self._bound.get(parent, {}).get(agent_id)
        return self._child(subagent) if subagent is not None else None

    def named(self, parent: Instance, text: str) -> list[Child]:
        """Return the subagents of a parent that match an ID or a name; see :func:`children_named`."""
        subagent = self.find(parent, text)
        return [subagent] if subagent is not None else children_named(self.get(parent, ()), text)

    def bind(self, parent: Instance, agent_id: str, name: str = "") -> Child:
        """Register a subagent of a session under the ID that the agent program gave it, with an optional name.

        :param name: ``""`` keeps the current name.

        *Errors*: BadRequest for an invalid ID or name; Busy if the session is at its limit and no subagent is idle.
        """
        with self._mutex:
            return self._child(self._save(self._named(parent, agent_id, name)))

    def begin(self, session: RegisteredSession, agent_id: str, name: str = "") -> Child:
        """Record that a subagent has started a turn, registering it first if necessary. *Errors*: see :meth:`bind`."""
        with self._mutex:
            there = self._named(session.instance, agent_id, name)
            return self._child(self._save(replace(there, process=session.process or NO_TURN)))

    def end(self, parent: Instance, agent_id: str) -> Child | None:
        """Record that a subagent's turn has ended, and forget its tool calls.

        Return the subagent, or None if it is not registered.
        """
        with self._mutex:
            there = self._bound.get(parent, {}).get(agent_id)
            if there is None:
                return None
            tools = self._tools.get(parent, OrderedDict())
            for tool in [tool for tool, user in tools.items() if user == agent_id]:
                del tools[tool]
            if not tools:
                self._tools.pop(parent, None)
            return self._child(self._save(replace(there, process=NO_TURN)) if there.process != NO_TURN else there)

    def end_lost(self) -> list[Child]:
        """End the turns that are still open although their session has ended, and return those subagents."""
        with self._mutex:
            several = [subagent for children in self._bound.values() for subagent in children.values()]
            lost = [subagent for subagent in several if subagent.process != NO_TURN and not self._has_turn(subagent)]
            for subagent in lost:
                self._tools.pop(subagent.parent, None)
            return [self._child(self._save(replace(subagent, process=NO_TURN))) for subagent in lost]

    def forget(self) -> None:
        """Remove the subagents of sessions that the node has forgotten."""
        with self._mutex:
            gone = [parent for parent in self._bound if not self._instances.with_id(parent)]
            keys = [(parent.uuid, parent.fork) for parent in gone]
            sql = "DELETE FROM children WHERE uuid = ? AND fork = ?"
            if keys:
                self._store.change(lambda database: database.executemany(sql, keys))
            for parent in gone:
                del self._bound[parent]
                self._tools.pop(parent, None)

    def begin_tool(self, parent: Instance, tool: str, agent_id: str) -> None:
        """Record that a subagent is making the tool call with the ID ``tool``. No I/O.

        Messages that are sent with that ID then count as the subagent's.

        *Errors*: BadRequest for an invalid ID; NotFound if the subagent is not in a turn.
        """
        if not (tool.isprintable() and 0 < len(tool) <= MAX_TOOL_ID):
            raise BadRequest(f"a tool use ID must be 1 to {MAX_TOOL_ID} printable characters, not {quoted(tool)}")
        with self._mutex:
            child = self.find(parent, agent_id)
            if child is None or not child.active:
                raise NotFound(
                    f"the subagent {quoted(agent_id)} of {parent} is not in a turn", hint="begin its turn first"
                )
            tools = self._tools.setdefault(parent, OrderedDict())
            tools[tool] = agent_id
            if len(tools) > MAX_TOOL_USES:
                tools.popitem(last=False)

    def end_tool(self, parent: Instance, tool: str) -> None:
        """Forget a tool use that has finished. No I/O."""
        with self._mutex:
            self._tools.get(parent, OrderedDict()).pop(tool, None)

    def user_of(self, parent: Instance, tool: str) -> Child | None:
        """Return the subagent that made the tool call with the ID ``tool``.

        Return None if no subagent is recorded for it. The call then counts as the parent session's.
        """
        agent_id = self._tools.get(parent, OrderedDict()).get(tool)
        return self.find(parent, agent_id) if agent_id is not None else None

    def _has_turn(self, subagent: StoredSubagent) -> bool:
        if subagent.process == NO_TURN:
            return False
        running = (
            session for session in self._instances.with_id(subagent.parent) if session.process == subagent.process
        )
        return any(map(self._instances.is_live, running))

    def _child(self, subagent: StoredSubagent) -> Child:
        return Child(subagent.parent, subagent.name, subagent.agent_id, self._has_turn(subagent))

    # ---- under the mutex

    def _named(self, parent: Instance, agent_id: str, name: str) -> StoredSubagent:
        """Validate a subagent's ID and name, and return the new or renamed subagent without saving it.

        *Errors*: BadRequest.
        """
        for text in (agent_id, name or agent_id):
            if not is_child(text):
                raise BadRequest(
                    f"invalid subagent ID or name: {quoted(text)}",
                    hint=f"use 1 to {MAX_CHILD_BYTES} bytes without /, @, control characters or surrounding spaces",
                )
        there = self._bound.get(parent, {}).get(agent_id)
        if there is None:
            return StoredSubagent(parent, agent_id, name, NO_TURN, 0.0)
        return replace(there, name=name or there.name)

    def _save(self, new: StoredSubagent) -> StoredSubagent:
        """Save a subagent to the store and then to memory, unless it is unchanged."""
        children = self._bound.get(new.parent, {})
        if children.get(new.agent_id) == new:
            return new
        new = replace(new, since=self._clock())
        oldest = self._oldest_idle(new.parent) if new.agent_id not in children else None
        row = (new.parent.uuid, new.parent.fork, new.agent_id, new.name, *new.process, new.since)

        def write(database: sqlite3.Connection) -> None:
            marks = ", ".join("?" * len(row))
            database.execute(f"INSERT OR REPLACE INTO children ({_COLUMNS}) VALUES ({marks})", row)
            if oldest is not None:
                key = (new.parent.uuid, new.parent.fork, oldest)
                database.execute("DELETE FROM children WHERE uuid = ? AND fork = ? AND agent_id = ?", key)

        self._store.change(write)
        self._bound[new.parent] = {**children, new.agent_id: new}
        if oldest is not None:
            del self._bound[new.parent][oldest]
        return new

    def _oldest_idle(self, parent: Instance) -> str | None:
        """Return the ID of the session's longest-idle subagent, which is to be evicted to make room for a new one.

        Return None if the session has fewer than ``MAX_CHILDREN`` subagents.

        *Errors*: Busy if it is at that limit and no subagent is idle.
        """
        children = self._bound.get(parent, {})
        if len(children) < MAX_CHILDREN:
            return None
        idle = [subagent for subagent in children.values() if not self._has_turn(subagent)]
        if not idle:
            raise Busy(f"{parent} has too many active subagents ({len(children)}); nothing was bound")
        return min(idle, key=lambda subagent: subagent.since).agent_id
