"""The requests with which ``show`` and ``top`` learn what a box's agents have said and asked (docs/protocol.md).

Only the person gets their results. So they are no part of the overview, which any client may ask for.
"""

from sotbus.wire.fields import Request, Result
from sotbus.wire.results import SessionRow


class ShownQuestion(Result):
    """An unanswered question. ``peer`` names its other party, and ``text`` is its start."""

    id: str
    peer: str
    age_s: int
    text: str = ""


class SessionPlace(Result):
    """A terminal in which a session may be shown: its process, and in tmux the server's socket and the pane."""

    pid: int
    tmux_socket: str = ""
    tmux_pane: str = ""


class Shown(SessionRow):
    """A row of ``sotbus top`` with its details. Times are Unix times on its box, whose clock was at ``at``; 0: unknown.

    ``since`` is when its state began, and ``said_at`` when it said its ``last_words``, which are whole here.
    ``at_work`` is true if it is in a turn and not blocked, or mail is about to begin one.

    ``places`` has several terminals if the agent program does not tell which of them shows the conversation.
    """

    node: str
    name: str
    at: float
    since: float = 0.0
    said_at: float = 0.0
    at_work: bool = False
    folder: str = ""
    places: list[SessionPlace] = []
    owes: list[ShownQuestion] = []
    awaits: list[ShownQuestion] = []


class ShowRequest(Request[Shown], op="sotbus.show"):
    """A request to describe a session or service of the box that gets it, even one that has ended.

    :param address: a name, ``@handle`` or ID, without a node.
    :param follows: describe the conversation that has replaced it, as after ``/clear``, if there is one.
    """

    address: str
    follows: bool = False


class SessionWords(Result):
    """The first line of a session's last words, the request of its last dialog, and a question without a dialog."""

    id: str
    last_words: str = ""
    request: str = ""
    question: str = ""


class Words(Result):
    sessions: list[SessionWords]


class WordsRequest(Request[Words], op="sotbus.words"):
    """A request for the words of a box's sessions, the most recently active first, as far as they fit a response."""
