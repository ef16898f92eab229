"""The protocols that plugin objects implement, and the values passed to and from them.

Import these names from :mod:`sotbus.api`. The contract suites in :mod:`sotbus.testing` test an implementation against
these protocols.

A member that is added to a protocol after its release is optional, so that older plugins keep working. If a plugin's
object lacks it, :func:`member` returns the implementation in the protocol class.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING, Any, Protocol, runtime_checkable

from sotbus.errors import SotbusError
from sotbus.folder.protocols import LockManager as LockManager
from sotbus.folder.settings import NO_TOPOLOGY, Topology
from sotbus.wire.hook_events import HOOK_EVENTS as HOOK_EVENTS
from sotbus.wire.wording import READ_MAIL

if TYPE_CHECKING:
    from sotbus.config.peers import Peer
    from sotbus.folder.context import Context


@dataclass(frozen=True)
class Identity:
    """A node's identity, taken from a credential such as a certificate.

    :param user, host: the parts of the node's name.
    :param owner: an ID of the user who owns the node. Two nodes belong to the same user if and only if they have the
        same ``owner``.
    :param address: the address under which other nodes list this node in their peers files.
    :param check: a function that returns a description of the credential, for ``sotbus doctor``. Only the local node's
        identity needs one. It raises SotbusError, with a hint, if the credential needs attention.
    """

    user: str
    host: str
    owner: str
    address: str
    check: Callable[[], str] | None = field(default=None, compare=False, repr=False)

    @property
    def name(self) -> str:
        return f"{self.user}.{self.host}"


@dataclass(frozen=True)
class BoxFacts:
    """Facts about this machine (the box) and its node, which are passed to a plugin's hooks.

    :param host: the host name that sotbus uses for this machine.
    :param user: the user's name.
    :param machine_id: the machine's ID, or None if it has none.
    :param comm_home: the comm folder, which holds the handles' mailboxes; by default ``~/.sot-comm``.
    :param settings: an instance of the type that the plugin's ``sotbus_settings`` hook returned, or None.
    :param peers: the other nodes that this node knows (:class:`sotbus.config.peers.Peer`), except those that another
        plugin connects to.
    :param config_folder: the folder with the user's config files.
    :param key_file: the path of the node's key pair, for :func:`sotbus.config.key_file.load_key_pair`. The file might
        not exist.
    :param topology: says which machine (the hub) owns the comm folder. If it names no machine, this one is the owner.
    """

    host: str
    user: str
    machine_id: str | None
    comm_home: str
    settings: object = None
    peers: tuple[Peer, ...] = ()
    config_folder: str = ""
    key_file: str = ""
    topology: Topology = NO_TOPOLOGY
    lock_managers: Sequence[Any] | None = field(default=None, compare=False, repr=False)
    """The configured plugins' lock manager factories, used by ``FolderDelivery.of``; None to use the default ones."""
    identity: Identity | None = None
    """The node's name and owner as taken from a credential, if a plugin provides them.

    The host in that name may differ from the box's host.
    """
    awaits_peers: bool = False
    """Whether peers are added while the node runs, as in a login pool. It may then listen before it has any."""
    context: Context | None = field(default=None, compare=False, repr=False)
    """The caller's own view of the comm folder, which ``FolderDelivery.of`` takes over. It is private to sotbus."""

    @property
    def name(self) -> str:
        """The name of this box's node, ``<user>.<host>``, under which its peers know it."""
        return self.identity.name if self.identity else f"{self.user}.{self.host}"


@dataclass(frozen=True)
class Addresses:
    """The format of the addresses at which a plugin's transport connects to other nodes.

    :param scheme: the text before the first colon of every such address.
    :param form: the format as shown to users, such as ``tcp://HOST:PORT``.
    :param check: validates an address without I/O. For an invalid one, it raises a ValueError that gives the expected
        format.
    :param own: the address at which others connect to this node, or None if this node does not listen.
    :param identify: takes a valid address, and returns the :class:`Identity` of the node that it names. It is for
        transports that identify peers by their addresses instead of by public keys. Only this plugin gets such a peer.
    """

    scheme: str
    form: str
    check: Callable[[str], object]
    own: str | None = None
    identify: Callable[[str], Identity] | None = None

    def has(self, address: str) -> bool:
        """Return whether an address has this scheme."""
        return address.partition(":")[0] == self.scheme


