"""The results of node operations (docs/protocol.md). The MCP and OpenAPI schemas are derived from these classes."""

from typing import Any

from sotbus.machine.text import ago, counted
from sotbus.wire.activity import Activity
from sotbus.wire.fields import Result
from sotbus.wire.kinds import RecipientKind, Role
from sotbus.wire.link_states import LinkCause, LinkState, LinkWay
from sotbus.wire.needs import NeedKind
from sotbus.wire.notices import NoticeState
from sotbus.wire.receipts import ReceiptState, RequestStage, ReturnReason
from sotbus.wire.recipients import Listed as Listed
from sotbus.wire.recipients import NodeAnswer as NodeAnswer
from sotbus.wire.recipients import Recipients as Recipients
from sotbus.wire.sending import Addressed as Addressed
from sotbus.wire.sending import NameCheck as NameCheck
from sotbus.wire.sending import RecipientNote as RecipientNote
from sotbus.wire.sending import SendResult as SendResult
from sotbus.wire.sending import SessionStatus as SessionStatus
from sotbus.wire.session_operations import Acknowledged as Acknowledged
from sotbus.wire.session_operations import ProcessState as ProcessState
from sotbus.wire.session_operations import Registered as Registered
from sotbus.wire.session_operations import Row as Row
from sotbus.wire.session_operations import WaitEnd as WaitEnd
from sotbus.wire.session_operations import Woken as Woken

RETURNED = "returned"
"""The error code for a message that was held and then returned."""


class HeldSummary(Result):
    """The mail that waits for a peer or for nodes behind it. ``why`` is the last reason for which the oldest waits."""

    count: int
    bytes: int
    oldest_s: int
    why: str = ""

    def describe(self) -> str:
        """Return the summary as one line."""
        why = f": {self.why}" if self.why else ""
        return f"{counted(self.count, 'message')} held, the oldest written {ago(self.oldest_s)}{why}"


class HeldEntry(Result):
    """A message whose ``state`` is ``held`` or ``returned``, since ``at``. ``detail`` says why.

    A held one has the start of its ``text``, and is returned at ``until``. A returned one has a ``reason``.
    ``hint`` says what the person must do, if the link will not return by itself.
    """

    id: str
    state: ReceiptState
    to: str
    at: str
    detail: str
    from_: str = ""
    text: str = ""
    until: str = ""
    reason: ReturnReason | str = ""
    hint: str = ""
    to_name: str = ""


class HeldPage(Result):
    """Some held or returned messages. Unless ``next`` is 0, it is the value that requests the next page."""

    messages: list[HeldEntry]
    next: int = 0


class Hello(Result):
    """A node's response to the greeting (``hello``) of a linked node, the caller.

    ``role`` is the role that the responding node has configured for the caller, and ``allow`` lists what the caller may
    do there. ``node`` is the responding node's name, and ``caller`` is the name by which it knows the caller.

    ``allow`` is missing if the link cannot be used for mail to addresses. ``time`` is the Unix time on the
    responding node's clock. ``all_boxes`` says whether the responding node has linked all boxes with the caller.
    ``clock`` is the present :class:`~sotbus.wire.deadline.Moment`, by which the caller converts deadlines.
    """

    role: Role | str = ""
    node: str = ""
    caller: str = ""
    version: str = ""
    allow: list[str] | None = None
    time: float | None = None
    all_boxes: bool | None = None
    clock: dict[str, Any] | None = None


class PeerStatus(Result):
    """The state of a linked node (a peer) that was just contacted.

    ``allow`` lists what the peer may do on this node, and ``granted`` what this node may do on the peer.

    ``state`` is ``up`` or ``down``. ``detail`` says why it is down, or what else is wrong with the link.
    ``hint``, ``cause`` and ``advice`` are as in :class:`LinkStatus`.

    ``clock_ahead_s`` is how far the peer's clock is ahead of this node's, negative if it is behind, or None if unknown.

    ``all_boxes`` says whether this node has linked all boxes with the peer. ``all_boxes_granted`` says whether the peer
    has done so with this node; it is None if the peer is down, or its entry for this node has no ``allow``.
    """

    node: str
    nickname: str
    role: Role
    address: str
    state: LinkState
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
    clock_ahead_s: float | None = None
    hint: str = ""
    held: HeldSummary | None = None
    all_boxes: bool = False
    all_boxes_granted: bool | None = None
    cause: LinkCause | str = ""
    advice: str = ""


