"""The outcome of a request: read from a response's payload, and written as one from an error.

The socket's client, the links and the boxes that dialled in all read responses here, so that one payload means the same
to each (docs/protocol.md).
"""

from __future__ import annotations

from sotbus.errors import Refused
from sotbus.text import quoted
from sotbus.wire.message import unicode_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from sotbus.errors import SotbusError

NOT_HERE = "not_here"
"""The code of a box that does not list the handle."""

FILE_FAILED = "file_failed"
"""The code of a refusal without one."""

MAX_CODE = 64
"""Longest code, in characters; a longer one is ignored."""

MAX_WORDS = 4096
"""Most characters of another program's error or hint that are repeated."""


class Response:
    """The outcome of a request.

    ``error`` is None where it was done, else the reason, in the daemon's own words if it gave any. ``code`` is the
    daemon's, or ``""``. ``outcome_unknown``: it may have been done although there is an error.
    """

    __slots__ = ("code", "error", "hint", "outcome_unknown", "payload")

    def __init__(
        self,
        error: str | None = None,
        code: str = "",
        *,
        outcome_unknown: bool = False,
        hint: str = "",
        payload: Mapping[str, Any] | None = None,
    ) -> None:
        self.error = error
        self.code = code
        self.outcome_unknown = outcome_unknown
        self.hint = hint
        self.payload: Mapping[str, Any] = payload or {}

    @property
    def ok(self) -> bool:
        return self.error is None

    def check(self) -> None:
        """Return where it was done. *Errors*: :class:`Refused` with the reason, its code and the hint."""
        if self.error is not None:
            code = self.code or FILE_FAILED
            raise Refused(self.error, code, hint=self.hint, outcome_unknown=self.outcome_unknown)


def read_response(payload: object, who: str) -> Response:
    """The outcome that a payload says. An ``error`` other than null decides, whatever else is there.

    :param who: sent it, for the text where it is neither ``ok`` nor an error, which leaves the outcome unknown.
    """
    if isinstance(payload, dict) and (error := payload.get("error")) is not None:
        code, hint = payload.get("code"), payload.get("hint")
        return Response(
            words_of(error),
            code if isinstance(code, str) and len(code) <= MAX_CODE else "",
            outcome_unknown=payload.get("outcome_unknown") is True,
            hint=hint[:MAX_WORDS] if isinstance(hint, str) else "",
            payload=payload,
        )
    if isinstance(payload, dict) and payload.get("ok") is True:
        return Response(payload=payload)
    return Response(f"{who} answered neither ok nor a refusal: {quoted(payload)}", outcome_unknown=True)


def refusal_payload(error: SotbusError) -> dict[str, Any]:
    """An error as a payload, which can always be sent: its texts are cut where they are too long, and valid Unicode."""
    payload: dict[str, Any] = {"error": words_of(unicode_of(str(error))), "code": error.code}
    if error.outcome_unknown:
        payload["outcome_unknown"] = True
    if getattr(error, "unattested", False):
        payload["unattested"] = True
    if error.hint:
        payload["hint"] = words_of(unicode_of(error.hint))
    if retry_after_s := getattr(error, "retry_after_s", 0):
        payload["retry_after_s"] = retry_after_s
    return payload | {name: list(found) for name in ("candidates", "nodes") if (found := getattr(error, name, ()))}


def words_of(error: object) -> str:
    """The text of an ``error``, cut where it is long; another value is shown as JSON."""
    if not isinstance(error, str):
        return quoted(error)
    return error if len(error) <= MAX_WORDS else f"{error[:MAX_WORDS]}..."
