"""The events of turns in a Codex transcript. Only that file shows a failed turn, for which Codex runs no hook."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any

from sotbus.api import TurnEvent, decode_json, read_lines_backwards
from sotbus_codex.transcript import RESPONSES, STARTED

if TYPE_CHECKING:
    from collections.abc import Iterator

ERRORS = {
    "usage_limit_exceeded": "limit",
    "rate_limit_exceeded": "limit",
    "server_overloaded": "outage",
    "internal_server_error": "outage",
    "unauthorized": "login",
}
"""The kind of failure for each ``codex_error_info`` that is a word. The others are objects with an HTTP status."""

STATUSES = {401: "login", 402: "login", 403: "login", 408: "outage", 429: "limit"}

MESSAGES = {
    "Quota exceeded": "login",
    "To use Codex with your ChatGPT plan": "login",
    "stream disconnected": "outage",
    "request timed out": "outage",
}
"""The beginnings of messages whose ``codex_error_info`` misleads. Codex counts an empty account as a usage limit."""


def turn_events(path: str) -> Iterator[TurnEvent]:
    """Yield the events of a conversation, newest first."""
    limit = None  # held back until the line before it, which may have the reset time
    for line in read_lines_backwards(path):
        try:
            row = decode_json(line)
            item, event = row["payload"], None
            if kind := _kind(row["type"], item):
                event = TurnEvent(kind, datetime.fromisoformat(row["timestamp"]).timestamp())
            if limit and (event or item["type"] in ("token_count", STARTED)):
                yield TurnEvent("limit", limit.at, _reset_time(item.get("rate_limits")))
                limit = None
        except (ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError):
            continue
        if event and event.kind == "limit":
            limit = event
        elif event:
            yield event
    if limit:
        yield limit


def _kind(row_type: str, item: Any) -> str:
    """Return the kind of event that a row shows, or ``""``."""
    if row_type == "response_item":
        return "output" if item["type"] in RESPONSES or item.get("role") == "assistant" else ""
    if row_type != "event_msg" or item["type"] not in ("task_complete", "turn_aborted"):
        return ""
    return _failure_kind(item["error"]) if item.get("error") else "ended"


def _failure_kind(error: Any) -> str:
    message, info = str(error.get("message")), error.get("codex_error_info")
    if kind := next((kind for start, kind in MESSAGES.items() if message.startswith(start)), ""):
        return kind
    details = next(iter(info.values()), None) if isinstance(info, dict) else None
    if not isinstance(details, dict) or "http_status_code" not in details:
        return ERRORS.get(str(info), "other")
    status = details["http_status_code"]
    return "outage" if status is None or status >= 500 else STATUSES.get(status, "other")


def _reset_time(limits: Any) -> float:
    """Return when the last of the windows that are used up resets, or 0 if none is known to be."""
    windows = (limits.get(name) or {} for name in ("primary", "secondary")) if limits else ()
    return max((window.get("resets_at") or 0 for window in windows if window.get("used_percent", 0) >= 100), default=0)
