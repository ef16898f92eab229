"""The questions that have got no reply, and their end in words. The command line, hooks, MCP and Python share it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.wire import message
from sotbus.wire.receipts import ReceiptState

if TYPE_CHECKING:
    from sotbus.wire.results import ReceiptReport

NOT_RUN = "error: the request ended before the service began it, and will not run"

VERDICTS = {
    ReceiptState.WILL_NOT_RUN: "It had not begun the request, and will not run it.",
    ReceiptState.MAY_HAVE_BEGUN: "It may have begun the request; if not, it will not run it.",
}

FINISHED = "ended its turn without replying"
"""The words that follow the name of a recipient for which :func:`has_turn_ended` holds."""

STILL_HELD = "Its box is unreachable, so the question is held. A service will not run it; anybody else gets it later."

UNASKED = "If it is a service, it may have begun the request, or may until its box learns that the wait has ended."


def has_turn_ended(receipt: ReceiptReport | None) -> bool:
    """Check whether a question's receipt says that its recipient has finished without replying."""
    if receipt is None or receipt.state == ReceiptState.REPLIED:
        return False
    return any(fact.state == ReceiptState.TURN_ENDED for fact in receipt.facts)


def is_paused(receipt: ReceiptReport | None) -> bool:
    """Check whether a question's receipt says that it is for a paused service, which has not begun it."""
    return receipt is not None and any(fact.state == ReceiptState.SERVICE_PAUSED for fact in receipt.facts)


def is_fate_unknown(receipt: ReceiptReport | None) -> bool:
    """Check whether a service may still begin a withdrawn question, since its box may not have learnt of that."""
    if receipt is None or receipt.state == ReceiptState.UNKNOWN:
        return True
    return receipt.state == ReceiptState.HELD and receipt.facts[0].reason == ReceiptState.MAY_HAVE_BEGUN


def describe_fate(receipt: ReceiptReport | None) -> str:
    """Say what became of a withdrawn question. Return ``""`` if it still stands, as one to an agent does.

    :param receipt: the result of the withdrawal, or None if that has failed.
    """
    if receipt is None or is_fate_unknown(receipt):
        return UNASKED
    if is_paused(receipt) and receipt.state in VERDICTS:
        return f"It is paused by its user. {VERDICTS[receipt.state]}"
    if receipt.state != ReceiptState.HELD:
        return VERDICTS.get(receipt.state, "")
    return STILL_HELD if receipt.facts[0].reason == ReceiptState.WILL_NOT_RUN else ""


def build_not_run_reply(receipt: ReceiptReport) -> str:
    """Build the error reply, as a stored line, for a question that has ended while its asker still waits."""
    fields = {"re": receipt.id, "error": True}
    return message.encode(receipt.address, "", "daemon", NOT_RUN, message.stamp(), more=fields)[:-1].decode()
