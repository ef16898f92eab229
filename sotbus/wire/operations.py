"""One declaration for each operation of a node: its name, its request and its result (docs/protocol.md).

A payload is the same over the sockets and over links. :mod:`sotbus.wire.response` has the refusals.
"""

from sotbus.errors import BadRequest, Refused
from sotbus.text import quoted
from sotbus.wire import results
from sotbus.wire.fields import Request, Result
from sotbus.wire.message import NO_FIELDS, check_fields, check_sender

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

NOTICE = "agent.send"
"""A notification for people, with any payload; never mail."""

PROBE = "sotbus:probe"
"""The label of the throwaway sessions of ``sotbus doctor --probe``, and the prefix of their ``handle``."""


class HelloRequest(Request[results.Hello], op="hello", for_agents=False):
    """Sent by each end when a link is up. Here and in the response, ``role`` is the role that it gives the other."""

    role: str = ""


class FileRequest(Request[Result], op="comm.file", for_agents=False):
    """One message to be filed.

    :param broadcast: a copy whose ``to`` is empty in the line.
    :param message_id: the message is filed once, however often it is asked.
    :param forwarded: another node has handed it on, which happens once.
    :param offer: a hub asks every linked box, and each decides by its own registry alone.
    :param more: the other fields of the message (:data:`sotbus.wire.message.FIELDS`).
    """

    sender: str
    to: str
    text: str
    broadcast: bool = False
    message_id: str | None = None
    forwarded: bool = False
    offer: bool = False
    more: "Mapping[str, object]" = NO_FIELDS

    @classmethod
    def read(cls, payload: "Mapping[str, Any]") -> "FileRequest":
        """The request of a payload. *Errors*: BadRequest; Refused under ``bad_handle``. Nothing was filed."""
        get = payload.get
        to = get("to")
        if not isinstance(to, str):
            raise Refused(f"not a handle: {quoted(to)}", "bad_handle")
        sender, text = get("from"), get("text")
        if not isinstance(sender, str) or not isinstance(text, str):
            raise BadRequest("comm.file: 'from', 'to' and 'text' must be strings; nothing was filed")
        check_sender(sender)
        broadcast, forwarded, offer = get("broadcast", False), get("forwarded", False), get("offer", False)
        if not (isinstance(broadcast, bool) and isinstance(forwarded, bool) and isinstance(offer, bool)):
            raise BadRequest("comm.file: 'broadcast', 'forwarded' and 'offer' must be true or false; nothing was filed")
        if "sotbus" not in payload:
            return cls(sender, to, text, broadcast, None, forwarded, offer)
        more = check_fields(payload["sotbus"])
        return cls(sender, to, text, broadcast, more.pop("id", None), forwarded, offer, more)

    def payload(self) -> "dict[str, Any]":
        """What is sent. Older releases ignore ``offer`` and ``sotbus``."""
        payload: dict[str, Any] = {"from": self.sender, "to": self.to, "text": self.text, "broadcast": self.broadcast}
        if self.forwarded:
            payload["forwarded"] = True
        if self.offer:
            payload["offer"] = True
        if self.message_id is not None or self.more:
            payload["sotbus"] = {**self.more} if self.message_id is None else {"id": self.message_id, **self.more}
        return payload

    def attested_by(self, node: str | None, relays: "Callable[[str], bool]" = lambda _: False) -> "FileRequest":
        """The same message without an origin that its caller cannot attest: only a sender's own node knows who it is.

        :param node: the node that has sent the request, None for a session.
        :param relays: whether that node may speak for another one.
        """
        origin = self.more.get("origin")
        if origin is None or (isinstance(origin, dict) and (origin["node"] == node or relays(origin["node"]))):
            return self
        return self.replace(more={key: value for key, value in self.more.items() if key != "origin"})


class JoinRequest(Request[Result], op="agent.join", for_agents=False):
    """Declares the handle of a row's session; with an empty ``workspace_id``, asks whether a handle is free.

    :param own_row: the row that the node gave to the session that asks, whose handle is not another's.
    """

    workspace_id: str
    handle: str
    own_row: str = ""

    @classmethod
    def read(cls, payload: "Mapping[str, Any]") -> "JoinRequest":
        """The request of a payload. *Errors*: BadRequest."""
        workspace_id, handle = payload.get("workspace_id"), payload.get("handle")
        if not isinstance(workspace_id, str) or not isinstance(handle, str):
            raise BadRequest("agent.join: 'workspace_id' and 'handle' must be strings")
        more = payload.get("sotbus")
        own_row = more.get("row") if isinstance(more, dict) else None
        return cls(workspace_id, handle, own_row if isinstance(own_row, str) else "")

    def payload(self) -> "dict[str, Any]":
        """What is sent. Other daemons ignore ``sotbus``."""
        payload: dict[str, Any] = {"workspace_id": self.workspace_id, "handle": self.handle}
        if self.own_row:
            payload["sotbus"] = {"row": self.own_row}
        return payload


class RowRequest(Request[results.Row], op="sotbus.row", for_agents=False):
    """Asks for a row for a process of this box, by its id and start tick: its handle is live while it lives."""

    pid: int
    start: int


class StatusRequest(Request[results.Status], op="sotbus.status", for_agents=False):
    """The node's state, for ``sotbus node``."""


class WakesRequest(Request[results.Wakes], op="sotbus.wakes", for_agents=False):
    """Whether each live agent could be woken, for ``sotbus doctor``."""


class PeersRequest(Request[results.Peers], op="sotbus.peers", for_agents=False):
    """Contacts every peer, or those that ``node`` selects, for ``sotbus peers``."""

    node: str = ""

    def may_cross(self) -> bool:
        return True


