"""Timers for periodic checks. They fall due together, since waking an idle process costs more than a check."""

from __future__ import annotations

import math

import trio


def next_tick(every_s: float) -> float:
    """Return the next multiple of ``every_s`` on trio's clock."""
    now = trio.current_time()
    at = (math.floor(now / every_s) + 1) * every_s
    return at if at > now else at + every_s  # rounding


async def tick(every_s: float) -> None:
    """Sleep until :func:`next_tick`: for ``every_s`` seconds at most."""
    await trio.sleep_until(next_tick(every_s))
