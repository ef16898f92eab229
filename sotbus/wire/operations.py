"""The declaration of each node operation: its name, its request and its result (docs/protocol.md).

Payloads are the same on sockets and on links. Error responses are in :mod:`sotbus.wire.response`.
"""

from collections.abc import Callable, Mapping
from dataclasses import field, replace
from typing import Any

from sotbus.errors import BadRequest, Refused
from sotbus.machine.text import quoted
from sotbus.wire import results
from sotbus.wire.actions import Boundary, Farewell, MuteAction, PauseAction, ServiceAction
from sotbus.wire.fields import Request, Result
from sotbus.wire.message import check_sender
from sotbus.wire.message_fields import check_fields
from sotbus.wire.recipients import RecipientsRequest as RecipientsRequest
from sotbus.wire.sending import DescribeRequest as DescribeRequest
from sotbus.wire.sending import NameRequest as NameRequest
from sotbus.wire.sending import SendRequest as SendRequest
from sotbus.wire.session_operations import AckRequest as AckRequest
from sotbus.wire.session_operations import JoinRequest as JoinRequest
from sotbus.wire.session_operations import ProcessRequest as ProcessRequest
from sotbus.wire.session_operations import RegisterRequest as RegisterRequest
from sotbus.wire.session_operations import RowRequest as RowRequest
from sotbus.wire.session_operations import SyncRequest as SyncRequest
from sotbus.wire.session_operations import WaitRequest as WaitRequest

NOTICE = "agent.send"
"""The name of the operation that sends a notification to people. It takes any payload and is never stored as mail."""

PROBE = "sotbus:probe"
"""The label of the temporary test sessions that ``sotbus doctor --probe`` creates. Their handles begin with it too."""

MUTUAL_ASK = "mutual_ask"
"""The error code that ends a wait for a reply from a session that is itself waiting for the caller's reply."""


class HelloRequest(Request[results.Hello], op="hello", for_agents=False):
    """The greeting that each of two linked nodes sends when their link comes up.

    ``role`` is the role that the sending node has configured for the receiving node. For example, ``hub`` means that
    the receiving node forwards mail between the user's machines.
    """

    role: str = ""


class FileRequest(Request[Result], op="comm.file", for_agents=False, is_mail=True):
    """A request to append one message to a handle's inbox.

    :param broadcast: the message is a broadcast copy, stored with an empty ``to``.
    :param message_id: makes retries safe: a message with this ID is filed only once.
    :param forwarded: another node has forwarded the message, so it must not be forwarded again.
    :param offer: the forwarding node does not know which machine has the handle, so it sends this request to all of its
        linked machines. Each files the message only if the handle is in its own registry (list of handles).
    :param more: the message's other fields (:data:`sotbus.wire.message_fields.FIELDS`).
    :param others: for an offer, the hosts of the other boxes that get it. Some of them may share a registry, so a box
        leaves the message to the one on which the handle's session runs.
    """

    sender: str
    to: str
    text: str
    broadcast: bool = False
    message_id: str | None = None
    forwarded: bool = False
    offer: bool = False
    more: Mapping[str, object] = field(default_factory=dict)
    others: tuple[str, ...] = ()

    @classmethod
    def read(cls, payload: Mapping[str, Any]) -> "FileRequest":
        """Parse a request's payload. *Errors*: BadRequest; Refused with the code ``bad_handle``."""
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
            request = cls(sender, to, text, broadcast, None, forwarded, offer)
        else:
            more = check_fields(payload["sotbus"])
            request = cls(sender, to, text, broadcast, more.pop("id", None), forwarded, offer, more)
        if offer and isinstance(others := get("others"), list):
            request.others = tuple(host for host in others if isinstance(host, str))
        return request

    def payload(self) -> dict[str, Any]:
        payload: dict[str, Any] = {"from": self.sender, "to": self.to, "text": self.text, "broadcast": self.broadcast}
        if self.forwarded:
            payload["forwarded"] = True
        if self.offer:
            payload["offer"] = True
        if self.others:
            payload["others"] = [*self.others]
        if self.message_id is not None or self.more:
            payload["sotbus"] = {**self.more} if self.message_id is None else {"id": self.message_id, **self.more}
        return payload

    def attested_by(self, node: str | None, relays: Callable[[str], bool] = lambda _: False) -> "FileRequest":
        """Return this request, without its ``origin`` (the sender's identity) if that cannot be trusted.

        Only a sender's own node knows who the sender is. So ``origin`` is kept only if the request came from the node
        that ``origin`` names, or from a node that may relay that node's messages.

        :param node: the node that the request came from, or None if it came directly from a session.
        :param relays: takes the name of another node, and returns whether ``node`` may relay its messages.
        """
        origin = self.more.get("origin")
        if origin is None or (isinstance(origin, dict) and (origin["node"] == node or relays(origin["node"]))):
            return self
        return replace(self, more={key: value for key, value in self.more.items() if key not in ("origin", "notice")})


