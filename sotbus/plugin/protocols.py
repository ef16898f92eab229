"""What a plugin's objects promise: the Protocols behind the hooks, and the values that cross them.

Import these names from :mod:`sotbus.api`. The contract suites in :mod:`sotbus.testing` hold an implementation to what
is written here.

A member that is added to a released protocol is optional. Its body here is the default, which :func:`member` applies.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Protocol, runtime_checkable

from sotbus.comm.lock.protocol import LockManager as LockManager
from sotbus.comm.topology import NO_TOPOLOGY, Topology
from sotbus.errors import SotbusError
from sotbus.plugin.hook_events import HOOK_EVENTS as HOOK_EVENTS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.config.peers import Peer


@dataclass(frozen=True)
class Identity:
    """A node as its credential, such as a certificate, names it.

    :param user, host: the parts of the node's name.
    :param owner: equal for exactly the nodes that belong to one user.
    :param address: the address that names this identity in a peers file.
    :param check: for this node's own identity, describes the credential for ``sotbus doctor``. It raises SotbusError,
        with a hint, if the credential needs attention.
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
    """The box that asks: its declared host, the user's name, its machine id (None where it has none), its comm folder.

    ``settings`` is the plugin's own table as the type that its ``sotbus_settings`` names, None where it names none.
    ``peers`` are the nodes that this box talks to (:class:`sotbus.config.peers.Peer`), less those that another plugin
    dials. ``config_folder`` is where this user's config files lie, and ``key_file`` the
    node's key pair, for :func:`sotbus.config.key_file.load_key_pair`; it may not be there. ``topology`` says whose the
    comm folder is; without one this box stands in for the folder's hub.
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
    """The configured plugins' lock managers, for ``FolderDelivery.of``; None for the bundled ones."""
    identity: Identity | None = None
    """The node's identity, if a plugin gives it one. Its host may differ from the box's."""

    @property
    def name(self) -> str:
        """The name of this box's node, ``<user>.<host>``, under which its peers know it."""
        return self.identity.name if self.identity else f"{self.user}.{self.host}"


@dataclass(frozen=True)
class Addresses:
    """The addresses that a plugin's transport dials: all whose scheme, the part before the first colon, is ``scheme``.

    ``form`` is what a person is to write, such as ``tcp://HOST:PORT``. ``check`` raises ValueError with what is
    expected instead of an address; it does no I/O. ``own`` is where others dial this node, None where nothing listens.
    ``identify`` is for addresses that name an identity, so that a peer needs no public key; it gets a checked address.
    """

    scheme: str
    form: str
    check: Callable[[str], object]
    own: str | None = None
    identify: Callable[[str], Identity] | None = None

    def has(self, address: str) -> bool:
        """Whether an address has this scheme."""
        return address.partition(":")[0] == self.scheme


@dataclass(frozen=True)
class Destination:
    """Where a message goes: the node that owns the mailbox, the mailbox's key, whether its session is live."""

    node: str
    mailbox: str
    live: bool = True


