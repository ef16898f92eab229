"""The results of node operations (docs/protocol.md). The MCP and OpenAPI schemas are derived from these classes."""

from sotbus.wire.fields import Result

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class Hello(Result):
    """A node's response to the greeting (``hello``) of a linked node.

    ``role`` and ``allow`` are the role and the rights that the responding node gives the caller. ``node`` is its own
    name, and ``caller`` its name for the caller.

    Release 0.1.0 returns only the role. ``allow`` is missing if the link does not carry messages to addresses.
    """

    role: str = ""
    node: str = ""
    caller: str = ""
    version: str = ""
    allow: list[str] | None = None


class PeerStatus(Result):
    """The state of a linked node (a peer) that was just contacted.

    ``allow`` lists what the peer may do on this node, and ``granted`` what this node may do on the peer.

    ``state`` is ``up`` or ``down``. ``detail`` says why it is down, or what else is wrong with the link.
    """

    node: str
    nickname: str
    role: str
    address: str
    state: str
    detail: str
    version: str
    round_trip_s: float | None
    allow: list[str] | None
    granted: list[str] | None
    targets: list[str] | None
    same_user: bool
    default_route: bool
    in_view: bool
    blocks_bare_names: bool


class Peers(Result):
    peers: list[PeerStatus]


class Row(Result):
    workspace_id: str


class MailboxStatus(Result):
    depth: int = 0
    queued_bytes: int = 0
    batches: int = 0
    lines: int = 0
    syncs: int = 0
    longest_wait_s: float = 0.0


class LinkStatus(Result):
    """The state of a link.

    ``why`` is the reason that it is down, ``clash`` describes a conflict between the roles of its two ends, and
    ``fault`` is any other problem that its transport reports.
    """

    node: str
    role: str
    up: bool
    way: str = ""
    address: str | None = None
    up_s: float | None = None
    why: str = ""
    clash: str = ""
    fault: str = ""
    round_trip_s: float | None = None
    asked_per_s: float = 0.0
    taken_per_s: float = 0.0


class NodeStatus(Result):
    """The fields of ``sotbus node --json`` that sotbus itself reads; docs/operations.md has all of them.

    ``deliveries`` holds each plugin's own statistics, in any form.
    """

    node: str
    pid: int
    up_s: float
    comm_folder: str
    folder_trouble: str = ""
    under_way: int = 0
    record: str
    socket: str
    clients: int
    malformed: int
    woken: dict[str, int] = {}
    not_woken: dict[str, str] = {}
    rows: list[str]
    filings: dict[str, int]
    filings_per_s: float
    mailboxes: MailboxStatus
    mailbox: dict[str, MailboxStatus]
    links: list[LinkStatus]
    inbound: dict[str, int]
    deliveries: dict[str, dict[str, "Any"]]
    restarts: dict[str, int]


class Status(Result):
    """A daemon's version and status. ``status`` is None if the daemon is not a sotbus node."""

    version: str = ""
    status: NodeStatus | None = None


class WakeCheck(Result):
    """The result of checking whether a live agent can be woken.

    If it can, ``waker`` names the method that would be used. Otherwise ``problem`` says why not, and ``hint`` gives the
    remedy. ``busy`` says why the agent is busy.
    """

    id: str
    handle: str
    harness: str
    pid: int
    busy: str
    waker: str = ""
    problem: str = ""
    hint: str = ""


class Wakes(Result):
    sessions: list[WakeCheck]


class Woken(Result):
    why: str


class Registered(Result):
    id: str
    address: str


class Bound(Result):
    address: str = ""


class Service(Result):
    name: str
    up: bool


class Services(Result):
    address: str = ""
    token: str = ""
    services: list[Service] = []


class Addressed(Result):
    kind: str
    address: str
    live: bool


class SendResult(Result):
    outcome: str
    id: str
    to: Addressed
    waits: str = ""
    unreachable: list[str] = []


class Listed(Addressed):
    """An entry in a list of recipients.

    For a handle, ``instance`` is the ID of the session that holds it. For a closed conversation that can be resumed
    (``parked``), ``project`` names its last folder. ``harness`` and ``state`` are sent only to a linked node that
    requests them for ``sotbus top``.
    """

    label: str
    parked: bool
    since: float = 0.0
    busy: bool | None = None
    unread: int = 0
    unread_since: str = ""
    instance: str = ""
    project: str = ""
    harness: str = ""
    state: str = ""


class NodeAnswer(Result):
    """The outcome of querying one node. ``status`` is ``ok``, or ``unreachable`` or ``timeout`` with a ``detail``."""

    node: str
    status: str
    detail: str = ""


