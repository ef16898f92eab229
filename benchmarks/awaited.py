"""Paired measurements in a trio program."""

from __future__ import annotations

import inspect
import time
from collections.abc import Callable, Mapping, Sequence

import trio

from benchmarks.harness import sized, until_idle

BLOCKS = sized(10, 1)


async def awaited_in_blocks(
    sides: Mapping[str, Callable[[], object]], rounds: int, idle: Sequence[int]
) -> dict[str, list[float]]:
    """As :func:`benchmarks.harness.in_blocks`; a side may return an awaitable. Other tasks run between the blocks."""
    wall: dict[str, list[float]] = {name: [] for name in sides}
    for _ in range(BLOCKS):
        for name, side in sides.items():
            await trio.to_thread.run_sync(until_idle, *idle)
            block = []
            for _ in range(1 + rounds // BLOCKS):
                begun = time.perf_counter()
                if inspect.iscoroutine(result := side()):
                    await result
                block.append(time.perf_counter() - begun)
            wall[name] += block[1:]
    return wall
