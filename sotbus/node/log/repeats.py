"""Rate limiting for the log: an event that repeats too often is counted instead of written."""

from __future__ import annotations

import math
import time
from collections import Counter
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    Event = tuple[str, str, Mapping[str, object]]
    """A log event: its level, name and fields."""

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


@dataclass
class _EventCount:
    lines: int = 0
    left_out: int = 0
    last: Event | None = None


class RepeatLimiter:
    """A limit on the number of log lines for each event. Not thread-safe.

    The first occurrences are written at once. Those over the limit are summarised in one line at the end of the period:
    the last occurrence, with the count in ``repeated``. While the event keeps repeating, only summaries are written.
    ``left_out`` is the number of suppressed events that have not been summarised yet.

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
        """Return the seconds until :meth:`due` may have summaries, or None if that takes another event."""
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
        """Start a new period. The events in ``going_on`` are still repeating, so they start at their limit."""
        self._since = self._clock()
        self._counts = {key: _EventCount(lines=_most(key[0])) for key in going_on}
        self._lines.clear()
        self.left_out = 0


def _most(event: str) -> int:
    return 1 if event in ONCE else MOST_OF_ONE
