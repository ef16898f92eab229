"""The requests that a session's hooks and ``sotbus ack`` make, and their results.

:mod:`sotbus.wire.operations` and :mod:`sotbus.wire.results` include them. They are declared apart, because declaring
all the others would slow down these commands (docs/adr/0002-cold-start.md).
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Any

from sotbus.errors import BadRequest
from sotbus.wire.fields import Request, Result


class Row(Result):
    workspace_id: str


class WaitEnd(StrEnum):
    """The reason why a watcher's wait has ended."""

    WOKEN = "woken"  # mail has arrived
    REPLACED = "replaced"  # by a newer watcher
    ENDED = "ended"


class Woken(Result):
    why: WaitEnd


class Registered(Result):
    id: str
    address: str


class ProcessState(Result):
    """Whether a process is running. ``runs`` is None if the node cannot see its PID namespace."""

    runs: bool | None = None


class Acknowledged(Result):
    """The IDs of the acknowledged messages."""

    ids: list[str]


class JoinRequest(Request[Result], op="agent.join", for_agents=False):
    """A request to assign a handle to a session, or only to check that the handle is free.

    The session must be one whose process the node watches (see :class:`RowRequest`). sot-comm calls such a session a
    row.

    :param workspace_id: the node's ID for that session, or ``""`` to only check the handle.
    :param own_row: the caller's own ``workspace_id``, for the check. A handle that the caller already holds counts as
        free.
    """

    workspace_id: str
    handle: str
    own_row: str = ""

    @classmethod
    def read(cls, payload: Mapping[str, Any]) -> "JoinRequest":
        """Parse a request's payload. *Errors*: BadRequest."""
        workspace_id, handle = payload.get("workspace_id"), payload.get("handle")
        if not isinstance(workspace_id, str) or not isinstance(handle, str):
            raise BadRequest("agent.join: 'workspace_id' and 'handle' must be strings")
        more = payload.get("sotbus")
        own_row = more.get("row") if isinstance(more, dict) else None
        return cls(workspace_id, handle, own_row if isinstance(own_row, str) else "")

    def payload(self) -> dict[str, Any]:
        """Return the payload to send.

        ``own_row`` is sent under the key ``sotbus``, which other implementations of the sot-comm protocol ignore.
        """
        payload: dict[str, Any] = {"workspace_id": self.workspace_id, "handle": self.handle}
        if self.own_row:
            payload["sotbus"] = {"row": self.own_row}
        return payload


class RowRequest(Request[Row], op="sotbus.row", for_agents=False):
    """A request that the node watch a local process, and keep its session's handle live until the process exits.

    ``start`` is the start time of process ``pid``, in clock ticks. The result has ``workspace_id``, the node's ID for
    the session. The sot-comm specification calls such a session a row.
    """

    pid: int
    start: int


class RegisterRequest(Request[Registered], op="register"):
    """A request to register the caller's session with the node.

    The session lasts as long as one process, identified by ``pid`` and its start time ``start``. That process must be
    the caller, or an ancestor or descendant of the caller. By default it is the nearest ancestor that is an agent
    program. An omitted ``label`` or ``handle`` is left unchanged.
    """

    harness: str = ""
    conversation: str = ""
    label: str | None = None
    handle: str | None = None
    cwd: str = ""
    pid: int = 0
    start: int = 0


class SyncRequest(Request[Result], op="sync"):
    """A request that the node read a session's record file now, instead of at its next periodic check.

    In that file, a session keeps its own ID, handles and activity. ``key`` identifies the file.
    """

    key: str


class ProcessRequest(Request[ProcessState], op="process"):
    """A request to check whether a process of this host runs, from a caller that cannot see its PID namespace."""

    pid: int
    start: int
    pidns: str


class AckRequest(Request[Acknowledged], op="ack"):
    """A request to acknowledge received messages, all or none, as the caller or as its subagent ``child``."""

    ids: list[str]
    note: str = ""
    child: str = ""


class WaitRequest(Request[Woken], op="wait"):
    """A request that waits until the caller's session should be woken.

    The node also answers if a newer such request replaces this one, or if the session or the node ends.
    """
