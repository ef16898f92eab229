"""Blocking requests to all of the user's boxes, for the person's commands. The node checks the right ``oversee``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, NamedTuple, TypeVar

from sotbus.errors import Refused, SotbusError
from sotbus.wire import subcodes
from sotbus.wire.oversight import OverseeRequest, OwnBox, OwnBoxesRequest
from sotbus.wire.resolve.errors import Ambiguous, NotFound, UnknownNode

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.client.node import NodeClient
    from sotbus.wire.fields import Request, Result

R = TypeVar("R", bound="Result")

AT_ONCE = 32
"""Maximum number of boxes that are asked at once. A hub serves at most 64 such requests of one peer."""


class BoxAnswer(NamedTuple, Generic[R]):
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


def ask_boxes(node: NodeClient, boxes: Sequence[OwnBox], request: Request[R]) -> list[BoxAnswer[R]]:
    """Ask the boxes at once, and return their answers in the same order."""

    def ask(box: OwnBox) -> BoxAnswer[R]:
        try:
            return BoxAnswer(box, ask_box(node, box, request))
        except SotbusError as error:
            return BoxAnswer(box, error=error)

    if len(boxes) == 1:
        return [ask(boxes[0])]
    from concurrent.futures import ThreadPoolExecutor  # slow to import, and one box does not need it

    with ThreadPoolExecutor(AT_ONCE) as pool:
        return list(pool.map(ask, boxes))


def ask_about(
    node: NodeClient, name: str, make_request: Callable[[str], Request[R]], selector: str = ""
) -> tuple[OwnBox, R]:
    """Ask the box that runs the session with this name or address, and return that box and its result.

    :param make_request: builds the request, given the name without its ``@NODE``.
    :param selector: the box for a name that has no ``@NODE``. Without it, the name is resolved as for a send.

    *Errors*: SotbusError.
    """
    from sotbus.wire.address import Address, parse_target  # slow to import, and a listing does not need it

    target = parse_target(name)
    if isinstance(target, Address):
        name = str(target.recipient)
        selector = target.node or selector
    request = make_request(name)
    if selector:
        return _ask_host(node, list_boxes(node, selector)[0], request)
    try:
        selector = node.resolve(name.removeprefix("@")).address.partition("@")[2]
    except Refused as unresolved:
        if unresolved.code == Ambiguous.code:
            raise
        try:  # a send refuses a session that has ended, and a label while another box is down
            return _ask_host(node, list_boxes(node)[0], request)
        except SotbusError as error:
            if error.code != NotFound.code:
                raise
            away = [box for box in list_boxes(node) if box.node in unresolved.nodes]
            if not away:
                raise (error if unresolved.nodes else unresolved) from None
        return _ask_host(node, away[0], request)  # its error has the remedy for a box, and not for a send
    return _ask_host(node, list_boxes(node, selector)[0], request)


def _ask_host(node: NodeClient, box: OwnBox, request: Request[R]) -> tuple[OwnBox, R]:
    """Ask a box about a session. If that runs on another host of its shared home, ask there."""
    try:
        return box, ask_box(node, box, request)
    except Refused as error:
        if error.subcode != subcodes.ELSEWHERE or not error.candidates:
            raise
        elsewhere = error
    try:
        (box,) = list_boxes(node, elsewhere.candidates[0].partition("@")[2])
    except Refused as error:
        if error.code == UnknownNode.code:
            raise elsewhere from None
        raise
    return box, ask_box(node, box, request)
