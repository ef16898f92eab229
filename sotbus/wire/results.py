"""What the node's operations return (docs/protocol.md). The MCP and OpenAPI schemas are derived from these classes."""

from sotbus.wire.fields import Result

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class Row(Result):
    workspace_id: str


class Status(Result):
    """What ``sotbus node`` shows. Another product's daemon has no status."""

    version: str = ""
    status: dict[str, "Any"] | None = None


class Wakes(Result):
    sessions: list[dict[str, "Any"]]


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
    services: list[Service] = []  # noqa: RUF012


class Addressed(Result):
    kind: str
    address: str
    live: bool


class SendResult(Result):
    outcome: str
    id: str
    to: Addressed
    waits: str = ""


class Listed(Addressed):
    label: str
    parked: bool
    since: float = 0.0
    busy: bool | None = None
    unread: int = 0
    unread_since: str = ""


class Recipients(Result):
    recipients: list[Listed]
    more: bool = False


class Step(Result):
    step: str
    found: str


class Destination(Addressed):
    waits: str = ""
    agent_id: str = ""
    node: str = ""


class Resolution(Result):
    """Has either a ``destination`` or an ``error`` code."""

    steps: list[Step]
    destination: Destination | None = None
    error: str = ""
    detail: str = ""
    hint: str = ""
    candidates: list[str] = []  # noqa: RUF012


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
    """Release 0.1.0 returns no IDs."""

    ids: list[str] = []  # noqa: RUF012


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


class Messages(Result):
    messages: list[Message]
    more: bool
    note: str = ""


class Thread(Result):
    """A pruned line is empty. ``copies`` locates each copy of the message by its ID; release 0.1.0 omits it."""

    thread: str
    lines: list[str]
    more: bool
    copies: dict[str, str] | None = None


class Mute(Result):
    address: str
    until: float


class Mutes(Result):
    address: str = ""
    muted: list[Mute] = []  # noqa: RUF012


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