class Peers(Result):
    peers: list[PeerStatus]


class MailboxStatus(Result):
    depth: int = 0
    queued_bytes: int = 0
    batches: int = 0
    lines: int = 0
    syncs: int = 0
    longest_wait_s: float = 0.0


class LinkStatus(Result):
    """The state of a link to another node.

    ``why`` is the reason that the link is down. ``clash`` is set if the roles that the two nodes have configured for
    each other do not fit together, and describes the conflict. ``fault`` is any other problem that the link's transport
    reports. ``misnamed`` says that the link is down because the nodes disagree on their names, and ``answers_as`` is
    the name that the other node gives itself, if that is not ``node``.

    ``hint`` says what the user must do, if the link will not return by itself. ``cause`` is ``why`` for programs, such
    as ``REFUSED``, if it is known. ``advice`` is what may help against that cause, even if waiting may do.
    """

    node: str
    role: Role
    up: bool
    way: LinkWay | str = ""
    address: str | None = None
    up_s: float | None = None
    why: str = ""
    clash: str = ""
    fault: str = ""
    round_trip_s: float | None = None
    asked_per_s: float = 0.0
    taken_per_s: float = 0.0
    misnamed: bool = False
    answers_as: str = ""
    hint: str = ""
    held: HeldSummary | None = None
    cause: LinkCause | str = ""
    advice: str = ""


class PluginFault(Result):
    """The failures of one hook or method of a plugin.

    ``error`` says what it last did, ``where`` is the plugin's own ``file:line``, and ``text`` has all that in one
    line. ``last_s`` is the age of the last failure. ``current`` is false if the method has worked since.
    """

    plugin: str
    method: str
    error: str
    where: str
    text: str
    hint: str
    count: int
    last_s: float
    current: bool


class OpenStall(Result):
    """An obstacle to waiting work that has lasted long enough to be reported to the person.

    ``subject`` is a session's ID, ``link NODE``, ``scheduler NAME`` or ``disk``. ``text`` begins with ``name``.
    ``can_dismiss`` says whether ``sotbus human dismiss`` takes it.
    """

    subject: str
    name: str
    cause: str
    since: str
    text: str
    waits: str = ""
    remedy: str
    can_dismiss: bool = False


class NodeStatus(Result):
    """The fields of ``sotbus node --json`` that sotbus itself reads; docs/operations.md has all of them.

    ``deliveries`` holds the statistics of each plugin that delivers mail. The plugin chooses their keys and values.
    ``unused_deliveries`` maps each plugin that gets no mail to the earlier plugin that takes it.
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
    deliveries: dict[str, dict[str, Any]]
    unused_deliveries: dict[str, str] = {}
    restarts: dict[str, int]
    reloaded_at: float | None = None
    plugin_faults: list[PluginFault] = []
    stalls: list[OpenStall] = []


class DaemonStatus(Result):
    """A daemon's version and status. ``status`` is None if the daemon is not a sotbus node."""

    version: str = ""
    status: NodeStatus | None = None


class WakeCheck(Result):
    """The result of checking whether a live agent can be woken.

    If it can, ``waker`` names the way in which it would be woken. Otherwise ``problem`` says why not, and ``hint``
    gives the remedy. ``busy`` is empty if the agent is idle, and otherwise says why it counts as busy.
    ``paused`` is the reason for its pause, if any: ``budget`` or ``manual``. ``unwakeable`` is the reason why nothing
    will wake it, which may also be the lack of a waker.
    """

    id: str
    handle: str
    harness: str
    pid: int
    busy: str
    waker: str = ""
    problem: str = ""
    hint: str = ""
    paused: str = ""
    unwakeable: str = ""
    status: SessionStatus | None = None


class NotifierStatus(Result):
    """The state of a waker that notifies the person.

    ``sent`` counts its notifications since the node started. ``problem`` says why they do not arrive, ``warning`` what
    else needs attention, and ``hint`` gives the remedies.
    """

    name: str
    sent: int
    problem: str = ""
    warning: str = ""
    hint: str = ""


class Notifiers(Result):
    notifiers: list[NotifierStatus]


class Wakes(Result):
    sessions: list[WakeCheck]


# the session or the node


class Dismissal(Result):
    """A dismissed stall, with the fields of :class:`OpenStall`. ``dismissed`` is false if the session had none."""

    subject: str
    name: str
    dismissed: bool = True
    waits: str = ""


