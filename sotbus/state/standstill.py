"""The detection of standstills: periods when this process was stopped, frozen or starved, or the machine slept.

A request that is read just after a standstill may have waited throughout it, and its sender may have given up. Requests
carry no timestamp, so such a request is assumed to be as old as the standstill. A clock that is set is no standstill,
and this module tells the two apart.
"""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING

from sotbus.machine import system
from sotbus.machine.ticks import tick

if TYPE_CHECKING:
    from collections.abc import Callable

TICK_S = 0.5
"""Seconds between two clock readings. A reading that comes late shows that the process was not running."""

LEAST_S = 0.75
"""Seconds by which a clock reading must be late to count as a standstill (a pause of this process).

Every sender's timeout is longer than this, so shorter pauses do not matter.
"""

DRAIN_S = 0.5
"""Seconds after a pause of this process in which any request that is read is assumed to have waited through it.

A short time is enough: the process reads everything that the kernel has buffered within a few passes of its event loop.
"""

JUMP_S = 5.0
"""Seconds from which a clock counts as having jumped, because it was set or the machine slept."""

MAX_CORRECTED = 10_000
"""Number of corrected times at which all are forgotten. Mail from a box whose clock is ahead keeps adding some."""

MAX_SKIPS = 100
"""Number of sleeps and changes of the date that are remembered."""

elapsed_s = system.elapsed_s
"""A monotonic clock, in seconds, that keeps running while the machine sleeps."""


def asleep_s() -> float:
    """Return how many seconds the machine has spent suspended since it booted."""
    return elapsed_s() - time.monotonic()


def date_offset_s() -> float:
    """Return a value that changes only when the machine's clock is set, and then by as many seconds."""
    return time.time() - elapsed_s()


class PastTimes:
    """A corrector of the times of past events, which lie in the future after the clock was set back. Thread-safe."""

    def __init__(self) -> None:
        self._noticed_at: dict[float, float] = {}

    def correct(self, at: float, now: float) -> float:
        """Return ``at``, or the moment at which it was first found to be in the future."""
        if (known := self._noticed_at.get(at, at)) <= now + JUMP_S:
            return known
        if len(self._noticed_at) >= MAX_CORRECTED:
            self._noticed_at = {}
        self._noticed_at[at] = now
        return now


class Skips:
    """The last periods in which nothing ran: the machine slept, or its clock was set forward. Thread-safe."""

    def __init__(self) -> None:
        self._known: tuple[float, list[tuple[float, float]]] = date_offset_s() + asleep_s(), []

    def since(self, at: float) -> float:
        """Return how many seconds have been skipped since a time."""
        (before_s, skips), offset_s = self._known, date_offset_s() + asleep_s()
        if (length_s := offset_s - before_s) > JUMP_S:
            skips = [*skips[-MAX_SKIPS:], (time.time() - length_s, length_s)]
        self._known = offset_s, skips
        return sum(length_s for began_by, length_s in skips if at <= began_by)


class Standstill:
    """A detector of periods in which this process did not run.

    :param clock: returns seconds, and keeps running while the process does not.
    :param noticed: called with the length of each standstill, in seconds.
    """

    def __init__(
        self, clock: Callable[[], float] = elapsed_s, noticed: Callable[[float], object] = lambda _length_s: None
    ) -> None:
        self._clock = clock
        self._noticed = noticed
        self._ran_at = clock()
        self._ended_at = -math.inf
        self._length_s = 0.0

    async def run(self) -> None:
        """Check for standstills every ``TICK_S`` seconds, until cancelled."""
        while True:
            self._note()
            await tick(TICK_S)

    def _note(self) -> float:
        now = self._clock()
        gap_s = now - self._ran_at
        self._ran_at = now
        if gap_s - TICK_S > LEAST_S:
            self._length_s, self._ended_at = gap_s, now
            self._noticed(gap_s)
        return now

    def age_s(self) -> float:
        """Return how many seconds a request that is read now may have waited while this process was paused.

        The result is 0 unless a pause has just ended.
        """
        since_s = self._note() - self._ended_at
        return self._length_s + since_s if since_s <= DRAIN_S else 0.0
