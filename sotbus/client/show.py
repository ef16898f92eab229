"""The person's look at sessions on all of their boxes: finding one, and the words in the rows of ``top``. Blocking."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from sotbus.client.own_boxes import ask_about, ask_boxes, list_boxes
from sotbus.errors import NoLiveSession, NotHere, Refused, SotbusError
from sotbus.machine.text import bounded
from sotbus.wire import subcodes
from sotbus.wire.activity import Activity
from sotbus.wire.boxes import ContactOutcome
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.needs import NeedKind
from sotbus.wire.resolve.errors import Ambiguous, Gone, NotFound, Unavailable
from sotbus.wire.show import ShowRequest, WordsRequest

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from sotbus.client.node import NodeClient
    from sotbus.client.own_boxes import BoxAnswer
    from sotbus.wire.oversight import OwnBox
    from sotbus.wire.results import Overview, SessionRow
    from sotbus.wire.show import SessionWords, Shown

    OnMissing = Callable[[list[BoxAnswer[Shown]]], object]

UNRESOLVED = (NotFound.code, Gone.code, Unavailable.code, NoLiveSession.code, NotHere.code)
"""The codes with which a send refuses a name that some box may still be able to describe."""

NOT_RUNNING = (Activity.PARKED, Activity.DOWN)


class Found(NamedTuple):
    """A session or service, and the box that has described it."""

    box: OwnBox
    shown: Shown


def find(node: NodeClient, name: str, selector: str = "", on_missing: OnMissing = lambda _: None) -> Found:
    """Describe the recipient that a send to ``name`` would reach, or else the one that last had that name.

    :param selector: the only box on which to look.
    :param on_missing: called with the boxes that were searched for it, but gave no answer.

    *Errors*: those of :func:`ask_about`.
    """
    from sotbus.wire.address import AtHandle, parse_target  # slow to import, and the overview does not need it

    target = parse_target(name)
    if selector or (not isinstance(target, AtHandle) and target.node):
        return Found(*ask_about(node, name, ShowRequest, selector))
    try:
        found = Found(*ask_about(node, name, ShowRequest))
    except Refused as error:
        if error.code in UNRESOLVED and (latest := _search(node, name, on_missing, error.nodes)):
            return latest
        raise
    if found.shown.state in NOT_RUNNING:
        return _search(node, name, on_missing) or found
    return found


def _search(node: NodeClient, name: str, on_missing: OnMissing, in_error: Collection[str] = ()) -> Found | None:
    """Ask every box, and return the session that is running, or else the last to have ended. *Errors*: Ambiguous.

    :param in_error: the nodes that the caller's error names if nothing is found, so that ``on_missing`` need not.
    """
    answers = ask_boxes(node, list_boxes(node), ShowRequest(name))
    found = [Found(answer.box, answer.result) for answer in answers if answer.result is not None]
    missing = [answer for answer in answers if answer.error and not _is_absent(answer.error)]
    on_missing([answer for answer in missing if found or answer.box.node not in in_error])
    running = [each for each in found if each.shown.state not in NOT_RUNNING]
    if len(running) > 1:
        candidates = (f"{name.removeprefix('@')}@{each.box.box}" for each in running)
        raise Ambiguous(f"{len(running)} of your boxes have {bounded(name)}", candidates)
    return max(running or found, key=lambda each: each.shown.since - each.shown.at, default=None)


def _is_absent(error: SotbusError) -> bool:
    return error.code == NotFound.code or error.subcode == subcodes.ELSEWHERE


def overview_with_words(node: NodeClient) -> Overview:
    """Fetch the overview, and add the agents' last words and requests from each box that gives them.

    *Errors*: those of :meth:`NodeClient.overview`.
    """
    overview = node.overview()
    try:
        answers = ask_boxes(node, _list_answering(node, overview), WordsRequest())
    except SotbusError:  # as in a container
        return overview
    for answer in answers:
        by_id = {words.id: words for words in reversed(answer.result.sessions)} if answer.result else {}
        for row in overview.sessions:
            if row.id in by_id and _may_be_on(row, answer.box):
                _add_words(row, by_id[row.id])
    return overview


def _list_answering(node: NodeClient, overview: Overview) -> list[OwnBox]:
    """List the boxes that have answered for an overview, so that nobody waits twice for one that is away."""
    away = {
        need.node for need in overview.needs if need.kind == NeedKind.UNCHECKED and need.cause == ContactOutcome.DOWN
    }
    is_alone = overview.boxes - len(away) <= 1
    return [box for box in list_boxes(node, overview.node if is_alone else "") if box.node not in away]


def _may_be_on(row: SessionRow, box: OwnBox) -> bool:
    """Check whether a row's session is on a box. On a shared comm folder, a handle's may be on any of the user's."""
    return row.address.partition("@")[2] == box.node or (row.kind == RecipientKind.HANDLE and row.local)


def _add_words(row: SessionRow, words: SessionWords) -> None:
    if words.last_words:
        row["last_words"] = words.last_words
    if words.request and row.state == Activity.BLOCKED:
        row["request"] = words.request
    elif words.question and row.state != Activity.PARKED:
        row["request"] = words.question
