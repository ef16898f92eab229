"""Events per second, as an exponentially weighted mean: it needs no task and no list of times."""

from __future__ import annotations

import math
from time import monotonic
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

SPAN_S = 60.0
"""The age at which an event weighs 1/e of a new one (as in a load average: proc_loadavg(5))."""


class Rate:
    """Events per second over about the last minute.

    :param clock: seconds, monotonic.
    """

    __slots__ = ("_at", "_clock", "_value")

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self._clock = clock
        self._at = clock()
        self._value = 0.0

    def note(self, count: int = 1) -> None:
        """Count events of this moment."""
        before, self._at = self._at, self._clock()
        self._value = self._value * math.exp((before - self._at) / SPAN_S) + count / SPAN_S

    def per_s(self) -> float:
        """The mean now."""
        return self._value * math.exp((self._at - self._clock()) / SPAN_S)
