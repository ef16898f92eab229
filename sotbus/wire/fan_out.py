"""The requests and results of a message to many (docs/protocol.md)."""

from typing import Any

from sotbus.errors import EX_TRY_AGAIN, Busy, Refused
from sotbus.wire.fields import Request, Result
from sotbus.wire.results import SendResult

UNASKED = "unasked"
"""The error code for a box that could not be asked for its recipients."""

RATE_LIMITED = "rate_limited"


class CopyResult(Result):
    """The outcome for the recipient ``to``: ``sent``, or else the code ``error`` with its ``detail``.

    If the code is ``UNASKED``, ``to`` names a box, and ``roams`` says whether that is often offline.
    A question with a key has ``retry_to``, the recipient to which that key applies.
    """

    to: str
    sent: SendResult | None = None
    error: str = ""
    detail: str = ""
    hint: str = ""
    outcome_unknown: bool = False
    retry_after_s: int = 0
    roams: bool = False
    retry_to: str = ""

    def refusal(self) -> Refused:
        """Return the error as an exception."""
        error = Refused(self.detail, self.error, hint=self.hint, outcome_unknown=self.outcome_unknown)
        error.retry_after_s = self.retry_after_s
        if self.error in (Busy.code, RATE_LIMITED):
            error.exit_status = EX_TRY_AGAIN
        return error


class Copies(Result):
    """The next results of a message to many. ``run`` is empty after the last; otherwise it names the send."""

    results: list[CopyResult]
    run: str = ""


class SendManyRequest(Request[Copies], op="send_many", is_mail=True):
    """A request to send a copy to each running agent, or to each session and service with a ``topic``.

    The node goes on sending after its response, even if the caller disconnects.

    :param message: the payload of a ``send`` request with an empty ``to``, and without ``id`` and ``re``.
    :param node: only on the matching nodes.
    :param colleagues: also on other users' nodes.
    :param to: send only the copy for this address again. It and ``retry_to`` are from that copy's result.
    """

    message: dict[str, Any]
    topic: str | None = None
    node: str = ""
    colleagues: bool = False
    to: str = ""
    retry_to: str = ""


class CopiesRequest(Request[Copies], op="copies"):
    """A request for the results of the send ``run``, omitting the first ``skip``. It waits briefly for some."""

    run: str
    skip: int = 0
