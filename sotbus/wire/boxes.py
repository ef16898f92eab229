"""The requests and results with which ``doctor`` and ``top`` learn the state of the user's boxes (docs/protocol.md)."""

import re
from enum import StrEnum

from sotbus.wire.fields import Request, Result
from sotbus.wire.kinds import Role
from sotbus.wire.results import Need, SessionRow


class ContactOutcome(StrEnum):
    """The outcome of asking a node for its :class:`BoxReport`."""

    ANSWERED = "answered"
    DOWN = "down"
    WITHHELD = "withheld"


class WorkScope(StrEnum):
    """How much of its :class:`BoxWork` a box is asked for."""

    NONE = ""
    NEEDS = "needs"  # all but ``rows``
    ROWS = "rows"


def is_plain_word(text: str) -> bool:
    """Check whether a name can stand in a command as it is: no shell interprets it, and it is not an option."""
    return re.fullmatch(r"[\w.][\w.~-]{0,254}", text, re.ASCII) is not None


def command_on(box: str, words: str) -> str:
    """Return the shell command that runs ``sotbus WORDS`` on a box, or here if ``box`` is empty."""
    return f"sotbus on {box if is_plain_word(box.replace('@', '.')) else 'BOX'} {words}" if box else f"sotbus {words}"


class BoxWork(Result):
    """The work on a box: what needs the person, and the number of unfinished ``jobs``.

    ``rows`` are the parked sessions, and all that have unread mail or jobs. It is None if they were left out.
    """

    needs: list[Need]
    jobs: int
    rows: list[SessionRow] | None = None
    has_inbox: bool = False


class BoxReport(Result):
    """A node's report on how its box files mail for handles.

    ``record`` is the content of its comm folder's lock record, on one line; boxes that share a folder have the same.
    ``obstacle`` says why the node cannot append, or is ``""`` if it can; ``hint`` may add the cause and a remedy.
    ``is_guest`` says that the folder belongs to another box. With ``relies_on_hub``, the obstacle is only that this
    guest lacks the folder's lock manager.

    ``default_route`` is a name from its peers file, or ``""``.

    If the request has asked for ``work``, that replaces the fields about filing. ``is_overseen`` then says whether the
    asking node has the right ``oversee`` there.
    """

    node: str
    version: str
    lock_manager: str = ""
    record: str = ""
    obstacle: str = ""
    hint: str = ""
    is_guest: bool = False
    relies_on_hub: bool = False
    default_route: str = ""
    work: BoxWork | None = None
    is_overseen: bool = False


class BoxContact(Result):
    """A node's entry for another box of its user, and the outcome of asking that box for its report.

    ``allow`` lists what that box may do on the asking node, and ``granted`` the reverse. Each is None if its entry has
    no ``allow``. ``detail`` says why there is no report, and ``hint`` is the transport's remedy. ``clash`` says how the
    roles in the two entries conflict. ``may_be_absent`` is true for a box outside the view, such as a roaming one.
    """

    node: str
    role: Role | str
    outcome: ContactOutcome
    transport: str = ""
    version: str = ""
    detail: str = ""
    hint: str = ""
    clash: str = ""
    may_be_absent: bool = False
    allow: list[str] | None = None
    granted: list[str] | None = None
    report: BoxReport | None = None


class BoxContacts(Result):
    contacts: list[BoxContact]


class Boxes(Result):
    """The reports of a node and of its user's other boxes.

    ``contacts`` are its own peers. ``spokes`` are its hub's other spokes, as the hub sees them. If the hub gave none,
    ``unlisted`` says why, and ``unchecked`` names those that are known. ``role`` is the one that the hub gives it.
    """

    own: BoxReport
    role: Role | str = ""
    contacts: list[BoxContact] = []
    spokes: list[BoxContact] = []
    unlisted: str = ""
    unchecked: list[str] = []


class BoxesRequest(Request[Boxes], op="sotbus.boxes", for_agents=False):
    """A request that the node ask all boxes of its user for their reports, or with ``hub_only`` just its hub."""

    hub_only: bool = False

    def may_cross(self) -> bool:
        return True


class BoxSummary(Result):
    """Another box of the user, and whether it is known to have an inbox of its own."""

    node: str
    box: str
    has_inbox: bool = False


class Needs(Result):
    needs: list[Need]
    boxes: list[BoxSummary]


class NeedsRequest(Request[Needs], op="sotbus.needs", for_agents=False):
    """A request for what needs the person on their other boxes, which have ``wait_s`` seconds to answer."""

    wait_s: float

    def may_cross(self) -> bool:
        return True


class PeerBox(Request[BoxReport], op="box", for_agents=False):
    """A request for the report of another node of the same user."""

    work: WorkScope = WorkScope.NONE


class PeerSpokeBoxes(Request[BoxContacts], op="spoke_boxes", for_agents=False):
    """A spoke's request that its hub ask the user's other spokes for their reports."""

    work: WorkScope = WorkScope.NONE
    wait_s: float = 0.0
