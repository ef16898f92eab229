"""Timers for periodic checks. They fire at the same moments, because waking an idle process costs more than a check."""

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
