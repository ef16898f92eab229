"""Keeps a log small when an event repeats: past a bound it is counted, not written."""

from __future__ import annotations

import math
import time
from collections import Counter
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    Event = tuple[str, str, Mapping[str, object]]
    """Level, name and fields."""

PERIOD_S = 60.0
"""The bounds apply to so many seconds; after that, one line has the count."""

MOST_OF_ONE = 5
"""Lines a period of one event about one peer, handle, user or the like."""

MOST_OF_ALL = 60
"""Lines a period of one event about all of them: a client may make up any number of names."""

ONCE = frozenset({"accept failed"})
"""Events that need one line a period."""

SUBJECTS = ("peer", "handle", "plugin", "task", "logger", "client", "uid", "key_fingerprint")
"""The fields that can name the subject of an event; the first one that it has counts."""


@dataclass
class _Count:
    lines: int = 0
    left_out: int = 0
    last: Event | None = None


class Repeats:
    """Bounds the lines of each event. Not thread-safe.

    The first events are written at once. For those past a bound there is one line at the end of the period: the last
    event, with their number in ``repeated``. As long as the event repeats, it has no other lines.

    ``left_out`` counts the events that wait for such a line.

    :param clock: seconds, which never go back.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._since = -math.inf
        self._counts: dict[tuple[str, object], _Count] = {}
        self._lines: Counter[str] = Counter()
        self.left_out = 0

    def admits(self, level: str, event: str, fields: Mapping[str, object]) -> bool:
        """Whether to write an event now; otherwise it is counted."""
        if not self.left_out and self._clock() >= self._since + PERIOD_S:
            self._begin(())
        about = next((fields[name] for name in SUBJECTS if name in fields), "")
        is_full = self._lines[event] >= MOST_OF_ALL
        key = (event, str(about))
        if is_full and key not in self._counts:
            key = (event, "")
        count = self._counts.setdefault(key, _Count())
        if not is_full and count.lines < _most(event):
            count.lines += 1
            self._lines[event] += 1
            return True
        count.left_out += 1
        count.last = (level, event, fields)
        self.left_out += 1
        return False

    def wait_s(self) -> float | None:
        """Seconds until :meth:`due` may return something; None if it cannot before another event is admitted."""
        left_s = max(0.0, self._since + PERIOD_S - self._clock())
        return left_s if left_s or self.left_out else None

    def due(self, *, now: bool = False) -> list[Event]:
        """An event for each kind that was left out, if the period is over, or ``now``."""
        if not self.left_out or not (now or self._clock() >= self._since + PERIOD_S):
            return []
        ends = {key: count for key, count in self._counts.items() if count.left_out}
        self._begin(ends)
        found = [(count.last, count.left_out) for count in ends.values()]
        return [(last[0], last[1], {**last[2], "repeated": many}) for last, many in found if last is not None]

    def _begin(self, going_on: Iterable[tuple[str, object]]) -> None:
        """Begin a new period. Events that go on have used up their lines of it."""
        self._since = self._clock()
        self._counts = {key: _Count(lines=_most(key[0])) for key in going_on}
        self._lines.clear()
        self.left_out = 0


def _most(event: str) -> int:
    return 1 if event in ONCE else MOST_OF_ONE
