"""The requests that ``sotbus send`` makes, their results, and the table of a send's options.

:mod:`sotbus.wire.operations` and :mod:`sotbus.wire.results` include them. They are declared apart, because declaring
all the others would slow down every send (docs/adr/0002-cold-start.md).
"""

from enum import StrEnum
from typing import NamedTuple, TypedDict

from sotbus.wire.fields import Request, Result
from sotbus.wire.kinds import RecipientKind, SendOutcome


class Addressed(Result):
    kind: RecipientKind
    address: str
    live: bool


class SessionStatus(Result):
    """The obstacle that keeps a session from its mail. Times are in seconds since the epoch, or 0 if there is none.

    ``text`` describes it in words that follow the session's name. ``remedy`` is given only on the session's own box.
    ``menu``: it waits at a menu about its failed turn. ``needs_terminal``: not even the person's mail wakes it from
    its pause or failed turn. ``sleeps_until``: the end of the sleep that it is in.
    """

    obstacle: str
    text: str = ""
    remedy: str = ""
    since: float = 0.0
    resets_at: float = 0.0
    retry_at: float = 0.0
    sleeps_until: float = 0.0
    menu: bool = False
    needs_terminal: bool = False


class RecipientNote(Result):
    """The recipient of a message as it was just after the send. ``name`` is empty if it has only an ID.

    ``paused`` is the reason for its pause, if it is paused: ``budget`` or ``manual``. ``unwakeable`` is the reason
    why nothing can wake it, if it is an agent and that is so. ``wakes`` is true if the message is known to wake it once
    it is idle, and ``awaits`` if it was waiting for this reply. ``note`` says it all in words. If ``name`` is private,
    other users see ``public_name`` in its place.
    """

    name: str
    public_name: str | None = None
    state: str
    paused: str = ""
    unwakeable: str = ""
    wakes: bool = False
    awaits: bool = False
    status: SessionStatus | None = None
    note: str = ""


class SendResult(Result):
    """The result of a send. ``no_reply`` says why no reply can return, if that is certain.

    ``notified`` tells another node of the same user that the filing node notifies the person. ``forwarded`` is
    true if mail for an ``@handle`` was left to another box or daemon. ``reply`` is the stored line of a service's
    reply that came at once, for a question without ``describe``.
    """

    outcome: SendOutcome
    id: str
    to: Addressed
    waits: str = ""
    unreachable: list[str] = []
    recipient: RecipientNote | None = None
    no_reply: str = ""
    notified: bool = False
    forwarded: bool = False
    reply: str = ""


