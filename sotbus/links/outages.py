"""The rules that tell an outage from a node's own answer, by an error's fields (docs/adr/0019-held-mail.md)."""

from __future__ import annotations

from sotbus.errors import EX_TRY_AGAIN, Busy, FilingFailed, Refused, SotbusError
from sotbus.machine.text import seconds
from sotbus.protocols import NotSentError, OutcomeUnknownError
from sotbus.wire import subcodes
from sotbus.wire.resolve.nodes import may_select

NO_VERDICT = frozenset({OutcomeUnknownError.code, FilingFailed.code, SotbusError.code})
"""The error codes with which a node reports its own or a link's failure, and does not judge the message."""


class RateLimited(SotbusError):
    """The sender has sent too much in the last minute; nothing was filed."""

    code = "rate_limited"
    exit_status = EX_TRY_AGAIN

    def __init__(self, text: str, retry_after_s: int) -> None:
        super().__init__(text, hint=f"retry in {seconds(retry_after_s)}")
        self.retry_after_s = retry_after_s


def is_unreachable(error: SotbusError, peer: str, node: str) -> bool:
    """Check whether an error means that a request for ``node`` did not get there through ``peer``, or got no answer."""
    if error.code == NotSentError.code:  # also the code for a service that is down
        return not isinstance(error, Refused) or _is_from_relay(error, peer, node)
    if error.code == Busy.code or error.subcode == subcodes.EXPIRED:  # the node has just woken up
        return True
    if is_relay_failure(error, peer, node):
        return True
    return error.outcome_unknown and (error.code in NO_VERDICT or not isinstance(error, Refused))


def is_relay_failure(error: SotbusError, peer: str, node: str) -> bool:
    """Check whether a node on the way to ``node`` has reported a failure of its own, such as a full disk."""
    return error.code in NO_VERDICT and _is_from_relay(error, peer, node)


def _is_from_relay(error: SotbusError, peer: str, node: str) -> bool:
    return isinstance(error, Refused) and node != peer and not may_select(node, error.raised_by)


def is_unanswered(error: SotbusError, peer: str, node: str) -> bool:
    """Check whether ``node`` is unreachable, or has not looked at a request because of its rate limit."""
    return error.code == RateLimited.code or is_unreachable(error, peer, node)
