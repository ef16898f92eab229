"""A clock that stands still while the machine sleeps or the node is frozen, and ignores changes of the date.

A new node cannot tell for how long the box was awake. So a stall's time starts again after a reboot, and when the node
restarts on a box that has slept.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from sotbus.state import standstill
from sotbus.state.standstill import JUMP_S, MAX_SKIPS

if TYPE_CHECKING:
    from collections.abc import Callable

FROZEN_S = 60.0
"""Seconds between two readings from which the node counts as having been frozen."""


class AwakeClock:
    """The seconds for which the node has been awake, in ``now``, as of the last :meth:`read`. Trio thread only.

    :param wall: returns the seconds since the epoch.
    """

    def __init__(self, wall: Callable[[], float]) -> None:
        self.now = 0.0
        self.wall = wall()
        self._read_wall = wall
        self._read_at = trio.current_time()
        has_slept = standstill.asleep_s() > JUMP_S  # nothing shows when
        certainly_awake_s = 0.0 if has_slept else standstill.elapsed_s()
        self._steady_since = self.wall - certainly_awake_s
        self._earlier: list[tuple[float, float]] = []  # the dates at which steady periods began and ended, newest first

    def read(self) -> bool:
        """Advance the clock. Return whether time has passed normally since the last call."""
        at = trio.current_time()
        wall = self._read_wall()
        passed_s = at - self._read_at
        was_frozen = passed_s >= FROZEN_S
        has_date_jumped = abs(wall - self.wall - passed_s) >= JUMP_S
        is_steady = not was_frozen and not has_date_jumped
        if is_steady:
            self.now += passed_s
        else:
            self._earlier = [(self._steady_since, self.wall), *self._earlier[:MAX_SKIPS]]
            self._steady_since = wall
        self._read_at = at
        self.wall = wall
        return is_steady

    def since(self, at: float) -> float:
        """Return for how many seconds the machine has certainly been awake since a time of the wall clock."""
        steady_periods = [(self._steady_since, self.wall), *self._earlier]  # newest first
        later_periods_s = 0.0
        for start, end in steady_periods:
            if start <= at <= end + JUMP_S:
                return later_periods_s + max(0.0, end - at)
            later_periods_s += end - start
        # The time is in no known period, so only the present one counts.
        return max(0.0, self.wall - max(at, self._steady_since))