class SendRequest(Request[SendResult], op="send", is_mail=True):
    """A request to send a message to an address. Retries with the same ``id`` or ``key`` deliver it only once.

    :param child: send as this subagent of the caller's session.
    :param tool: the ID of an agent's tool call in progress. The message is sent as the subagent that made that call.
    :param re: reply to the received message with this ID; ``to`` is then empty.
    :param expires_s: the message expires after this many seconds; 0 for never.
    :param quiet: do not wake an idle recipient, and do not keep a working one from ending its turn.
    :param sender: send anonymously under this name, instead of as the caller's session.
    :param expect_s: send the caller a notice if there is no answer within this many seconds; 0 for never.
    :param describe: add the recipient's name and state to the result, which takes the node longer.
    :param hold: let the message wait on this node if its node is unreachable and the peers file allows that.
    :param error: mark a reply as the report of a failure.
    :param wait_s: the caller will wait this many seconds for the first reply, which a full mailbox then accepts.
        A service does not begin the message after that time, unless ``expires_s`` gives another.
    :param wait_id: a new name for that wait, by which :class:`EndWaitsRequest` ends it.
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
    sender: str | None = None
    expect_s: int = 0
    describe: bool = False
    hold: bool = True
    error: bool = False
    wait_s: float = 0
    wait_id: str = ""

    def may_cross(self) -> bool:
        return not self.to.startswith("@")


class ArgumentKind(StrEnum):
    """The type of an option or an argument. A duration is written like ``90s`` or ``2h``, and sent as whole seconds."""

    TEXT = "text"
    FLAG = "flag"
    DURATION = "duration"


class SendOption(NamedTuple):
    """The form of one option in each interface. Its default is that of :class:`SendRequest`.

    :param about: its description in MCP and HTTP, and wherever it has no other.
    :param flag: its name in ``sotbus send``, ``ask`` and ``reply``. That of a true default turns the option off.
    :param argument: its name in MCP and HTTP, or ``""`` if they lack it.
    :param longest: the maximum length that their schemas give.
    :param in_ask: false if the command and the tool ``ask`` lack it.
    """

    kind: ArgumentKind
    about: str
    flag: str
    argument: str
    command_help: str = ""
    python_help: str = ""
    longest: int = 0
    in_ask: bool = True


SEND_OPTIONS = {
    "id": SendOption(
        ArgumentKind.TEXT,
        "use this message ID; a retry with the same ID is filed only once",
        flag="--id",
        argument="",
        python_help="the message's ID. A repeat with the same ID files nothing and returns the first outcome.",
    ),
    "key": SendOption(
        ArgumentKind.TEXT,
        "makes retries safe: calls with the same key send only one message",
        flag="--key",
        argument="idempotency_key",
        command_help="idempotency key; a retry with the same key and recipient is filed only once",
        python_help="an idempotency key: like ``id``, but it need only be unique for this sender and target.",
        longest=128,
    ),
    "child": SendOption(
        ArgumentKind.TEXT,
        "act as this subagent of yours (name or ID)",
        flag="--as",
        argument="as",
        command_help="send as one of your subagents, given by name or ID",
    ),
    "expires_s": SendOption(
        ArgumentKind.DURATION,
        "expire after this time, such as 90s, 10m, 2h or 3d",
        flag="--expires",
        argument="expires",
        command_help="expire after this time, such as 2h",
        python_help="mark the message as expired after this many seconds, rounded up.",
    ),
    "quiet": SendOption(
        ArgumentKind.FLAG,
        "deliver without waking or interrupting the recipient",
        flag="--quiet",
        argument="quiet",
        command_help="do not wake the recipient or prolong its turn",
        python_help="do not wake the recipient.",
    ),
    "expect_s": SendOption(
        ArgumentKind.DURATION,
        "you need an answer within this time, such as 10m. End your turn: the answer wakes you, or else one notice "
        "that says why none came. Any answer ends the deadline; after 'more later', reply with a new one",
        flag="--expect",
        argument="expect",
        command_help="get one notice if there is no answer within this time, such as 10m, or as soon as none can come",
        python_help="get one message with a :attr:`Message.notice` if there is no answer within this many seconds, or "
        "as soon as the recipient cannot answer.",
        in_ask=False,
    ),
    "hold": SendOption(
        ArgumentKind.FLAG,
        "false: fail if the recipient's node is unreachable, instead of delivering later",
        flag="--no-hold",
        argument="hold",
        command_help="fail if the recipient's node is unreachable, instead of delivering later",
        python_help="if false, fail instead of holding the message for an unreachable node. A held message is "
        "delivered later, or returned with a :attr:`Message.notice`.",
    ),
}
"""The options of a send, by their names in :class:`SendRequest` and in Python (docs/adr/0032-fields-and-options.md).

The commands, MCP and HTTP offer each of them. The classes below say which Python methods do, for type checkers too.
"""

OPTION_DEFAULTS = {
    name: SendRequest.defaults[name] if option.kind == ArgumentKind.FLAG else None
    for name, option in SEND_OPTIONS.items()
}
"""The value of each option that a command or a Python caller has omitted."""


class CommonKeywords(TypedDict, total=False):
    """The options of every Python method that sends a message."""

    hold: bool


class ScriptKeywords(CommonKeywords, total=False):
    """The options of :func:`sotbus.send`."""

    key: str | None
    quiet: bool


class ReplyKeywords(CommonKeywords, total=False):
    expect_s: float | None


class GatherKeywords(CommonKeywords, total=False):
    key: str | None
    expires_s: float | None


class AskKeywords(GatherKeywords, total=False):
    id: str | None


class PublishKeywords(GatherKeywords, ReplyKeywords, total=False):
    quiet: bool


class SendKeywords(AskKeywords, PublishKeywords):
    """The options of :meth:`sotbus.Bus.send`, which has all of the others."""


class EndWaitsRequest(Request[Result], op="sotbus.end_waits"):
    """A request to withdraw the questions of these waits, and of all askers that have gone.

    The node goes on until each service's box has learnt it. Without ``wait_ids``, it responds only once it has tried
    that for its own mailboxes, so that a service can wait for it.
    """

    wait_ids: list[str]


class NameCheck(Result):
    """``box`` selects another of the user's boxes that was last seen to have the name, if this one lacks it."""

    is_name: bool
    box: str = ""


class NameRequest(Request[NameCheck], op="is_name"):
    """A request to check whether a word names a recipient that this node knows, or that its hub remembers."""

    word: str


class DescribeRequest(Request[RecipientNote], op="sotbus.describe"):
    """A request for the status of the local session with this ID."""

    id: str