@dataclass(frozen=True)
class LinkMethod:
    """The way in which ``sotbus link --via PLUGIN`` and ``sotbus keys trust`` pair two nodes for a plugin's transport.

    :param dial: takes the ssh destination and the ``--remote-command`` that the user gave to ``link``, and returns the
        address at which this box dials the other. It may raise ValueError. If it is None, each box dials the other's
        ``Addresses.own``, if there is one.
    :param needs_key: whether the transport authenticates a peer by the public key in its entry.
    :param between_users: whether it can link with another person's node. That needs a transport that authenticates
        each peer separately.
    :param starts_node: whether dialling starts the other node, as ``sotbus bridge --transport`` does.
    """

    dial: Callable[[str, str], str] | None = None
    needs_key: bool = False
    between_users: bool = False
    starts_node: bool = False


@dataclass(frozen=True)
class Destination:
    """A message's destination: the node that owns the mailbox, the mailbox's key, and whether its session is live."""

    node: str
    mailbox: str
    live: bool = True


@dataclass(frozen=True)
class Filing:
    """A message to be filed, that is, stored in a mailbox.

    :param to: the name of the recipient's mailbox, such as a handle.
    :param broadcast: store the message with an empty ``to`` field, which marks it as a copy of a broadcast.
    :param message_id: if set, the message is stored only once, however often it is delivered.
    :param node: the node that has the mailbox. A delivery plugin that can reach several nodes needs this.
    :param via: the node that forwarded the message, or ``""`` for a local sender.
    :param more: further fields to store with the message, by their JSON keys. An ID that the node generated is in
        ``more["id"]``.
    """

    sender: str
    to: str
    repo: str
    text: str
    broadcast: bool = False
    message_id: str | None = None
    node: str = ""
    via: str = ""
    more: Mapping[str, object] = field(default_factory=dict, hash=False)


@dataclass(frozen=True)
class Receipt:
    """Confirmation that a message is on disk.

    ``outcome`` is ``delivered``, or ``queued`` if the recipient will read the message later. ``where`` is free text
    that says where the message is stored, such as the path of an inbox file or the name of another node.
    """

    outcome: str
    where: str


class WakeOutcome(Enum):
    """The result of an attempt to wake a session, that is, to notify it of mail.

    ``WOKEN``: the session was notified. ``HELD``: it is busy; try again later. ``REFUSED``: this waker does not handle
    it. ``OWED``: the wake is partly done, and the same waker is called again for the next step.
    """

    WOKEN = "woken"
    OWED = "owed"
    HELD = "held"
    REFUSED = "refused"


@dataclass(frozen=True, eq=False)
class Notification:
    """A short plain text for the person, about one event or several. A retry passes the same object.

    :param title: one line that names the node and counts the events. It contains nothing that a sender chose.
    :param body: one line for each event. It contains untrusted text, which must not be interpreted as markup.
    :param kinds: the kinds of its events, such as ``blocked``, ``paused``, ``stalled``, ``mail`` or ``test``.
    """

    title: str
    body: str
    kinds: tuple[str, ...] = ()


@dataclass(frozen=True)
class Screen:
    """A snapshot of a session's terminal: its lines, the cursor's row and column (from 0), and its width.

    ``dim`` holds the (row, column) of each dimmed cell.
    """

    lines: Sequence[str]
    row: int
    column: int
    width: int
    dim: frozenset[tuple[int, int]] = field(default_factory=frozenset)


@dataclass(frozen=True)
class Prompt:
    """The input box on an agent's terminal screen, at a moment when it has the focus and typing into it is safe.

    :param text: its content; ``""`` if it is empty. A suggestion that disappears on typing does not count.
    :param columns: the length of the longest line that fits into the box.
    """

    text: str
    columns: int


@dataclass(frozen=True)
class HarnessSession:
    """A running conversation, as described in the agent program's own session files.

    ``pid`` and ``start`` (clock ticks since boot, as digits) identify its process. ``label`` is the name that the user
    or the harness gave it, ``busy`` whether it is working (None: unknown), and ``pane`` its tmux pane, such as ``%7``.
    ``waiting`` is whether it shows a dialog to its user (None: unknown). ``path`` is the file that changes when
    ``busy`` does; without it, the node polls a busy session.
    """

    conversation: str
    pid: int
    start: str
    label: str = ""
    busy: bool | None = None
    pane: str = ""
    waiting: bool | None = field(default=None, compare=False)
    path: str = field(default="", compare=False)


