"""An event rate as an exponentially weighted moving average, which needs no background task or list of times."""

from __future__ import annotations

import math
from time import monotonic
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

SPAN_S = 60.0
"""The average's time constant, in seconds: an event of this age has weight 1/e, as in proc_loadavg(5)."""


class Rate:
    """The average number of events per second over roughly the last minute.

    :param clock: returns monotonic time in seconds.
    """

    __slots__ = ("_at", "_clock", "_value")

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self._clock = clock
        self._at = clock()
        self._value = 0.0

    def note(self, count: int = 1) -> None:
        """Record ``count`` events at the current time."""
        before, self._at = self._at, self._clock()
        self._value = self._value * math.exp((before - self._at) / SPAN_S) + count / SPAN_S

    def per_s(self) -> float:
        """Return the current rate, in events per second."""
        return self._value * math.exp((self._at - self._clock()) / SPAN_S)
