"""The requests that ``sotbus send`` makes, and their results.

:mod:`sotbus.wire.operations` and :mod:`sotbus.wire.results` include them. They are declared apart, because declaring
all the others would slow down every send (docs/adr/0002-cold-start.md).
"""

from sotbus.wire.fields import Request, Result


class Addressed(Result):
    kind: str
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

    outcome: str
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
