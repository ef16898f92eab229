"""The search of a box's mail for the feed: its query, the events that it yields, and their pages (docs/protocol.md)."""

from enum import StrEnum
from typing import Any

from sotbus.wire.fields import Request, Result
from sotbus.wire.results import PastMessage

EX_COSTLY_PATTERN = 3
"""The exit status of a search's process whose pattern has exceeded its limits."""


class RunPart(StrEnum):
    """The part that a message has in a run of requests."""

    NONE = ""
    REQUEST = "request"  # a question, or a program's message
    RESPONSE = "response"  # a program's reply


class FeedQuery(Result):
    """The messages that are wanted of each box, and the names under which the box that reads them knows the others.

    ``reader`` is that box's node, ``boxes`` are all nodes of its user, and ``nicknames`` its names for any nodes.
    Without a ``reader``, the names are those of the node that searches.

    ``since`` is a time stamp, ``grep`` a regular expression, and ``party`` the name of a sender or recipient.
    ``threads`` has the IDs of one thread, which may differ between boxes. ``ending`` selects by an ID or its ending.

    ``most`` limits the result to the last messages. With ``folds``, those that may belong to a run of requests do not
    count. ``cut`` limits the characters of each text. With ``follows``, the search goes on with new mail, whatever
    its date. With ``resumes`` too, it gives the mail after the position of an earlier search in place of past mail.
    """

    reader: str = ""
    boxes: list[str] = []
    nicknames: dict[str, str] = {}
    since: str = ""
    grep: str | None = None
    sender: str | None = None
    party: str | None = None
    threads: list[str] = []
    ending: str | None = None
    most: int | None = None
    folds: bool = False
    cut: int = 0
    follows: bool = False
    resumes: bool = False

    def replace(self, **changes: object) -> "FeedQuery":
        """Return a copy with some fields changed."""
        return self.read(self | changes)


class FeedRow(Result):
    """A message as one box has it.

    ``key`` is the same for all copies of a message on all boxes, and the one with the highest ``weight`` is shown.
    ``place`` sorts it. ``link_id`` is its ID on other nodes, if that differs.
    ``part`` is ``REQUEST``, ``RESPONSE`` or empty. The two flags are false where nothing shows that it is a program.
    """

    message: PastMessage
    key: str
    place: str
    weight: int
    link_id: str = ""
    part: RunPart = RunPart.NONE
    from_program: bool = False
    to_program: bool = False


class FeedEvent(Result):
    """One step of a search. It has one of these fields.

    ``mark`` is a time on the box's clock, in seconds since the epoch: the mail up to then has been given. The first
    one ends the past mail. If the query follows, a mark comes with the items of ``position`` that have changed, which
    only that box can interpret.

    ``problem`` says what could not be read, and ``note`` what was left out on purpose.
    After an ``error``, which may have a ``hint``, the search has ended.
    """

    row: FeedRow | None = None
    mark: float = 0.0
    position: dict[str, Any] = {}
    problem: str = ""
    note: str = ""
    error: str = ""
    hint: str = ""


class FeedPage(Result):
    """The next part of a search's events, which are lines of JSON. It may be empty, or end within a line.

    ``search`` is the token for the next page, or empty after the last.
    """

    text: str
    search: str = ""


class FeedRequest(Request[FeedPage], op="feed"):
    """A request for the first page of a ``query``, given as JSON, or for the next page of a ``search``.

    With both, ``query`` is the next piece of the position at which that search resumes. The position is a line of JSON,
    and may be longer than a request.

    Each page is given once, so after any failure the caller must begin a new search.
    """

    query: str = ""
    search: str = ""
