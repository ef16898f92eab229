"""What a client of ``agent.sock`` may ask for: each operation's name and its request (docs/protocol.md)."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import TYPE_CHECKING, Any, TypeVar

from sotbus.errors import BadRequest
from sotbus.text import quoted

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

R = TypeVar("R")

REGISTER, RELEASE, SERVICE, SEND = "register", "release", "service", "send"
RECIPIENTS, RESOLVE, MESSAGE = "recipients", "resolve", "message"
BIND, TURN, TOOL, SYNC = "bind", "turn", "tool", "sync"
ACK, THREAD, MUTE = "ack", "thread", "mute"
REPLIES, MAIL, NODE, WAIT = "replies", "mail", "node", "wait"

TYPES: dict[str, tuple[type, str]] = {
    "str": (str, "text"),
    "str | None": (str, "text"),
    "int": (int, "a whole number"),
    "bool": (bool, "true or false"),
    "list[str]": (list, "a list of texts"),
}
"""What a request's fields are annotated with, and what a person calls that."""


@dataclass(frozen=True)
class RegisterRequest:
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


@dataclass(frozen=True)
class SyncRequest:
    """The session record with this ``key`` has changed."""

    key: str


@dataclass(frozen=True)
class ReleaseRequest:
    """The caller's session ends for good. ``ended`` is ``released``, or ``closed`` where its harness says so."""

    ended: str = "released"


@dataclass(frozen=True)
class ServiceRequest:
    """``action`` is ``register``, ``release`` or ``list``; the process is named as in :class:`RegisterRequest`.

    With ``token`` the service is whoever shows the new token of the response, over HTTP, also without a process.
    """

    action: str
    name: str = ""
    pid: int = 0
    start: int = 0
    token: bool = False


@dataclass(frozen=True)
class BindRequest:
    """A subagent of the caller's session can be written to, by its harness's ID of it and by a ``name``."""

    agent_id: str
    name: str = ""


@dataclass(frozen=True)
class TurnRequest:
    """A subagent's turn has begun or is over: ``action`` is ``begin`` or ``end``. The first one also binds it."""

    action: str
    agent_id: str
    name: str = ""


@dataclass(frozen=True)
class ToolRequest:
    """``action`` is ``begin`` or ``end``: for as long, what is sent under this ``id`` of a tool use is a subagent's."""

    action: str
    id: str
    agent_id: str = ""


@dataclass(frozen=True)
class SendRequest:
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


@dataclass(frozen=True)
class RecipientsRequest:
    """Whom a text can be sent to, from the ``skip``-th on; of a ``node``, if one is named."""

    skip: int = 0
    node: str = ""


@dataclass(frozen=True)
class ResolveRequest:
    """Which recipient an address names; nothing is sent."""

    to: str


@dataclass(frozen=True)
class MessageRequest:
    """What became of a message that the caller has sent, or got."""

    id: str


@dataclass(frozen=True)
class AckRequest:
    """The caller, or the subagent of it that ``child`` names, has seen to messages that it has got."""

    ids: list[str]
    note: str = ""
    child: str = ""


@dataclass(frozen=True)
class RepliesRequest:
    """The replies to a message that the caller has sent, after the one with the ID ``after``."""

    id: str
    after: str = ""


@dataclass(frozen=True)
class MailRequest:
    """The caller's mail, for a service that does not read its mailbox's file itself.

    :param after: the position of the last message that it has. The cursor moves there. By default, what is unread.
    :param peek: leave the cursor where it is.
    """

    after: str = ""
    peek: bool = False


@dataclass(frozen=True)
class WaitRequest:
    """The caller waits until its session is to wake."""


@dataclass(frozen=True)
class NodeRequest:
    """Which node this is."""


@dataclass(frozen=True)
class ThreadRequest:
    """The messages of the thread that the message with this ``id`` belongs to, from the ``skip``-th on."""

    id: str
    skip: int = 0


@dataclass(frozen=True)
class MuteRequest:
    """``action`` is ``add``, ``remove`` or ``list``: from whom the caller takes no mail.

    :param for_s: for how many seconds; 0 until it is removed.
    """

    action: str
    address: str = ""
    for_s: int = 0


def reader(request: Callable[..., R], op: str) -> Callable[[Mapping[str, Any]], R]:
    """What reads an operation's payload as its request. *Errors*: BadRequest, which names the field."""
    known = {field.name: str(field.type) for field in fields(request)}  # type: ignore[arg-type]

    def read(payload: Mapping[str, Any]) -> R:
        for name, value in payload.items():
            if name not in known:
                raise BadRequest(f"{op} has no field {quoted(name)}; it has {', '.join(known) or 'none'}")
            expected, words = TYPES[known[name]]
            if type(value) is not expected and not (value is None and "None" in known[name]):
                raise BadRequest(f"{op} takes {name} as {words}, not {quoted(value)}")
            if isinstance(value, list) and not all(isinstance(one, str) for one in value):
                raise BadRequest(f"{op} takes {name} as {words}, not {quoted(value)}")
        try:
            return request(**payload)
        except TypeError:
            missing = [one.name for one in fields(request) if one.name not in payload]  # type: ignore[arg-type]
            raise BadRequest(f"{op} needs {missing[0]}") from None

    return read