class JobOutcome(Enum):
    """The way in which a job ended. ``UNKNOWN``: it is over, but nothing shows whether it succeeded."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"
    UNKNOWN = "unknown"


@dataclass(frozen=True)
class JobStatus:
    """The known facts about a job at one moment.

    :param id: the scheduler's ID for the job.
    :param state: the scheduler's own word for the job's state, such as ``PENDING`` or ``TIMEOUT``.
    :param outcome: None until the job has ended for good.
    :param name: the job's name in the scheduler.
    :param log: the path of the job's output file, or ``""`` if it is unknown.
    :param detail: one line for the user, such as the failed tasks of an array or why the outcome is unknown.
    :param exit_status: the exit status, if the job's command exited by itself.
    :param signal: the number of the signal that ended the job's command.
    :param duration_s: how long the job ran, once it has ended.
    :param memo: private data of the scheduler plugin, which the node stores and passes to the next query.
    :param stuck: the reason that the job will never start unless somebody acts, or ``""``.
    """

    id: str
    state: str = ""
    outcome: JobOutcome | None = None
    name: str = ""
    log: str = ""
    detail: str = ""
    exit_status: int | None = None
    signal: int | None = None
    duration_s: float | None = None
    memo: str = ""
    stuck: str = ""


@dataclass(frozen=True)
class Submitter:
    """A command that has run on this machine, and may have submitted jobs.

    :param began: its start, in seconds since the epoch by this machine's clock. ``ended`` is its end.
    :param session: the ID of its Unix session, which no other command shared, or 0 if that is unknown.
    :param ids: the job IDs that its output suggests. They may be anybody's.
    """

    began: float
    ended: float
    session: int = 0
    ids: tuple[str, ...] = ()


class NotSentError(SotbusError):
    """A transport did not send the request: the peer has not seen it, and it may be sent again."""

    code = "unavailable"


class OutcomeUnknownError(SotbusError):
    """A transport sent the request and got no response in time: the peer may have acted on it."""

    code = "timeout"

    def __init__(self, text: str, *, hint: str = "", outcome_unknown: bool = True) -> None:
        super().__init__(text, hint=hint, outcome_unknown=outcome_unknown)


THEN = ". Then "
"""The separator in a link's hint between the remedy and the way to make the node try again."""


class DialError(SotbusError):
    """A transport cannot connect to a peer, and must not try again for ``retry_s`` seconds.

    Give a ``hint`` only if the link stays down until the user acts.
    """

    code = "unavailable"

    def __init__(self, text: str, *, hint: str = "", retry_s: float = 0.0) -> None:
        super().__init__(text, hint=hint)
        self.retry_s = retry_s


def member(plugin: object, protocol: type, name: str) -> Any:
    """Return an optional attribute or bound method of a plugin's object.

    If the object lacks it, return the default that the protocol class defines.
    """
    try:
        return getattr(plugin, name)
    except AttributeError as error:
        if error.name != name:  # a bug inside a property
            raise
        return vars(protocol)[name].__get__(plugin)


@runtime_checkable
class Delivery(Protocol):
    """The protocol of a plugin object that gets messages into mailboxes, on this box or on another node."""

    def reaches(self, destination: Destination) -> bool:
        """Return whether this delivery handles the destination. No I/O."""

    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        """Store one message in its mailbox, and return only once it is on disk at the destination.

        :param deadline_s: the timeout, in seconds from the call.

        *Errors*: a :class:`SotbusError` means not filed, unless its ``outcome_unknown`` is set. Any other exception, or
        a result that is not a :class:`Receipt`, leaves the outcome unknown.
        *Cancellation*: never leaves a partial message; a write that has started may still complete.
        """

    async def serve(self, inbound: Inbound) -> None:
        """Receive incoming requests until cancelled. A delivery that only sends may return immediately."""


@runtime_checkable
class Inbound(Protocol):
    """The node's handler for the requests that a transport receives."""

    async def answer(self, peer: str, request: bytes) -> bytes:
        """Return the response to a request from the node ``peer``, whose name the transport has authenticated.

        The node refuses a request from a node that is not its peer, so the transport need not.
        """

    def up(self, peer: str) -> None:
        """Report that a connection to a peer was established."""

    def down(self, peer: str, why: str = "") -> None:
        """Report that a connection to a peer ended.

        If ``why`` is not given, the node takes the reason from the transport's statistics.
        """


