"""The formatting of the node's log as JSON or readable lines, and the summarising of repeated events.

The text of mail is never logged: a line has only the fields listed in :class:`LogFields`, and none of those is for mail
text.
"""

from __future__ import annotations

import json
import logging
import math
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import TypedDict

Event = tuple[str, str, Mapping[str, object]]
"""A log event: its level, name and fields."""


MAX_TEXT = 500
"""Maximum length of a field, in characters."""

MAX_EVENT = 80
"""Maximum length of an event's name, in characters."""

PERIOD_S = 60.0
"""Length of a rate-limiting period, in seconds. At its end, a summary line reports the suppressed events."""

MOST_OF_ONE = 5
"""Maximum lines per period for one event about one subject, such as a peer, handle or user."""

MOST_OF_ALL = 60
"""Maximum lines per period for one event over all subjects, since a client can invent any number of names."""

ONCE = frozenset({"accept failed"})
"""Events that are logged at most once per period."""

SUBJECTS = ("peer", "handle", "plugin", "task", "logger", "client", "uid", "key_fingerprint")
"""The fields that can identify an event's subject. The first one present is used."""


class LogFields(TypedDict, total=False):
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
    method: str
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


NAMES = frozenset(LogFields.__annotations__)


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
    """Make a value safe to log. An object that is not a scalar is replaced by its type, since it could contain mail."""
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


@dataclass
class _EventCount:
    lines: int = 0
    left_out: int = 0
    last: Event | None = None


class RepeatLimiter:
    """A limit on each event's log lines per period of ``PERIOD_S`` seconds. Not thread-safe.

    Occurrences up to the limit are written at once. The rest are replaced by one summary line at the end of the period.
    That line shows the last occurrence, with the number of occurrences in its ``repeated`` field. If the event keeps
    repeating, later periods get only the summary line. ``left_out`` is the number of suppressed occurrences that have
    not been summarised yet.

    :param clock: returns monotonic time in seconds.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._since = -math.inf
        self._counts: dict[tuple[str, object], _EventCount] = {}
        self._lines: Counter[str] = Counter()
        self.left_out = 0

    def admits(self, level: str, event: str, fields: Mapping[str, object]) -> bool:
        """Return whether an event should be written now. If not, count it for the summary."""
        if not self.left_out and self._clock() >= self._since + PERIOD_S:
            self._begin(())
        about = next((fields[name] for name in SUBJECTS if name in fields), "")
        is_full = self._lines[event] >= MOST_OF_ALL
        key = (event, str(about))
        if is_full and key not in self._counts:
            key = (event, "")
        count = self._counts.setdefault(key, _EventCount())
        if not is_full and count.lines < _most(event):
            count.lines += 1
            self._lines[event] += 1
            return True
        count.left_out += 1
        count.last = (level, event, fields)
        self.left_out += 1
        return False

    def wait_s(self) -> float | None:
        """Return the seconds until :meth:`due` may have summaries, or None if it has none until the next event."""
        left_s = max(0.0, self._since + PERIOD_S - self._clock())
        return left_s if left_s or self.left_out else None

    def due(self, *, now: bool = False) -> list[Event]:
        """Return the summaries of suppressed events, if the period has ended or ``now`` is true."""
        if not self.left_out or not (now or self._clock() >= self._since + PERIOD_S):
            return []
        ends = {key: count for key, count in self._counts.items() if count.left_out}
        self._begin(ends)
        found = [(count.last, count.left_out) for count in ends.values()]
        return [(last[0], last[1], {**last[2], "repeated": many}) for last, many in found if last is not None]

    def _begin(self, going_on: Iterable[tuple[str, object]]) -> None:
        """Start a new rate-limiting period.

        :param going_on: the events that were still repeating when the last period ended. They get no lines of their own
            in the new period, and appear only in its summary.
        """
        self._since = self._clock()
        self._counts = {key: _EventCount(lines=_most(key[0])) for key in going_on}
        self._lines.clear()
        self.left_out = 0


def _most(event: str) -> int:
    return 1 if event in ONCE else MOST_OF_ONE