class Paused(Result):
    """The sessions to which a pause or resume applied, each by its name if it has one, else by its ID.

    For a request about all agents, ``other_hosts`` are the other hosts that have live ones in the comm folder.
    If its time did not suffice, ``stopped_after`` is the ``after`` of a request for the rest.
    """

    sessions: list[str]
    other_hosts: list[str] = []
    stopped_after: str = ""


class Bound(Result):
    address: str = ""


class ServiceEntry(Result):
    name: str
    up: bool
    paused: bool = False


class Services(Result):
    address: str = ""
    token: str = ""
    services: list[ServiceEntry] = []


class Filed(Result):
    """The response to a request to file mail for a handle. ``no_reply`` is as in :class:`SendResult`."""

    no_reply: str = ""


class Spoke(Result):
    """A spoke of a hub. ``selector`` is the shortest text after the ``@`` by which the hub forwards mail to it."""

    node: str
    selector: str
    roams: bool = False


class Spokes(Result):
    """A hub's other spokes. ``colleagues`` names the hubs with which it has linked all boxes.

    ``roaming`` names the colleagues' hubs that are often offline, and ``daemons`` the linked boxes of sot-comm.
    """

    spokes: list[Spoke]
    colleagues: list[str] = []
    roaming: list[str] = []
    daemons: list[str] = []


class PrunedMailbox(Result):
    """A mailbox of an ended session that ``sotbus prune --ended`` reports to the user.

    Either it has unread mail, or it could not be examined, and ``problem`` says why.
    """

    kind: RecipientKind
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


class ResolutionStep(Result):
    step: str
    found: str


class ResolvedDestination(Addressed):
    waits: str = ""
    agent_id: str = ""
    node: str = ""


class Resolution(Result):
    """The steps taken to resolve an address, and either its ``destination`` or an ``error`` code."""

    steps: list[ResolutionStep]
    destination: ResolvedDestination | None = None
    error: str = ""
    detail: str = ""
    hint: str = ""
    candidates: list[str] = []
    nodes: list[str] = []


class Resolved(Result):
    resolution: Resolution


class Fact(Result):
    """An entry of a receipt. ``by`` is for people. ``reason`` tells programs why it is ``returned`` or ``unknown``.

    For a question that is ``held`` beyond its wait, ``reason`` is the state that it has if its recipient is a service.
    ``reply`` is the ID of the reply, if the state is ``replied``.
    """

    state: ReceiptState
    at: str
    by: str
    reason: str = ""
    reply: str = ""


class RecipientState(Result):
    """The state of a message's recipient, which one node reports to another. An empty ``state`` means unknown.

    ``id`` and ``handle`` name the session or service that reads the mailbox. If it cannot answer, ``obstacle`` says
    why, and that has lasted at least ``obstacle_s`` seconds. ``successor`` is the ID of the conversation that has
    replaced it. ``asking`` lists the IDs of its own messages for whose replies it is waiting now, and ``jobs`` the
    numbers and names of the first jobs whose results it awaits. ``reported``: its person has been told of its stall.
    ``offered``: a hook has given it the message's text, which does not count as read until the next hook confirms it.
    For a service, ``request`` says how far it has come with the message, and ``expires`` whether that has an expiry.
    """

    id: str = ""
    handle: str = ""
    state: str = ""
    obstacle: str = ""
    obstacle_s: float = 0.0
    successor: str = ""
    asking: list[str] = []
    jobs: list[str] = []
    reported: bool = False
    offered: bool = False
    request: RequestStage = RequestStage.NONE
    expires: bool = False
    status: SessionStatus | None = None


class ReceiptReport(Result):
    id: str
    state: ReceiptState
    address: str
    facts: list[Fact]
    recipient: RecipientState | None = None


class MessageData(Result):
    from_: str
    at: str
    text: str
    id: str = ""
    thread: str = ""
    re: str = ""
    written: str = ""
    expired: bool = False
    error: bool = False
    many: bool = False
    topic: str = ""
    cut: str = ""


class Replies(Result):
    replies: list[MessageData]


class FirstReply(Result):
    """The first reply to a message. ``line`` is the reply as it is stored, or empty if there is none."""

    line: str


class Messages(Result):
    messages: list[MessageData]
    more: bool
    note: str = ""