@runtime_checkable
class Transport(Protocol):
    """A channel for requests to a node and their responses. It authenticates the peer; payloads are opaque.

    Optional: ``async accept(stream)`` serves a trio stream that a process of this user has opened with ``sotbus bridge
    --transport``, until it ends.
    """

    if not TYPE_CHECKING:  # pyright would require this signature of every implementation

        @classmethod
        def __subclasshook__(cls, other: type) -> bool:
            """Make ``isinstance`` ignore the optional members."""
            required = ("reaches", "request", "serve")
            return True if cls is Transport and all(hasattr(other, name) for name in required) else NotImplemented

    def reaches(self, node: str) -> bool:
        """Return whether this transport handles the node. No I/O."""

    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        """Send a request at most once, even across a reconnection, and return its response.

        *Errors*: :class:`NotSentError` if the peer has not seen the request; :class:`OutcomeUnknownError` if it may
        have. Any other exception, or a response that is not bytes, counts as :class:`OutcomeUnknownError`.
        *Cancellation*: a late response is dropped.
        """

    async def serve(self, inbound: Inbound) -> None:
        """Handle peers' requests, sequentially or concurrently, until cancelled. It may be called again afterwards."""

    def prepare(self, box: BoxFacts) -> Callable[[], None]:
        """Prepare a config reload: validate the new peers, and the files that the config names. Optional.

        It runs in a worker thread and may read files; it changes nothing. It returns a function that applies the
        change. The node calls that on the trio thread once every plugin has accepted the config, so it must not fail or
        block.

        *Errors*: after a :class:`SotbusError`, the node keeps the previous config for every plugin.
        """
        return lambda: None