class StatusRequest(Request[results.DaemonStatus], op="sotbus.status", for_agents=False):
    """A request for the node's status, for ``sotbus node``."""


class ReloadRequest(Request[Result], op="sotbus.reload", for_agents=False):
    """A request to apply the peers file, the key and ``[link]``. The response says that no former right is in use."""


class WakesRequest(Request[results.Wakes], op="sotbus.wakes", for_agents=False):
    """A request to check whether each live agent could be woken, for ``sotbus doctor``."""


class NotifyRequest(Request[results.Notifiers], op="sotbus.notify", for_agents=False):
    """A request for the state of the wakers that notify the person.

    :param test: first send a test notification through each of them.
    """

    test: bool = False


class PeersRequest(Request[results.Peers], op="sotbus.peers", for_agents=False):
    """A request to contact the linked nodes and report their state, for ``sotbus peers``.

    If ``node`` is given, only the matching nodes are contacted.
    """

    node: str = ""

    def may_cross(self) -> bool:
        return True


class OverviewRequest(Request[results.Overview], op="sotbus.overview", for_agents=False):
    """A request for the data that ``sotbus top`` shows, omitting the first ``skip`` sessions."""

    skip: int = 0

    def may_cross(self) -> bool:
        return True


class HistoryRequest(Request[results.HistoryPage], op="history"):
    """A request for the latest messages to and from a session on this machine. It marks nothing as read."""

    address: str


class ReleaseRequest(Request[Result], op="release"):
    """A request to end the caller's session permanently.

    ``ended`` is ``closed`` if the agent program reported that it closed the conversation, and otherwise ``released``.
    """

    ended: Farewell = Farewell.RELEASED


class EndProbeRequest(Request[Result], op="end_probe"):
    """A request to remove the test sessions that ``sotbus doctor --probe`` created, and their mail.

    Only the calling process's test sessions are removed.
    """


class ServiceRequest(Request[results.Services], op="service"):
    """A request to ``register``, ``release`` or ``list`` services, according to ``action``.

    A service is a program that receives mail under a fixed ``name``. ``pid`` and ``start`` identify its process, as in
    :class:`RegisterRequest`. If ``token`` is true, no process is needed: the response contains a new token, and any
    HTTP client that presents it acts as the service.
    """

    action: ServiceAction
    name: str = ""
    pid: int = 0
    start: int = 0
    token: bool = False


class BindRequest(Request[results.Bound], op="bind"):
    """A request to make a subagent of the caller's session addressable by its ``agent_id`` and by ``name``."""

    agent_id: str
    name: str = ""


class TurnRequest(Request[results.Bound], op="turn"):
    """A notification that a subagent starts or stops working on a turn (``action`` is ``begin`` or ``end``).

    ``begin`` also gives the subagent an address if it has none yet, as :class:`BindRequest` does.
    Repeating a request has no effect. A turn also ends with its session's process.
    """

    action: Boundary
    agent_id: str
    name: str = ""


