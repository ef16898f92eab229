"""The requests and results with which commands look up past mail and the names of sessions (docs/protocol.md).

They are served only on ``agent.sock``, except for :class:`PeerNameHint` and :class:`PeerSpokeHints`.
"""

from dataclasses import field
from enum import StrEnum

from sotbus.wire.fields import Request, Result
from sotbus.wire.kinds import RecipientKind

NO_END = 1e18
"""A position after all stored mail, and the end of a period that has not ended."""


class StoredKind(StrEnum):
    """The kind of mail in the node's store."""

    AWAY = "away"  # copies of mail sent to other nodes
    KEPT = "kept"  # replies that have no mailbox


class StoredLine(Result):
    """A message in the node's store, as a mailbox line.

    ``to`` is the recipient's address, and ``name`` its name if the address has an ID. ``link_id`` is the ID under which
    other nodes know the message. ``state`` is ``held``, ``returned`` or ``unconfirmed``, or empty if it was filed.
    """

    line: str
    to: str
    name: str = ""
    link_id: str = ""
    state: str = ""


class StoredPage(Result):
    """A page of stored mail. ``next`` is the position of its last message, and ``newest`` the highest one.

    ``sending`` is the lowest position of a message that was left out because its send has not ended, or 0.
    """

    lines: list[StoredLine]
    next: float
    more: bool
    newest: float = 0.0
    sending: float = 0.0


class StoredMailRequest(Request[StoredPage], op="stored_mail"):
    """A request for the stored mail of one ``kind`` that follows a position, or with ``backwards`` precedes it.

    :param words: going backwards, the node may leave out the messages that have none of these, in any case.
    """

    kind: StoredKind
    position: float
    backwards: bool = False
    words: list[str] = field(default_factory=list)


class MailboxPart(Result):
    """The lines of a mailbox that a search must read: those at ``offsets``, and all from the offset ``end`` on.

    That holds only if the file still has this ``checksum`` before ``end``. Otherwise it must read all.
    """

    kind: RecipientKind
    stem: str
    offsets: list[int] = []
    end: int = 0
    checksum: int = 0


class MailboxParts(Result):
    """The only mailboxes that can have the wanted messages, or None if the node cannot tell."""

    parts: list[MailboxPart] | None


class LocateRequest(Request[MailboxParts], op="locate"):
    """A request for the places of the messages whose ID or thread has one of these ``endings``."""

    endings: list[str]


class Bearer(Result):
    """A session that has or had a name, with its handle at that time. Times are in seconds since the epoch."""

    id: str
    handle: str
    since: float
    until: float


class Bearers(Result):
    """The sessions with a name, the latest first. ``hint`` says how to reach the latest, if the name does not."""

    sessions: list[Bearer]
    hint: str = ""


class BearersRequest(Request[Bearers], op="bearers"):
    """A request for the sessions of this node that have or had ``name`` as their label or handle."""

    name: str


class SessionName(Result):
    name: str


class SessionNameRequest(Request[SessionName], op="session_name"):
    """A request for the name that people know for a session's or subagent's ID. It is empty if there is none."""

    id: str


class NameHint(Result):
    """Advice on a name that reaches nobody: ``former`` says whose it was, and ``similar`` lists addresses like it."""

    former: str = ""
    similar: list[str] = []


class PeerNameHint(Request[NameHint], op="name_hint", for_agents=False):
    """A request for the advice of another node of the same user."""

    name: str


class PeerSpokeHints(Request[NameHint], op="spoke_hints", for_agents=False):
    """A spoke's request that its hub collect the advice of the user's other spokes."""

    name: str


class WholeId(Result):
    id: str


class WholeIdRequest(Request[WholeId], op="whole_id"):
    """A request for the ID with this ``ending``, among the messages that the caller may see.

    If none matches, the result is ``ending``.
    """

    ending: str
