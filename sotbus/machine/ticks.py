"""Timers for periodic checks, aligned so that several checks run at the same moment.

Waking an idle process costs more CPU time than a check does, so the checks share one wake-up.
"""

from __future__ import annotations

import math

import trio


def next_tick(every_s: float) -> float:
    """Return the next multiple of ``every_s`` on trio's clock."""
    passed = math.floor(trio.current_time() / every_s + 1e-6)  # the division may round a tick down to the one before
    return (passed + 1) * every_s


async def tick(every_s: float) -> None:
    """Sleep until trio's clock reaches the next multiple of ``every_s`` seconds."""
    await trio.sleep_until(next_tick(every_s))
