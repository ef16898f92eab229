"""Pausing and resuming agents on any of the user's boxes, for ``sotbus pause``, ``resume`` and ``top``."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from sotbus.client.own_boxes import BoxAnswer, ask_about, ask_box, ask_boxes, list_boxes
from sotbus.errors import SotbusError
from sotbus.wire.actions import PauseAction
from sotbus.wire.boxes import is_plain_word
from sotbus.wire.operations import PauseRequest
from sotbus.wire.oversight import OwnBox
from sotbus.wire.resolve.nodes import may_select

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.client.node import NodeClient
    from sotbus.wire.results import Paused


def change_one(node: NodeClient, action: PauseAction, name: str, selector: str = "") -> list[BoxAnswer[Paused]]:
    """Do ``pause`` or ``resume`` to the session with this name or address. *Errors*: SotbusError."""
    return [BoxAnswer(*ask_about(node, name, partial(PauseRequest, action), selector))]


def change_all(node: NodeClient, action: PauseAction, selector: str = "") -> list[BoxAnswer[Paused]]:
    """Do it to every agent on all boxes, or on the one that ``selector`` names. *Errors*: SotbusError.

    A host that has agents in a shared home, and no link, gets an answer with an error: mail still reaches them.
    """
    boxes = list_boxes(node, selector)
    begun = ask_boxes(node, boxes, PauseRequest(action, everyone=True))
    answers = [_change_rest(node, action, answer) for answer in begun]
    if selector or any(box.problem for box in boxes):
        return answers
    hosts = {host for answer in answers if answer.result for host in answer.result.other_hosts}
    unlinked = [host for host in hosts if not any(may_select(host, box.node) for box in boxes)]
    return answers + [_not_linked(host, action) for host in sorted(filter(is_plain_word, unlinked))]


def _change_rest(node: NodeClient, action: PauseAction, answer: BoxAnswer[Paused]) -> BoxAnswer[Paused]:
    """Go on with a box that has more agents than one request has time for. After an error, the result is partial."""
    box, result, _ = answer
    while result is not None and result.stopped_after:
        try:
            rest = ask_box(node, box, PauseRequest(action, everyone=True, after=result.stopped_after))
        except SotbusError as error:
            return BoxAnswer(box, result, error)
        rest["sessions"] = sorted(result.sessions + rest.sessions)
        result = rest
    return answer._replace(result=result)


def _not_linked(host: str, action: PauseAction) -> BoxAnswer[Paused]:
    hint = f"run 'sotbus {action} --all' there"
    error = SotbusError("its agents share a comm folder with yours, but no link leads to it", hint=hint)
    return BoxAnswer(OwnBox(node=host, box=host), error=error)


def changed_names(answers: Iterable[BoxAnswer[Paused]]) -> list[str]:
    """Return the sessions that were paused or resumed. Those of other boxes are written ``NAME@BOX``."""
    names: list[str] = []
    for box, result, _ in answers:
        if result is not None:
            names += (name if box.is_here else f"{name}@{box.box}" for name in result.sessions)
    return names
