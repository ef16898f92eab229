"""Parsing of response payloads, and conversion of errors to payloads.

The socket client, the links and inbound connections from other boxes all parse responses here, so that they interpret a
payload in the same way (docs/protocol.md).
"""

from __future__ import annotations

from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.errors import Refused
from sotbus.machine.text import quoted
from sotbus.wire.message import to_valid_unicode

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.errors import SotbusError

NOT_HERE = "not_here"
"""The error code from a box whose registry does not list the handle."""

FILE_FAILED = "file_failed"
"""The default code for an error response that has none."""

MAX_CODE = 64
"""Maximum length of an error code, in characters. A longer code is ignored."""

MAX_NODE = 512
"""Maximum length of the name of the node that raised an error, in characters. A longer name is ignored."""

MAX_WORDS = 4096
"""Maximum length of an error message or hint from another program, in characters. The rest is cut off."""


class Response(NamedTuple):
    """The outcome of a request.

    ``error`` is None on success, and otherwise the reason, in the daemon's own words if it gave any. ``code`` is the
    daemon's error code, or ``""``. ``outcome_unknown`` means that the request may have succeeded despite the error.
    ``subcode`` and ``raised_by`` are as in :class:`~sotbus.errors.SotbusError`.
    """

    error: str | None = None
    code: str = ""
    outcome_unknown: bool = False
    hint: str = ""
    payload: Mapping[str, Any] = MappingProxyType({})

    @property
    def subcode(self) -> str:
        return _read_name(self.payload, "subcode", MAX_CODE)

    @property
    def raised_by(self) -> str:
        return _read_name(self.payload, "raised_by", MAX_NODE)

    @property
    def ok(self) -> bool:
        return self.error is None

    @property
    def retry_after_s(self) -> int:
        """The seconds until a rate limit allows another attempt, or 0."""
        wait_s = self.payload.get("retry_after_s")
        return wait_s if type(wait_s) is int else 0

    def check(self) -> None:
        """Check that the request succeeded. *Errors*: :class:`Refused` with the reason, its code and the hint."""
        if self.error is not None:
            raise self.as_error(self.error, self.code or FILE_FAILED)

    def as_error(self, text: str, code: str) -> Refused:
        """Build an error that has this text and code, and the other fields of this refusal."""
        error = Refused(text, code, hint=self.hint, outcome_unknown=self.outcome_unknown)
        error.subcode = self.subcode
        error.raised_by = self.raised_by
        error.retry_after_s = self.retry_after_s
        return error


def _read_name(payload: Mapping[str, Any], key: str, max_length: int) -> str:
    name = payload.get(key)
    return name if isinstance(name, str) and len(name) <= max_length else ""


def read_response(payload: object, who: str) -> Response:
    """Parse a response's payload. A non-null ``error`` means failure, whatever else the payload contains.

    A payload with neither ``ok`` nor ``error`` gives an error whose outcome is unknown.

    :param who: the name of the responder, for that error's message.
    """
    if isinstance(payload, dict) and (error := payload.get("error")) is not None:
        hint = payload.get("hint")
        return Response(
            error_text(error),
            _read_name(payload, "code", MAX_CODE),
            outcome_unknown=payload.get("outcome_unknown") is True,
            hint=hint[:MAX_WORDS] if isinstance(hint, str) else "",
            payload=payload,
        )
    if isinstance(payload, dict) and payload.get("ok") is True:
        return Response(payload=payload)
    return Response(f"{who} answered neither ok nor a refusal: {quoted(payload)}", outcome_unknown=True)


def refusal_payload(error: SotbusError) -> dict[str, Any]:
    """Convert an error to a payload that can always be sent: its texts are truncated and made valid Unicode."""
    payload: dict[str, Any] = {"error": error_text(to_valid_unicode(str(error))), "code": error.code}
    if error.outcome_unknown:
        payload["outcome_unknown"] = True
    payload |= {name: True for name in ("unattested", "no_session") if getattr(error, name, False)}
    for name in ("subcode", "raised_by", "unknown_field"):
        if value := getattr(error, name):
            payload[name] = error_text(to_valid_unicode(value))
    if error.hint:
        payload["hint"] = error_text(to_valid_unicode(error.hint))
    if error.retry_after_s:
        payload["retry_after_s"] = error.retry_after_s
    return payload | {name: list(found) for name in ("candidates", "nodes") if (found := getattr(error, name, ()))}


def error_text(error: object) -> str:
    """Return a payload's ``error`` as text, truncated if it is long. A value that is not a string is shown as JSON."""
    if not isinstance(error, str):
        return quoted(error)
    return error if len(error) <= MAX_WORDS else f"{error[:MAX_WORDS]}..."
