"""Notices when this process did not run: it was stopped (SIGSTOP, a frozen cgroup) or starved, or the machine slept.

A request that is read after that may have waited all the while, and its sender may have given up. The request does not
show its age, so one that is read just after a standstill counts as old as the standstill.
"""

from __future__ import annotations

import math
import time
from functools import partial
from typing import TYPE_CHECKING

from sotbus.runtime.ticks import tick

if TYPE_CHECKING:
    from collections.abc import Callable

TICK_S = 0.5
"""How often the process notes that it runs, in seconds."""

LEAST_S = 0.75
"""A shorter delay of a tick is a busy machine and no standstill: every sender waits longer."""

DRAIN_S = 0.5
"""How long after a standstill a request that is read may have come during it. The process reads what the kernel holds
for it within a few passes of its loop."""

_BOOTTIME = getattr(time, "CLOCK_BOOTTIME", None)

elapsed_s: Callable[[], float] = time.monotonic if _BOOTTIME is None else partial(time.clock_gettime, _BOOTTIME)
"""Monotonic seconds, which go on while the machine sleeps (clock_gettime(2), CLOCK_BOOTTIME)."""


def asleep_s() -> float:
    """How many seconds the machine has slept since its boot."""
    return elapsed_s() - time.monotonic()


class Standstill:
    """Measures the standstills of this process.

    :param clock: seconds, which go on while the process does not run.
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
        """Watch until cancelled."""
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
        """How long a request that is read now may have waited; 0 except just after a standstill."""
        since_s = self._note() - self._ended_at
        return self._length_s + since_s if since_s <= DRAIN_S else 0.0
