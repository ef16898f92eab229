"""Periodic checks fall due together."""

import pytest
import trio

from sotbus.machine.ticks import tick


async def test_timers_that_begin_at_different_times_end_together(autojump_clock):
    ended = []

    async def check(after_s, every_s):
        await trio.sleep(after_s)
        await tick(every_s)
        ended.append(trio.current_time())

    async with trio.open_nursery() as nursery:
        for after_s, every_s in ((8.3, 2.0), (5.1, 5.0), (9.9, 0.5)):
            nursery.start_soon(check, after_s, every_s)
    assert ended == [10.0] * 3


@pytest.mark.parametrize("every_s", [0.05, 0.1, 2.0])
async def test_each_tick_waits_one_period_whatever_the_rounding(autojump_clock, every_s):
    for _ in range(200):
        await tick(every_s)
    assert trio.current_time() == pytest.approx(200 * every_s)