class ToolRequest(Request[Result], op="tool"):
    """A notification that a subagent's tool use begins or ends (``action`` is ``begin`` or ``end``).

    In between, messages sent with this tool use's ``id`` are attributed to the subagent.
    """

    action: Boundary
    id: str
    agent_id: str = ""


class HeldRequest(Request[results.HeldPage], op="held"):
    """A request to list the mail that waits for other nodes, or for ``node``. ``after`` is the last page's ``next``."""

    node: str = ""
    after: int = 0


class CancelHeldRequest(Request[results.HeldPage], op="cancel_held"):
    """A request to return the held message ``id`` to its sender, or with ``everything`` one page of held messages.

    :param node: only mail for this node.
    """

    id: str = ""
    everything: bool = False
    node: str = ""

    def may_cross(self) -> bool:
        return True


class ResolveRequest(Request[results.Resolved], op="resolve"):
    """A request to resolve an address to its recipient, without sending anything."""

    to: str

    def may_cross(self) -> bool:
        return not self.to.startswith("@")


class MessageRequest(Request[results.ReceiptReport], op="message"):
    """A request for the delivery state of a message that the caller sent or received.

    :param sender: see :class:`FirstReplyRequest`.
    :param withdraw: the caller has asked this question, and has stopped waiting. A service must no longer begin it.
    :param child: the caller's subagent that makes the request.
    """

    id: str
    sender: str | None = None
    withdraw: bool = False
    child: str = ""


class RepliesRequest(Request[results.Replies], op="replies"):
    """A request for the replies to a message that the caller sent, starting after the reply with the ID ``after``.

    :param wait_s: how many seconds the node waits if there is no reply yet.
    :param mark: mark the returned replies as shown, as ``ask`` does.
    """

    id: str
    after: str = ""
    wait_s: float = 0
    mark: bool = False


class FirstReplyRequest(Request[results.FirstReply], op="first_reply"):
    """A request for the first reply to a message that the caller sent. The node waits up to ``wait_s`` seconds.

    :param yields: fail with ``MUTUAL_ASK`` if the recipient is waiting for a reply from the caller.
    :param sender: the name under which the message was sent anonymously. Only the ID is checked.
    """

    id: str
    wait_s: float = 0
    yields: bool = False
    sender: str | None = None


class MailRequest(Request[results.Messages], op="mail"):
    """A request for the caller's mail, for a service that does not read its mailbox file directly.

    :param after: the mailbox position of the last message that the caller has received. Mail up to that position is
        marked as read, and later mail is returned. If ``after`` is empty, all unread mail is selected.
    :param peek: do not mark anything as read.
    :param streamed: the mail up to ``after`` was written to an event stream, and so no longer counts as waiting.
    """

    after: str = ""
    peek: bool = False
    streamed: bool = False


class InboxRequest(Request[results.InboxPage], op="inbox"):
    """A request for the state of the person's inbox, and for up to ``count`` of its messages.

    :param latest: return the latest messages, read or not, instead of the oldest unread ones.
    :param read_to: first mark the messages up to this number as read.
    :param number: return only the message with this number.
    """

    count: int = 0
    latest: bool = False
    read_to: int = 0
    number: int = 0


class DismissRequest(Request[results.Dismissal], op="dismiss"):
    """A request to take the stall of this name off the list of what needs the person."""

    name: str


class PauseRequest(Request[results.Paused], op="pause"):
    """A request to ``pause`` or ``resume`` the local session at ``address``, according to ``action``.

    :param everyone: apply it to all of this node's agents instead.
    :param after: begin after the agent with this ID; see :class:`results.Paused`.
    """

    action: PauseAction
    address: str = ""
    everyone: bool = False
    after: str = ""


class NodeRequest(Request[results.NodeSummary], op="node"):
    """A request for the node's name, version, uptime, links and problems."""


class ThreadRequest(Request[results.Thread], op="thread"):
    """A request for the thread that contains the message ``id``, omitting its first ``skip`` messages."""

    id: str
    skip: int = 0