@dataclass(frozen=True)
class Filing:
    """One message to be filed. ``to`` is the recipient's key, ``broadcast`` asks for a copy with an empty ``to``.

    One with a ``message_id`` is filed once, however often it is asked. ``node`` is the destination's, for a delivery
    that reaches several, and ``via`` the node that handed the message on, ``""`` for a sender of this box.
    ``more`` are the other fields that the sender gave, by their keys in the line.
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
    """A filing that is on disk: ``outcome`` is ``delivered`` or ``queued``, ``where`` names the mailbox."""

    outcome: str
    where: str


class WakeOutcome(Enum):
    """The result of a wake: ``WOKEN``, ``HELD`` (busy, try again), ``REFUSED`` (not a session of this waker), or
    ``OWED``: a first step is done, and the same waker is asked again for the next one.
    """

    WOKEN = "woken"
    OWED = "owed"
    HELD = "held"
    REFUSED = "refused"


@dataclass(frozen=True)
class Screen:
    """A session's terminal: its lines, the cursor's row and column from 0, its width."""

    lines: Sequence[str]
    row: int
    column: int
    width: int
    dim: frozenset[tuple[int, int]] = field(default_factory=frozenset)


@dataclass(frozen=True)
class Prompt:
    """A session's input box, while what is typed goes there and disturbs nothing.

    :param text: what it holds; ``""`` where it is free. A suggestion, which goes away when somebody types, is no text.
    :param columns: the longest line that fits.
    """

    text: str
    columns: int


@dataclass(frozen=True)
class HarnessSession:
    """A live conversation, as its harness's own files show it.

    ``pid`` and ``start`` (clock ticks since boot, as digits) are its process. ``label`` is the name that its person or
    its harness gave it, ``busy`` whether it works now (None: unknown), and ``pane`` its tmux pane, such as ``%7``.
    """

    conversation: str
    pid: int
    start: str
    label: str = ""
    busy: bool | None = None
    pane: str = ""


class NotSentError(SotbusError):
    """A transport did not send the request: the peer has not seen it, and it may be sent again."""

    code = "unavailable"


class OutcomeUnknownError(SotbusError):
    """A transport sent the request and got no answer in time: the peer may have acted on it."""

    code = "timeout"

    def __init__(self, text: str, *, hint: str = "", outcome_unknown: bool = True) -> None:
        super().__init__(text, hint=hint, outcome_unknown=outcome_unknown)


def member(plugin: object, protocol: type, name: str) -> Any:
    """An optional attribute or bound method of a plugin's object, or the protocol's default if it has none."""
    try:
        return getattr(plugin, name)
    except AttributeError as error:
        if error.name != name:  # a bug inside a property
            raise
        return vars(protocol)[name].__get__(plugin)


@runtime_checkable
class Delivery(Protocol):
    """A way for mail to reach a mailbox."""

    def reaches(self, destination: Destination) -> bool:
        """Whether that folder or node is this delivery's. No I/O."""

    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        """File one message; returning means that it is on disk there.

        :param deadline_s: seconds from now by which the answer is wanted.

        *Errors*: any :class:`SotbusError`: not filed, unless its ``outcome_unknown`` is set. Anything else that it
        raises, and what is no receipt, leave the outcome unknown.
        *Cancellation*: leaves nothing half done; a filing that has begun may still be filed.
        """

    async def serve(self, inbound: Inbound) -> None:
        """Take what comes in from elsewhere until cancelled; one that only sends may return at once."""


@runtime_checkable
class Inbound(Protocol):
    """What a serving transport hands requests to; given by the node."""

    async def answer(self, peer: str, request: bytes) -> bytes:
        """The answer to an authenticated peer's request."""

    def up(self, peer: str) -> None:
        """A peer's connection came up."""

    def down(self, peer: str, why: str = "") -> None:
        """A peer's connection went down. Without ``why``, the node looks for the reason in the statistics."""


@runtime_checkable
class Transport(Protocol):
    """Carries a request to a node and its answer back. It authenticates the peer and knows nothing of mail."""

    @classmethod
    def __subclasshook__(cls, other: type) -> bool:
        """Make ``isinstance`` ignore the optional members."""
        required = ("reaches", "request", "serve")
        return True if cls is Transport and all(hasattr(other, name) for name in required) else NotImplemented

    def reaches(self, node: str) -> bool:
        """Whether that node is one of this transport's. No I/O."""

    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        """One request, one answer.

        *Errors*: :class:`NotSentError` where the peer has not seen it; :class:`OutcomeUnknownError` where it may have.
        Anything else that it raises, and an answer that is not bytes, count as :class:`OutcomeUnknownError`.
        *Cancellation*: a late answer is dropped.
        """

    async def serve(self, inbound: Inbound) -> None:
        """Answer peers until cancelled, one after another or side by side. It may be called again after that."""

    def prepare(self, box: BoxFacts) -> Callable[[], None]:
        """Optional. Validate a reloaded config (SIGHUP): the peers, and the files that it names.

        It runs in a worker thread and may read files; it changes nothing. What it returns makes the change: the node
        calls that on trio's thread once every plugin has agreed, so it neither fails nor blocks.

        *Errors*: any :class:`SotbusError`: the node keeps what it had, for every plugin.
        """
        return lambda: None


