"""The events of turns in a Claude Code transcript: responses, API errors, Esc, and its own wait for a limit's reset."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any

from sotbus.api import TurnEvent, decode_json, read_lines_backwards
from sotbus_claude.transcript import INTERRUPTED

if TYPE_CHECKING:
    from collections.abc import Iterator

ERRORS = {
    "limit": ("rate_limit",),
    "outage": ("server_error", "overloaded"),
    "login": (
        *("authentication_failed", "oauth_org_not_allowed", "cloud_credential_error"),
        *("billing_error", "account_on_hold", "verification_required"),
    ),
}
"""Its names for each kind of failure, in ``StopFailure`` and in the transcript."""

MARKS = (b'"assistant"', b'"informational"', INTERRUPTED.encode())
"""A line without any of these is not parsed."""

NOTICES = (
    ("Automatic continue cancelled", "/rate-limit-options", "cancelled"),
    ("Automatic continue was turned off", "", "cancelled"),
    ("Automatic continue", "", "stopped"),
    ("Usage limit has reset", "", "stopped"),
    ("Usage limit reached", "automatically", "waiting"),
    ("Claude Code will continue automatically", "", "waiting"),
)
"""The beginning and a part of each notice about that wait, with its event. The first match counts."""


def failure_kind(error: object) -> str:
    """Return the kind of failure for one of Claude Code's names for errors."""
    return next((kind for kind, names in ERRORS.items() if error in names), "other")


def turn_events(path: str) -> Iterator[TurnEvent]:
    """Yield the events of the main conversation, newest first."""
    for line in read_lines_backwards(path):
        try:
            if any(mark in line for mark in MARKS) and (kind := _kind(row := decode_json(line))):
                resets_at = (row.get("quotaLimits") or {}).get("resetsAt")
                at = datetime.fromisoformat(row["timestamp"]).timestamp()
                yield TurnEvent(kind, at, resets_at if isinstance(resets_at, int | float) else 0)
        except (ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError):
            continue


def _kind(row: Any) -> str:
    """Return the kind of event that a row shows, or ``""``."""
    if row.get("isSidechain"):
        return ""
    if row["type"] == "system":
        text = row["content"]
        return next((kind for start, part, kind in NOTICES if text.startswith(start) and part in text), "")
    if row["type"] == "user":
        return "ended" if row["message"]["content"][-1]["text"].startswith(INTERRUPTED) else ""
    if row["type"] != "assistant":
        return ""
    if row.get("isApiErrorMessage"):
        return failure_kind(row.get("error"))
    return "" if row["message"]["model"] == "<synthetic>" else "output"
