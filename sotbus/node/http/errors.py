"""Refusals as HTTP says them: a status, and a body that a program can act on."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Mapping

STATUSES = {
    "bad_request": 400,
    "bad_handle": 400,
    "bad_sender": 400,
    "no_forward": 400,
    "unauthorized": 401,
    "not_recipient": 403,
    "op_denied": 403,
    "peer_rejected": 403,
    "not_found": 404,
    "not_here": 404,
    "unknown_node": 404,
    "method_not_allowed": 405,
    "ambiguous": 409,
    "conflict": 409,
    "gone": 410,
    "no_live_session": 410,
    "too_large": 413,
    "unsupported_media_type": 415,
    "busy": 429,
    "rate_limited": 429,
    "internal": 500,
    "inbox_unavailable": 502,
    "file_failed": 503,
    "unavailable": 503,
    "timeout": 504,
    "mailbox_full": 507,
}
"""The status of each code. One that is missing is a fault of the node."""


def status_of(refusal: Mapping[str, Any]) -> int:
    """The status for a refusal of the node's."""
    return STATUSES.get(refusal["code"], 500)


def body_of(refusal: Mapping[str, Any]) -> dict[str, Any]:
    """Its body: ``error`` is the code, ``detail`` says it in words; then what else there is."""
    more = {name: refusal[name] for name in ("hint", "candidates", "nodes", "outcome_unknown") if name in refusal}
    return {"error": refusal["code"], "detail": refusal["error"], **more}