@runtime_checkable
class Waker(Protocol):
    """How an idle session is notified of mail.

    Optional: ``async check(recipient) -> bool`` tells ``sotbus doctor`` whether :meth:`wake` would reach a session. It
    returns false for a session that is not this waker's, and raises SotbusError, with a hint, for an obstacle.
    """

    def facts(self, environ: Mapping[str, str]) -> dict[str, str]:
        """What this waker needs of a session's environment; empty where the session is not one of its own.

        :param environ: what the session's process was started with.
        """

    async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
        """Notify a session; REFUSED for a recipient that is not this waker's.

        *Errors*: SotbusError: as HELD, and its text says why, which ``sotbus node`` shows.

        :param recipient: what :meth:`facts` kept, and ``handle``, ``address``, ``harness``, ``conversation`` and
            ``pid``, each ``""`` where the session has none; ``owed`` is ``1`` after OWED, else ``""``.
        :param unread: how many messages wait.
        """


@runtime_checkable
class Harness(Protocol):
    """One kind of session: a program that people run agents in.

    Only ``name``, ``parkable`` and ``runs_in`` are required. Besides the members below it may have those of
    :class:`sotbus.api.BaseHarness`, which is the simplest way to write one.
    """

    @classmethod
    def __subclasshook__(cls, other: type) -> bool:
        """Make ``isinstance`` ignore the optional members."""
        return True if cls is Harness and hasattr(other, "runs_in") else NotImplemented

    @property
    def name(self) -> str:
        """Its base name, as in a registry entry's ``harness``."""

    @property
    def parkable(self) -> bool:
        """Whether a closed conversation of it can be taken up again, so that mail for it may wait."""

    @property
    def one_process_each(self) -> bool:
        """Whether one process of it is one conversation. Where several share one, no process identifies a session."""
        return True

    @property
    def events(self) -> Mapping[str, str]:
        """Its hook events by their own names, and which of :data:`HOOK_EVENTS` each is."""
        return {}

    @property
    def words(self) -> str:
        """How its agent is asked to read mail, as a part of a sentence: ``run sotbus poll``."""
        return "run sotbus poll"

    def runs_in(self, argv: Sequence[str]) -> bool:
        """Whether a process with this command line is one."""

    def prompt(self, screen: Screen) -> Prompt | None:
        """The input box, None where typing now could disturb anything. No I/O."""
        return None

    def is_free_prompt(self, screen: Screen) -> bool:
        """Whether the screen shows an empty input box. Typed wakes need :meth:`prompt`, to check what was typed."""
        found = member(self, Harness, "prompt")(screen)
        return found is not None and not found.text

    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        """The ID of the conversation that this process works for, or None where nothing names it.

        :param environ: this process's environment.
        :param hook_input: what the harness gave its hook; empty for any other call.
        """
        return None

    def sessions(self, environ: Mapping[str, str]) -> Sequence[HarnessSession]:
        """The live sessions that its own files show; empty where it keeps none. It blocks, and does no other I/O.

        A file that cannot be read, or whose process has ended, is skipped.
        """
        return ()

    def answer(self, event: str, text: str) -> str:
        """What its hook prints so that the agent reads a text; ``""`` where the event takes none, and for no text.

        :param event: one of :data:`HOOK_EVENTS`. At ``turn-end`` the text is why the turn must go on, and at ``start``
            and ``tool`` it is context.
        """
        return ""