@runtime_checkable
class Waker(Protocol):
    """A way to notify an idle session of mail.

    Optional: ``async check(recipient) -> bool`` tells ``sotbus doctor`` whether :meth:`wake` would reach a session. It
    returns false for a session that this waker does not handle, and raises SotbusError, with a hint, if something
    prevents the wake.

    Optional: ``async notify(notification)`` sends a :class:`Notification` to the person within 30 s, or raises
    SotbusError. With it, ``async check_notify()`` may check the settings for ``sotbus doctor`` without sending. It
    returns a list of warnings, each a SotbusError, and raises one if nothing could be sent. These errors are logged and
    shown, so they must not contain secrets.

    If only some destinations fail, ``notify`` raises an error whose ``code`` is ``partly_sent``. After any other error
    the events count as unsent, and may return in a new notification.
    """

    def facts(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Extract the values that this waker needs to wake a session from the session's environment variables.

        Return an empty mapping if this waker does not handle the session.

        :param environ: the environment that the session's process was started with.
        """

    async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
        """Notify a session that it has unread mail. Return a :class:`WakeOutcome`.

        The outcome is WOKEN on success, HELD to be called again later, OWED if the wake needs another call to finish,
        or REFUSED if this waker does not handle the session.

        *Errors*: raising SotbusError has the same effect as returning HELD. ``sotbus node`` shows the error's message
        as the reason why the session was not woken.

        :param recipient: the result of :meth:`facts`, plus ``handle``, ``address``, ``harness``, ``conversation`` and
            ``pid``. Each of those five is ``""`` if the session has none. The key ``owed`` is ``"1"`` if this call
            continues a wake that returned OWED, and otherwise ``""``. Likewise ``asleep`` marks a session that sleeps
            in a turn, if its harness has ``can_end_sleep``. ``transcript`` is then the path of its transcript.
        :param unread: the number of unread messages.
        """


@runtime_checkable
class Scheduler(Protocol):
    """A batch system, such as Slurm, whose jobs a node can track.

    :meth:`find`, :meth:`query` and :meth:`cancel` may block, and must have a timeout. The node calls the first two in
    worker threads, perhaps at the same time. They raise :class:`SotbusError` if the batch system gives no valid answer.

    Two optional attributes keep a login pool from starting a node inside a job. ``job_variables`` lists environment
    variables that are set only there, and ``job_cgroups`` lists texts that occur in the path of a job's control group.

    These members are optional too:

    ``clusters``
        A mapping from the name of each cluster that is reached over ssh to its own scheduler, whose jobs are named
        ``NAME:ID@CLUSTER``. Its methods raise :class:`DialError` if they cannot log in, and keep to its ``retry_s``.
    ``cancel_all(jobs)``
        Do as :meth:`cancel` for several jobs, with one login.
    ``check()``
        Log in to a cluster once, for ``sotbus setup --cluster``. Raise if its jobs could not be followed, and otherwise
        return a list of warnings.
    ``assume(job_id, began=0.0, ended=0.0)``
        Return the status, with the canonical ID, of a job that nothing is known of yet, or raise BadRequest. No I/O.
        If times are given, this user has submitted the job between them, and :meth:`query` accepts no other job.
    ``find_log(job, task)``
        Return the path of a status's log, or ``""`` while it is not known. ``task`` is the index of an array's task, or
        empty. Raise BadRequest if one is needed, or is not valid. No I/O.
    ``may_have_submitted(status, errors)``
        Return whether a submission that printed no ID may have created a job, given its exit status and the end of
        its standard error. No I/O.
    ``survey(jobs, submitters)``
        Return the result of :meth:`query`, and for each :class:`Submitter` the list of this user's jobs that it
        submitted, whether or not they have ended.
    """

    @property
    def name(self) -> str:
        """The prefix of this scheduler's jobs in ``sotbus track NAME:ID``: lower-case letters and digits."""

    @property
    def interval_s(self) -> float:
        """The minimum time between two calls of :meth:`query`, in seconds."""

    def detect(self, environ: Mapping[str, str]) -> Mapping[str, str] | None:
        """Look for the batch system in the user's environment, for ``sotbus setup``. Return None if it is absent.

        Otherwise return the settings for ``[plugin.NAME]`` with which a node finds it without that environment.
        """

    def is_submission(self, argv: Sequence[str]) -> bool:
        """Return whether this command line submits a job and exits, as ``sbatch`` does. No I/O."""

    def submitted_id(self, line: str) -> str | None:
        """Return the job ID in one line of a submission's standard output, or None if the line has none. No I/O.

        *Errors*: SotbusError if the line names a job that this scheduler cannot track.
        """

    def find(self, job_id: str) -> JobStatus | None:
        """Return the status of the job that has this ID now, or None if there is none.

        :param job_id: as the user typed it. The result's ``id`` is the canonical spelling.
        """

    def query(self, jobs: Sequence[JobStatus]) -> Sequence[JobStatus]:
        """Return the current status of each job, in the same order, using one query for all of them.

        A failed query is never a job's end: raise instead. A job that the batch system has certainly forgotten, or
        whose ID now belongs to another job, ends as ``UNKNOWN``. A job that will run again has not ended.

        :param jobs: the last known statuses. Several may have the same ``id``. A job that was just submitted may have
            only its ``id``.
        """

    def cancel(self, job: JobStatus) -> None:
        """Ask the batch system to cancel a job, but never a later job with the same ID. Only commands call this."""


@runtime_checkable
class Harness(Protocol):
    """A program in which people run a coding agent, such as Claude Code.

    Only ``name``, ``parkable`` and ``runs_in`` are required. Besides the members below it may have those of
    :class:`sotbus.api.BaseHarness`, which is the simplest way to write one.
    """

    if not TYPE_CHECKING:  # pyright would require this signature of every implementation

        @classmethod
        def __subclasshook__(cls, other: type) -> bool:
            """Make ``isinstance`` ignore the optional members."""
            return True if cls is Harness and hasattr(other, "runs_in") else NotImplemented

    @property
    def name(self) -> str:
        """The name of this agent program, as stored in the ``harness`` field of a registry entry."""

    @property
    def parkable(self) -> bool:
        """Whether a closed conversation can be resumed, so that mail for it is queued."""

    @property
    def one_process_each(self) -> bool:
        """Whether each conversation has its own process. If not, a process does not identify a session."""
        return True

    @property
    def events(self) -> Mapping[str, str]:
        """A map from the agent program's own hook event names to sotbus's names, :data:`HOOK_EVENTS`."""
        return {}

    @property
    def words(self) -> str:
        """The phrase that asks the agent to read its mail, such as ``run sotbus poll``."""
        return READ_MAIL

    def runs_in(self, argv: Sequence[str]) -> bool:
        """Return whether a process with this command line is a session of this agent program."""

    def prompt(self, screen: Screen) -> Prompt | None:
        """Find the agent's input box on a terminal screen. No I/O.

        Return None if typing now could interfere with the agent or its user.
        """
        return None

    def is_free_prompt(self, screen: Screen) -> bool:
        """Return whether a terminal screen shows the agent's input box, and the box is empty.

        To wake a session by typing into its terminal, sotbus also needs :meth:`prompt`, to check what was typed.
        """
        found = member(self, Harness, "prompt")(screen)
        return found is not None and not found.text

    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        """Return the ID of the conversation that this process belongs to, or None if it is unknown.

        :param environ: this process's environment.
        :param hook_input: the input that the harness passed to its hook; empty for any other call.
        """
        return None

    def sessions(self, environ: Mapping[str, str]) -> Sequence[HarnessSession]:
        """Return the running sessions that the agent program lists in its own files, if it keeps any.

        This method may block on reading those files, but must do no other I/O.

        A file that cannot be read, or whose process has ended, is skipped.
        """
        return ()

    def answer(self, event: str, text: str) -> str:
        """Format a text as the output that a hook must print for the agent to see the text.

        Return ``""`` if the text is empty, or if the agent accepts no text at this event.

        :param event: one of :data:`HOOK_EVENTS`. At ``turn-end`` the text tells the agent why it must continue its
            turn. At ``start``, ``prompt`` and ``tool`` the text is added to the agent's context.
        """
        return ""