class InboxMessage(MessageData):
    """A message in the person's inbox. Its ``number`` never changes. ``notice`` has a notice's structured fields.

    ``from_name`` is the sender as the feed shows it. ``anonymous`` is true if that sender has no mailbox for a reply.
    """

    number: int
    unread: bool
    anonymous: bool = False
    from_name: str = ""
    notice: dict[str, Any] | None = None


class InboxPage(Result):
    """The state of the person's inbox, with some of its messages, oldest first.

    ``is_here`` is false if the inbox at ``address`` is on another node. If there is no inbox, ``address`` is empty,
    ``trouble`` says why and ``hint`` gives the remedy. ``configured`` is the node's setting ``human.inbox``.
    ``mailbox`` names the person's mailbox on this node. If the inbox is elsewhere, that has only answers.
    ``unread`` is counted only for a request that neither reads messages nor marks them as read.
    """

    address: str
    is_here: bool
    mailbox: str = ""
    configured: str = ""
    unread: int = 0
    messages: list[InboxMessage] = []
    trouble: str = ""
    hint: str = ""


class Thread(Result):
    """One page of a thread of messages, as stored lines of JSON. A pruned message is an empty line.

    ``copies`` says where the message named in the request is stored. There can be several copies, for example in the
    mailboxes of a subagent and of its parent. It maps each copy's ID to a description of its location, such as "the
    mailbox of NAME". ``states`` maps the ID of each message that no other node has confirmed to ``held``, ``returned``
    or ``unconfirmed``.
    """

    thread: str
    lines: list[str]
    more: bool
    copies: dict[str, str]
    states: dict[str, str] = {}


class Mute(Result):
    address: str
    until: float
    name: str = ""


class Mutes(Result):
    address: str = ""
    muted: list[Mute] = []


class Link(Result):
    node: str
    role: Role
    up: bool
    why: str


class NodeSummary(Result):
    node: str
    version: str
    up_s: float
    links: list[Link]
    troubles: list[str]


class Job(Result):
    """A job that the node ``node`` tracks (docs/jobs.md).

    ``source`` is ``run``, ``pid:PID`` or ``SCHEDULER:ID[@CLUSTER]``; ``state`` is the scheduler's own word.
    ``outcome`` is empty until the job has ended, and then ``succeeded``, ``failed``, ``cancelled`` or ``unknown``;
    ``result`` puts the state, exit status and signal into words. ``trouble`` says why the state may be out of date, and
    ``trouble_hint`` gives the remedy.

    ``owner`` names the session that started the job, and ``to`` the recipient of its notice if that is another one.
    ``notice`` is ``pending``, ``unread``, ``read``, ``sent`` (to another node) or ``undelivered``.
    ``recipient_absent`` is true if the notice is unread and its recipient is not running, and ``dismissed`` if the
    person has dismissed that recipient.

    ``stuck`` is the reason that the job will never start, ``due`` the time at which it counts as late, and
    ``log_age_s`` the time since a running command's log last grew. ``parent`` is the command that submitted the job,
    and that command has ``summary_follows`` until all such jobs have ended.
    """

    id: int
    name: str
    source: str
    state: str
    outcome: str
    result: str
    exit_status: int | None
    signal: int | None
    started: str
    ended: str
    duration_s: float | None
    log: str
    detail: str
    owner: str
    to: str
    node: str = ""
    trouble: str = ""
    trouble_hint: str = ""
    notice: NoticeState | str = ""
    notice_detail: str = ""
    recipient_absent: bool = False
    dismissed: bool = False
    stuck: str = ""
    due: str = ""
    log_age_s: int | None = None
    parent: int = 0
    summary_follows: bool = False

    @property
    def is_over(self) -> bool:
        """Whether the job has ended, and so have those that it submitted."""
        return bool(self.outcome) and not self.summary_follows


class FoundLog(Result):
    """A job, and the ``path`` of its log, which is empty while it is not known. That is on ``cluster``, if any."""

    job: Job
    path: str
    cluster: str


class Jobs(Result):
    """A page of jobs. ``omitted`` counts those that ``latest`` has left out of it; ``skip`` counts them too."""

    jobs: list[Job]
    more: bool
    omitted: int = 0


class Supervised(Result):
    """A new job for a supervisor, and the node's state folder, in which the supervisor keeps the job's files."""

    job: Job
    state_folder: str


class FoundJob(Result):
    """A job, with its running process (``pid`` is 0 if it has none) and its scheduler plugin's ``memo``.

    ``left`` lists the unfinished jobs that it submitted. ``needs_login`` is true if its cluster has refused the login.
    """

    job: Job
    pid: int
    start: int
    memo: str
    left: list[int] | None = None
    needs_login: bool = False


