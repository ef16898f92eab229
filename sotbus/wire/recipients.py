"""The request that lists recipients, and its result.

:mod:`sotbus.wire.operations` and :mod:`sotbus.wire.results` include them. They are declared apart, because declaring
all the others would slow down these commands (docs/adr/0002-cold-start.md).
"""

from sotbus.wire.activity import Activity
from sotbus.wire.fields import Request, Result
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.sending import Addressed, SessionStatus


class Listed(Addressed):
    """An entry in a list of recipients: a session, subagent, service or handle.

    If the entry is a handle, ``instance`` is the ID of the session that holds it. ``parked`` is true for a closed
    conversation that can be resumed. ``project`` names the folder in which the session runs, or last ran.
    ``was`` is the last handle of a closed conversation, which only its own user sees. If ``label`` is private too,
    other users see ``public_label`` in its place.

    ``to`` is the shortest address that resolves to the recipient, and is the same for a session and its handles.
    ``harness`` is the agent program, ``state`` what the session is doing, and ``summary`` its own description of that.

    ``topics`` are those of a running session or of a service. A handle has ``host`` if its session is on another host
    of the comm folder. A session has ``handle`` if its node is a guest, which lists no handles.
    """

    to: str = ""
    label: str
    public_label: str | None = None
    parked: bool
    since: float = 0.0
    busy: bool | None = None
    unread: int = 0
    unread_since: str = ""
    instance: str = ""
    project: str = ""
    was: str = ""
    harness: str = ""
    state: Activity | str = ""
    status: SessionStatus | None = None
    summary: str = ""
    topics: list[str] = []
    host: str = ""
    handle: str = ""


class NodeAnswer(Result):
    """The outcome of querying one node. ``status`` is ``ok``, or ``unreachable`` or ``timeout`` with a ``detail``.

    A hub that is ``ok`` has a ``detail`` if its other spokes are missing. ``roams`` is true for a box that is often
    offline, and ``colleague`` for another user's.
    """

    node: str
    status: QueryStatus
    detail: str = ""
    roams: bool = False
    colleague: bool = False

    def mark(self, *, roams: bool = False, colleague: bool = False) -> None:
        """Set those of these flags that are true."""
        if roams:
            self["roams"] = True
        if colleague:
            self["colleague"] = True


class Recipients(Result):
    """One page of a list of recipients. If there are linked nodes, ``nodes`` says which of them answered.

    ``omitted`` is the number of recipients that were left out because they do not have the requested status.
    ``topic`` repeats a peer's filter, so that the peer can check that it was applied.
    """

    recipients: list[Listed]
    more: bool = False
    omitted: int = 0
    nodes: list[NodeAnswer] = []
    topic: str = ""

    @classmethod
    def joined(cls, pages: "list[Recipients]") -> "Recipients":
        """Merge pages into one result. A node that failed for any page counts as failed."""
        answers = sorted(
            (answer for page in pages for answer in page.nodes), key=lambda answer: answer.status != QueryStatus.OK
        )
        whole = cls(recipients=[row for page in pages for row in page.recipients])
        if pages[-1].omitted:
            whole["omitted"] = pages[-1].omitted
        if answers:
            whole["nodes"] = list({answer.node: answer for answer in answers}.values())
        return whole


class RecipientsRequest(Request[Recipients], op="recipients"):
    """A request to list recipients, omitting the first ``skip`` of them.

    If ``node`` is given, only the recipients on the matching nodes are listed. The other fields filter the list, as
    described in :class:`sotbus.wire.listing.Filter`.
    """

    skip: int = 0
    node: str = ""
    status: str = ""
    name: str = ""
    down: bool = False
    topic: str = ""

    def may_cross(self) -> bool:
        return True
