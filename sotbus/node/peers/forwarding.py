"""The forwarding of handle mail to another node: to the hub, or as an offer to all linked boxes."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from sotbus.errors import BadRequest, Busy, FilingFailed, NotHere, Refused, SotbusError
from sotbus.node.peers.links import WRITE_WAIT_S
from sotbus.wire.response import NOT_HERE

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.node.peers.links import Links
    from sotbus.wire.operations import FileRequest
    from sotbus.wire.response import Response

FILED, REFUSED, NOT_LISTED, NO_ANSWER, NOT_SENT = "filed", "refused", "not listed", "no answer", "not sent"
"""The outcomes of offering a message to a box.

FILED: it filed the message. REFUSED: it has the handle, but refused. NOT_LISTED: it does not have the handle.
NO_ANSWER: it gave no response, or an inconclusive one. NOT_SENT: the offer was never sent.
"""

LISTED = frozenset({"no_live_session", "file_failed", "too_large"})
"""Error codes which, like the ``bad_*`` codes, mean that the box has the handle but refused the message."""


class Offered:
    """The outcome of offering a message to one box, with the text and code of its response or error.

    An unexpected error code counts as no answer, because the box received the message and its fate is uncertain.
    ``unsure`` is true if the box may have filed the message.
    """

    __slots__ = ("code", "hint", "node", "result", "unsure", "words")

    def __init__(self, node: str, response: Response | SotbusError) -> None:
        self.node = node
        self.words, self.code, self.hint = str(response), response.code, response.hint
        self.unsure = response.outcome_unknown
        if isinstance(response, SotbusError):
            self.result = NO_ANSWER if response.outcome_unknown else NOT_SENT
            return
        self.words = response.error or ""
        if response.ok:
            self.result = FILED
        elif response.code in LISTED or response.code.startswith("bad_"):
            self.result = REFUSED
        elif response.code == NOT_HERE and not response.outcome_unknown:
            self.result = NOT_LISTED
        else:
            self.result, self.unsure = NO_ANSWER, True


async def forward(links: Links, hub: str, request: FileRequest, deadline: float) -> None:
    """Send a message to the hub. *Errors*: the hub's own refusal; FilingFailed if it does not answer."""
    try:
        response = await links.ask(hub, request, deadline - trio.current_time())
    except (Busy, BadRequest):
        raise
    except SotbusError as error:
        text = f"the hub did not answer at {hub}: {error}"
        raise FilingFailed(text, hint=error.hint, outcome_unknown=error.outcome_unknown) from error
    response.check()


async def offer(links: Links, boxes: Sequence[str], request: FileRequest, deadline: float) -> str:
    """Offer a message to all boxes at once, and return the first that files it. *Errors*: see :func:`_refusal`."""
    write_s = WRITE_WAIT_S if links.clients else 0.0
    bound_s = min(links.offer_s, deadline - write_s - trio.current_time())
    results: dict[str, Offered] = {}

    async def ask(box: str) -> None:
        try:
            results[box] = Offered(box, await links.ask(box, request, bound_s))
        except SotbusError as error:
            results[box] = Offered(box, error)
        if results[box].result == FILED:
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for box in boxes:
            nursery.start_soon(ask, box)
    for box, outcome in results.items():
        if outcome.result == FILED:
            return box
    raise _refusal(request.to, [results[box] for box in boxes])


def _refusal(to: str, results: Sequence[Offered]) -> SotbusError:
    """Choose the error to report when no box filed an offered message.

    In order of preference: the refusal of a box that has the handle, a box that did not answer, or "unknown handle"
    (sot-comm v1, The wire). The outcome is marked unknown if any box may have filed the message.
    """
    unsure = next((outcome for outcome in results if outcome.unsure), None)
    silent = next((outcome for outcome in results if outcome.result == NO_ANSWER), None)
    refused = [outcome for outcome in results if outcome.result == REFUSED]
    if refused:
        first = max(refused, key=lambda outcome: outcome.unsure)
        words = first.words
        if unsure is not None and not first.unsure:
            words += f"; {unsure.node} did not answer, so the outcome is unknown"
        return Refused(words, first.code, hint=first.hint, outcome_unknown=unsure is not None)
    if silent is not None:
        return FilingFailed(f"{silent.node} did not answer: {silent.words}", hint=silent.hint, outcome_unknown=True)
    not_sent = [outcome for outcome in results if outcome.result == NOT_SENT]
    for outcome in not_sent:
        if outcome.code == Busy.code:
            return Busy(f"{outcome.node} was not asked: {outcome.words}")
    unknown = f"no box knows that handle: {to}"
    if not_sent:
        unknown += f" (no link is up to {', '.join(sorted(outcome.node for outcome in not_sent))})"
    return NotHere(unknown)