class SessionJob(Result):
    """An unfinished job in a row of ``sotbus top``. ``awaited`` is true if that row's session gets its notice."""

    id: int
    name: str
    source: str
    state: str
    age_s: int
    awaited: bool


class SessionRow(Result):
    """A session, service or handle as ``sotbus top`` lists it.

    ``kind`` is ``instance`` (a session), ``service`` or ``handle``. ``box`` is the display name of its machine.
    ``colleague`` is true if the row is another person's, with whose hub all boxes are linked.

    ``summary`` and ``why`` are set only if ``local`` is true. Another row has the key ``unread``, and its jobs, only if
    it is on a box of this user that has told them. ``oldest_s`` is the age of the oldest unread message, ``why`` is the
    reason that it is still unread, and ``hint`` is the remedy. ``paused`` is the reason for a local session's pause,
    ``budget`` or ``manual``; ``why`` then describes the pause.

    ``job_count`` is the number of unfinished jobs that a session started or will get the notice of, and
    ``awaited_count`` the number of the latter. ``jobs`` describes the first few.

    ``last_words`` and a dialog's ``request`` are untrusted, and only for the person; see :mod:`sotbus.wire.show`.
    """

    kind: RecipientKind
    address: str
    box: str
    state: Activity | str
    local: bool = False
    colleague: bool = False
    id: str = ""
    handle: str = ""
    label: str = ""
    harness: str = ""
    summary: str = ""
    unread: int = 0
    oldest_s: int | None = None
    why: str = ""
    hint: str = ""
    paused: str = ""
    status: SessionStatus | None = None
    jobs: list[SessionJob] = []
    job_count: int = 0
    awaited_count: int = 0
    last_words: str = ""
    request: str = ""


class Event(Result):
    """An event that ``sotbus top`` shows: a failed send, a notification, or an ongoing problem.

    For a failed send, ``code`` is the error code. For a notification, it is ``"notice"``. For an ongoing problem, it is
    ``"link"`` or ``"folder"``. The event occurred ``count`` times, last at the Unix time ``at``. For an ongoing
    problem, ``at`` is 0.
    """

    code: str
    subject: str
    detail: str
    hint: str
    at: float = 0.0
    count: int = 1


class Need(Result):
    """Something that needs the person. Its ``kind`` is ``stall``, ``job`` or ``mail``; or ``unchecked`` if unknown.

    ``count`` is the number of stalls, jobs or messages that it stands for, and ``target`` names the session, job or
    cluster. The node that shows it adds ``node``, ``box``, and the remedy: a shell ``command``, ``advice``, or both.

    ``dismiss`` is a command that only removes the entry, which that node builds from the names or job numbers in
    ``dismiss_by``. ``has_log`` is true for a failed job whose log is known.
    """

    kind: NeedKind
    text: str
    cause: str = ""
    age_s: int | None = None
    count: int = 1
    target: str = ""
    node: str = ""
    box: str = ""
    advice: str = ""
    command: str = ""
    dismiss: str = ""
    dismiss_by: list[str] = []
    has_log: bool = False


class Overview(Result):
    """One page of the data that ``sotbus top`` shows.

    ``messages`` is a running count of messages, and ``pid`` is the node's process ID. If two overviews have the same
    ``pid``, the difference between their counts is the number of messages that arrived in between.

    ``needs`` covers the user's own ``boxes``, which are counted with this one.
    """

    node: str
    pid: int
    sessions: list[SessionRow]
    more: bool
    links: list[LinkStatus]
    messages: int
    events: list[Event]
    needs: list[Need]
    boxes: int


class PastMessage(MessageData):
    """A message in a session's history.

    ``to`` is the recipient if the session sent the message, and empty if it received it. ``sender`` is the sender's
    address as verified by a node, or empty if no node verified it. Unlike ``from``, it does not include the sender's
    label (display name).

    In the feed, every message has ``to``.
    ``from_name`` and ``to_name`` are the names that people know. ``state`` is as in :class:`StoredLine`.
    ``node`` is the node that has the message.
    """

    node: str = ""
    to: str = ""
    sender: str = ""
    unread: bool = False
    from_name: str = ""
    to_name: str = ""
    verified: bool = False
    state: str = ""


class HistoryPage(Result):
    messages: list[PastMessage]