class Recipients(Result):
    """One page of a list of recipients. If there are linked nodes, ``nodes`` says which of them answered.

    ``omitted`` is the number of recipients that were left out because they do not have the requested status.
    """

    recipients: list[Listed]
    more: bool = False
    omitted: int = 0
    nodes: list[NodeAnswer] = []

    @classmethod
    def joined(cls, pages: "list[Recipients]") -> "Recipients":
        """Merge pages into one result. A node that failed for any page counts as failed."""
        answers = sorted((answer for page in pages for answer in page.nodes), key=lambda answer: answer.status != "ok")
        whole = cls(recipients=[row for page in pages for row in page.recipients])
        if pages[-1].omitted:
            whole["omitted"] = pages[-1].omitted
        if answers:
            whole["nodes"] = list({answer.node: answer for answer in answers}.values())
        return whole


class PrunedMailbox(Result):
    """An ended session's mailbox that has unread mail, or a ``problem`` that keeps it from being examined."""

    kind: str
    key: str
    unread: int
    removed: bool
    problem: str = ""


class Pruned(Result):
    """One page of the results of ``sotbus prune --ended``.

    ``counts`` has the number of items to remove, by kind. ``next`` is the value that requests the next page, and is
    empty on the last page.
    """

    counts: dict[str, int]
    mailboxes: list[PrunedMailbox]
    next: str
    note: str = ""


class Step(Result):
    step: str
    found: str


class Destination(Addressed):
    waits: str = ""
    agent_id: str = ""
    node: str = ""


class Resolution(Result):
    """The steps taken to resolve an address, and either its ``destination`` or an ``error`` code."""

    steps: list[Step]
    destination: Destination | None = None
    error: str = ""
    detail: str = ""
    hint: str = ""
    candidates: list[str] = []
    nodes: list[str] = []


class Resolved(Result):
    resolution: Resolution


class Fact(Result):
    state: str
    at: str
    by: str


class Receipt(Result):
    id: str
    state: str
    address: str
    facts: list[Fact]


class Acknowledged(Result):
    """The IDs of the acknowledged messages. Release 0.1.0 returns none."""

    ids: list[str] = []


class Message(Result):
    from_: str
    at: str
    text: str
    id: str = ""
    thread: str = ""
    re: str = ""
    expired: bool = False
    cut: str = ""


class Replies(Result):
    replies: list[Message]


class FirstReply(Result):
    """The first reply to a message. ``line`` is the reply as it is stored, or empty if there is none."""

    line: str


class Messages(Result):
    messages: list[Message]
    more: bool
    note: str = ""


class Thread(Result):
    """One page of a thread of messages, as stored lines of JSON. A pruned message is an empty line.

    ``copies`` is about the one message whose ID was given in the request. That message can be stored more than once,
    for example in the mailboxes of a subagent and of its parent. The field maps each copy's ID to a phrase for the
    user, such as "the mailbox of NAME". Release 0.1.0 omits it.
    """

    thread: str
    lines: list[str]
    more: bool
    copies: dict[str, str] | None = None


class Mute(Result):
    address: str
    until: float


class Mutes(Result):
    address: str = ""
    muted: list[Mute] = []


class Link(Result):
    node: str
    role: str
    up: bool
    why: str


class Node(Result):
    node: str
    version: str
    up_s: float
    links: list[Link]
    troubles: list[str]


class Session(Result):
    """A session, service or handle as ``sotbus top`` lists it.

    ``kind`` is ``instance`` (a session), ``service`` or ``handle``. ``box`` is the display name of its machine.

    Only a ``local`` entry has a summary and figures about mail. ``oldest_s`` is the age of the oldest unread message,
    ``why`` is the reason that it is still unread, and ``hint`` is the remedy.
    """

    kind: str
    address: str
    box: str
    state: str
    local: bool = False
    id: str = ""
    handle: str = ""
    label: str = ""
    harness: str = ""
    summary: str = ""
    unread: int = 0
    oldest_s: int | None = None
    why: str = ""
    hint: str = ""


class Event(Result):
    """An event that ``sotbus top`` shows: a failed send, a notification, or an ongoing problem.

    ``code`` is the send's error code, ``notice`` for a notification, or ``link`` or ``folder`` for an ongoing problem.
    The event occurred ``count`` times, last at the Unix time ``at``. An ongoing problem has no time.
    """

    code: str
    subject: str
    detail: str
    hint: str
    at: float = 0.0
    count: int = 1


class Overview(Result):
    """One page of the data that ``sotbus top`` shows.

    ``messages`` is a counter that only increases while the node's process, ``pid``, runs. The difference between two
    overviews is therefore the number of messages in between.
    """

    node: str
    pid: int
    sessions: list[Session]
    more: bool
    links: list[LinkStatus]
    messages: int
    events: list[Event]


class PastMessage(Message):
    """A message in a session's history.

    ``to`` is set if the session sent the message. ``sender`` is the sender's address as verified by a node, without
    the label that ``from`` shows; it is empty if no node verified the sender.
    """

    to: str = ""
    sender: str = ""
    unread: bool = False


class History(Result):
    messages: list[PastMessage]
