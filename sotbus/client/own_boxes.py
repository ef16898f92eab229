"""Blocking requests to all of the user's boxes, for the person's commands. The node checks the right ``oversee``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, NamedTuple, TypeVar

from sotbus.errors import SotbusError
from sotbus.wire.oversight import OverseeRequest, OwnBox, OwnBoxesRequest

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.client.node import NodeClient
    from sotbus.wire.fields import Request, Result

R = TypeVar("R", bound="Result")

AT_ONCE = 32
"""Maximum number of boxes that are asked at once. A hub serves at most 64 such requests of one peer."""


class Answer(NamedTuple, Generic[R]):
    """A box's result, or else the reason why it gave none."""

    box: OwnBox
    result: R | None = None
    error: SotbusError | None = None


def list_boxes(node: NodeClient, selector: str = "") -> list[OwnBox]:
    """Return the user's boxes, this one first; or only the one that ``selector`` names. *Errors*: SotbusError."""
    return node.call(OwnBoxesRequest(selector)).boxes


def ask_box(node: NodeClient, box: OwnBox, request: Request[R]) -> R:
    """Have a box perform a request. *Errors*: SotbusError, with the remedy if the box cannot be asked."""
    if box.is_here:
        return node.call(request)
    if box.problem:
        raise SotbusError(box.problem, hint="run 'sotbus doctor --all'")
    result = node.call(OverseeRequest(box.node, request.op, request.payload()))
    try:
        return request.result.read(result)
    except ValueError as error:
        raise SotbusError(f"{box.box} sent an invalid response ({error})") from None


def ask_boxes(node: NodeClient, boxes: Sequence[OwnBox], request: Request[R]) -> list[Answer[R]]:
    """Ask the boxes at once, and return their answers in the same order."""

    def ask(box: OwnBox) -> Answer[R]:
        try:
            return Answer(box, ask_box(node, box, request))
        except SotbusError as error:
            return Answer(box, error=error)

    if len(boxes) == 1:
        return [ask(boxes[0])]
    from concurrent.futures import ThreadPoolExecutor  # slow to import, and one box does not need it

    with ThreadPoolExecutor(AT_ONCE) as pool:
        return list(pool.map(ask, boxes))