class OverviewRequest(Request[results.Overview], op="sotbus.overview", for_agents=False):
    """What ``sotbus top`` shows, with the sessions from the ``skip``-th on."""

    skip: int = 0

    def may_cross(self) -> bool:
        return True


class HistoryRequest(Request[results.History], op="history"):
    """The latest messages to and from a local row of the overview. No cursor moves."""

    address: str


class RegisterRequest(Request[results.Registered], op="register"):
    """A session says who it is.

    ``pid`` and ``start`` name the process whose life is the session's: the caller, an ancestor or a child of it; by
    default the nearest harness above the caller. A ``label`` or ``handle`` that is missing stays as it is.
    """

    harness: str = ""
    conversation: str = ""
    label: str | None = None
    handle: str | None = None
    cwd: str = ""
    pid: int = 0
    start: int = 0


class SyncRequest(Request[Result], op="sync"):
    """The session record with this ``key`` has changed."""

    key: str


class ReleaseRequest(Request[Result], op="release"):
    """The caller's session ends for good. ``ended`` is ``released``, or ``closed`` where its harness says so."""

    ended: str = "released"


class EndProbeRequest(Request[Result], op="end_probe"):
    """Removes the calling process's probe sessions (:data:`PROBE`), with their mail."""


class ServiceRequest(Request[results.Services], op="service"):
    """``action`` is ``register``, ``release`` or ``list``; the process is named as in :class:`RegisterRequest`.

    With ``token`` the service is whoever shows the new token of the response, over HTTP, also without a process.
    """

    action: str
    name: str = ""
    pid: int = 0
    start: int = 0
    token: bool = False


class BindRequest(Request[results.Bound], op="bind"):
    """A subagent of the caller's session can be written to, by its harness's ID of it and by a ``name``."""

    agent_id: str
    name: str = ""


class TurnRequest(Request[results.Bound], op="turn"):
    """A subagent's turn has begun or is over: ``action`` is ``begin`` or ``end``. The first one also binds it."""

    action: str
    agent_id: str
    name: str = ""


class ToolRequest(Request[Result], op="tool"):
    """``action`` is ``begin`` or ``end``: for as long, what is sent under this ``id`` of a tool use is a subagent's."""

    action: str
    id: str
    agent_id: str = ""


class SendRequest(Request[results.SendResult], op="send"):
    """A text for an address. Under one ``id`` or one ``key`` it is filed once, however often it is asked.

    It comes from the caller's session, or from the subagent of it that ``child`` names, or that uses the ``tool`` with
    this ID. With ``re``, the ID of a message that the caller has got, it is a reply: ``to`` is empty then.

    After ``expires_s`` seconds it is old news; 0 for never. A ``quiet`` one neither wakes nor holds anybody.
    """

    to: str
    text: str
    id: str | None = None
    key: str | None = None
    child: str = ""
    tool: str = ""
    re: str = ""
    expires_s: int = 0
    quiet: bool = False

    def may_cross(self) -> bool:
        return not self.to.startswith("@")


class RecipientsRequest(Request[results.Recipients], op="recipients"):
    """Whom a text can be sent to, from the ``skip``-th on; of the nodes that ``node`` selects, if it is given.

    ``status`` and ``name`` are a :class:`sotbus.wire.listing.Filter`.
    """

    skip: int = 0
    node: str = ""
    status: str = ""
    name: str = ""

    def may_cross(self) -> bool:
        return True


class ResolveRequest(Request[results.Resolved], op="resolve"):
    """Which recipient an address names; nothing is sent."""

    to: str

    def may_cross(self) -> bool:
        return not self.to.startswith("@")


class MessageRequest(Request[results.Receipt], op="message"):
    """What became of a message that the caller has sent, or got."""

    id: str


class AckRequest(Request[results.Acknowledged], op="ack"):
    """The caller, or the subagent of it that ``child`` names, has seen to messages that it has got."""

    ids: list[str]
    note: str = ""
    child: str = ""


class RepliesRequest(Request[results.Replies], op="replies"):
    """The replies to a message that the caller has sent, after the one with the ID ``after``.

    :param wait_s: how long the node waits for one if there is none yet.
    """

    id: str
    after: str = ""
    wait_s: float = 0


class FirstReplyRequest(Request[results.FirstReply], op="first_reply"):
    """The first reply to a message that the caller has sent. The node waits up to ``wait_s`` seconds for it."""

    id: str
    wait_s: float = 0


class MailRequest(Request[results.Messages], op="mail"):
    """The caller's mail, for a service that does not read its mailbox's file itself.

    :param after: the position of the last message that it has. The cursor moves there. By default, what is unread.
    :param peek: leave the cursor where it is.
    """

    after: str = ""
    peek: bool = False


class WaitRequest(Request[results.Woken], op="wait"):
    """The caller waits until its session is to wake."""


class NodeRequest(Request[results.Node], op="node"):
    """Which node this is."""


class ThreadRequest(Request[results.Thread], op="thread"):
    """The messages of the thread that the message with this ``id`` belongs to, from the ``skip``-th on."""

    id: str
    skip: int = 0


class MuteRequest(Request[results.Mutes], op="mute"):
    """``action`` is ``add``, ``remove`` or ``list``: from whom the caller takes no mail.

    :param for_s: for how many seconds; 0 until it is removed.
    """

    action: str
    address: str = ""
    for_s: int = 0


class PruneRequest(Request[results.Pruned], op="prune"):
    """One page of ``sotbus prune --ended``, for the sessions that have not been seen for ``older_s`` seconds.

    :param folder: the caller's comm folder, which must be the node's.
    :param apply: remove it, instead of only counting.
    :param unread: also remove mailboxes with unread mail.
    :param after: the ``next`` of the page before.
    """

    folder: str
    older_s: float
    apply: bool = False
    unread: bool = False
    after: str = ""
