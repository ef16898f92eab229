"""The formatting of log records: one line each, as JSON or as readable text for a terminal.

Message texts are never logged: a line has only the fields of :class:`Fields`, and none of them holds one.
"""

from __future__ import annotations

import json
import logging
import math
import time
from collections.abc import Mapping
from typing import TypedDict

MAX_TEXT = 500
"""Maximum length of a field, in characters."""

MAX_EVENT = 80
"""Maximum length of an event's name, in characters."""


class Fields(TypedDict, total=False):
    """The fields that a log event may have. Any other field is dropped, and its name is listed in ``not_logged``."""

    # who
    node: str
    peer: str
    host: str
    user: str
    handle: str
    row: str
    client: str
    pid: int
    uid: int
    role: str
    plugin: str
    logger: str
    transport: str
    key_fingerprint: str
    # what
    op: str
    code: str
    outcome_unknown: bool
    message_id: str
    state: str
    kind: str
    version: str
    signal: str
    task: str
    # where
    address: str
    folder: str
    mailbox: str
    path: str
    socket: str
    config: str
    manager: str
    # why
    error: str
    error_type: str
    where: str
    reason: str
    hint: str
    # how much
    count: int
    repeated: int
    size_bytes: int
    frames: int
    syncs: int
    queued: int
    in_flight: int
    restarts: int
    handles: int
    peers: int
    took_s: float
    wait_s: float
    retry_s: float
    up_s: float
    round_trip_s: float
    since: str


NAMES = frozenset(Fields.__annotations__)


class EventFormatter(logging.Formatter):
    """A formatter for records whose ``msg`` is an event name and whose ``fields`` attribute holds the event's data."""

    converter = staticmethod(time.gmtime)
    default_time_format = "%Y-%m-%dT%H:%M:%S"
    default_msec_format = "%s.%03dZ"

    def __init__(self, *, human: bool) -> None:
        super().__init__()
        self._human = human

    def format(self, record: logging.LogRecord) -> str:
        stamp, level = self.formatTime(record), record.levelname.lower()
        try:
            event, fields = record.msg[:MAX_EVENT], _allowed(vars(record)["fields"])
        except Exception as error:  # a bad value must neither lose the line nor raise in the caller
            event, fields = "unloggable", {"error_type": type(error).__name__}
        if self._human:
            pairs = (f"{name}={_word(value)}" for name, value in fields.items())
            return " ".join([stamp, level.ljust(7), _printable(event), *pairs])
        return json.dumps({"ts": stamp, "level": level, "event": event, **fields}, separators=(",", ":"))


def _allowed(fields: Mapping[str, object]) -> dict[str, object]:
    """Keep only the permitted fields, truncating long values. List the names of the others in ``not_logged``."""
    allowed = {name: _value(value) for name, value in fields.items() if name in NAMES}
    if len(allowed) < len(fields):
        allowed["not_logged"] = ",".join(name[:40] for name in fields if name not in NAMES)[:MAX_TEXT]
    return allowed


def _value(value: object) -> object:
    """Make a value safe to log. Other objects than scalars appear as their type, since they could contain mail."""
    if value is None or isinstance(value, bool):
        return value
    if isinstance(value, int):
        return value if -(2**63) <= value < 2**64 else f"{'-' if value < 0 else ''}2**{value.bit_length()}"
    if isinstance(value, float):
        return round(value, 6) if math.isfinite(value) else str(value)
    if isinstance(value, str):
        return str(value) if len(value) <= MAX_TEXT else f"{value[:MAX_TEXT]}... ({len(value)} characters)"
    return f"<{type(value).__name__}>"


def _word(value: object) -> str:
    """Format a value for a ``name=value`` pair, quoting it if it is empty or contains spaces, quotes or ``=``."""
    if not isinstance(value, str):
        return json.dumps(value)
    shown = _printable(value)
    if not shown or any(c in shown for c in ' "='):
        return '"' + shown.replace("\\", "\\\\").replace('"', '\\"') + '"'
    return shown


def _printable(text: str) -> str:
    """Escape control characters, surrogates and bidirectional marks, so that the text is safe on a terminal."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)