class MuteRequest(Request[results.Mutes], op="mute"):
    """A request to ``add``, ``remove`` or ``list`` the senders that the caller has muted, according to ``action``.

    :param for_s: how many seconds the mute lasts; 0 means until it is removed.
    """

    action: MuteAction
    address: str = ""
    for_s: int = 0


class PruneRequest(Request[results.Pruned], op="prune"):
    """A request to remove the data of sessions that have ended, for ``sotbus prune --ended``.

    It applies to the sessions that were last seen more than ``older_s`` seconds ago. Each request handles one page of
    them.

    :param folder: the caller's comm folder (by default ``~/.sot-comm``). The node must use the same one.
    :param apply: remove the sessions' data instead of only counting it.
    :param unread: also remove mailboxes with unread mail.
    :param after: the ``next`` value of the previous page.
    """

    folder: str
    older_s: float
    apply: bool = False
    unread: bool = False
    after: str = ""


class SuperviseRequest(Request[results.Supervised], op="supervise"):
    """A request to track the supervisor ``pid``, which is about to start a command for ``sotbus run``.

    :param to: the recipient of the job's notice; by default the caller's session.
    :param handle: the handle whose mail the caller reads. It stands in for a session that the node cannot verify, such
        as one that is only identified by ``$SOT_COMM_SELF_FILE``.
    :param expect_s: the seconds after which the recipient is told that the job has not ended; 0 for never.
    """

    pid: int
    name: str
    to: str = ""
    handle: str = ""
    expect_s: int = 0

    def may_cross(self) -> bool:
        return bool(self.to)


class CheckJobRequest(Request[Result], op="check_job"):
    """A request to check that a job of this scheduler could be tracked, before the caller submits it."""

    scheduler: str
    to: str = ""
    expect_s: int = 0

    def may_cross(self) -> bool:
        return bool(self.to)


class TrackRequest(Request[results.Job], op="track"):
    """A request for one notice when ``job`` ends: ``pid:PID``, ``SCHEDULER:ID`` or ``SCHEDULER:ID@CLUSTER``.

    :param to: the recipient of the notice; by default the caller's session.
    :param handle: as for :class:`SuperviseRequest`.
    :param submitted: the caller has just submitted the job, so it is tracked even if the scheduler does not answer.
    :param needs_session: refuse a caller that is in no session, instead of tracking the job for nobody.
    :param expect_s: as for :class:`SuperviseRequest`. With it, ``job`` may also be the number of a tracked job.
    :param submitted_at: the Unix time at which the submission began. No older job with that ID is taken for it.
    """

    job: str
    name: str = ""
    to: str = ""
    submitted: bool = False
    needs_session: bool = False
    handle: str = ""
    expect_s: int = 0
    submitted_at: float = 0.0

    def may_cross(self) -> bool:
        return True  # a scheduler may take as long to answer as another node


class JobsRequest(Request[results.Jobs], op="jobs"):
    """A request to list the unfinished and recent jobs, oldest first, omitting the first ``skip`` of them.

    :param latest: unless this is 0, list only so many of the jobs that are over and have no notice waiting.
    """

    skip: int = 0
    latest: int = 0


class JobRequest(Request[results.FoundJob], op="job"):
    """A request for one job, with the facts that are needed to cancel it."""

    id: int

    def may_cross(self) -> bool:
        return True  # the node may log in to a cluster


class JobLogRequest(Request[results.FoundLog], op="job_log"):
    """A request for the place of a job's log, which the caller then reads itself.

    :param task: the index of a task, if the job is an array.
    :param is_agent: refuse any log but that of a command which the caller's session has started.
    :param handle: as for :class:`SuperviseRequest`.
    """

    id: int
    task: str = ""
    is_agent: bool = False
    handle: str = ""


class ForgetJobRequest(Request[results.Job], op="forget_job"):
    """A request to stop tracking a job and to remove it from the list. The job itself is not affected."""

    id: int
