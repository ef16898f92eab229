"""One task that watches many deadlines: whose wait ends when, and what is left."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from sotbus.node.filing.batch import Deadlines, Wait


@asynccontextmanager
async def watched() -> AsyncIterator[tuple[Deadlines, trio.Nursery]]:
    deadlines = Deadlines()
    async with trio.open_nursery() as nursery:
        await nursery.start(deadlines.run)
        yield deadlines, nursery
        nursery.cancel_scope.cancel()


async def wait_until(deadlines: Deadlines, at: float) -> None:
    wait = Wait(at)
    deadlines.add(wait)
    try:
        await wait.over()
    finally:
        deadlines.discard(wait)


async def test_each_wait_ends_at_its_own_deadline_in_any_order(
    autojump_clock: trio.testing.MockClock,
) -> None:
    ended: list[tuple[float, float]] = []
    async with watched() as (deadlines, _):
        began = trio.current_time()

        async def wait(seconds: float) -> None:
            await wait_until(deadlines, began + seconds)
            ended.append((seconds, round(trio.current_time() - began, 6)))

        async with trio.open_nursery() as waiters:
            for seconds in (5, 1, 9, 1, 0, -1, 3):
                waiters.start_soon(wait, seconds)
            await trio.sleep(2)
            waiters.start_soon(wait, 2.5)
        assert sorted(ended) == [(-1, 0), (0, 0), (1, 1), (1, 1), (2.5, 2.5), (3, 3), (5, 5), (9, 9)]
        assert not deadlines._watched


async def test_a_wait_that_ends_early_leaves_no_deadline_behind(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with watched() as (deadlines, nursery):
        nursery.start_soon(wait_until, deadlines, trio.current_time() + 10)
        await trio.sleep(1)
        (wait,) = deadlines._watched
        wait.passed()
        wait.passed()  # the result and the deadline may come in one pass
        await trio.testing.wait_all_tasks_blocked()
        assert not deadlines._watched
        later = trio.current_time() + 20  # the task still sleeps until the first one's deadline
        with trio.fail_after(20.5):
            await wait_until(deadlines, later)
        assert trio.current_time() >= later


async def test_a_wait_that_is_cancelled_does_not_wake_its_task_later(autojump_clock: trio.testing.MockClock) -> None:
    wait = Wait(trio.current_time() + 10)
    with trio.move_on_after(1):
        await wait.over()
    wait.passed()
    began = trio.current_time()
    await trio.sleep(5)
    assert trio.current_time() - began == 5


@pytest.mark.parametrize("late", [False, True])
async def test_a_wait_begun_before_the_deadline_task_starts_still_times_out(
    autojump_clock: trio.testing.MockClock, late: bool
) -> None:
    deadlines = Deadlines()
    async with trio.open_nursery() as nursery:
        began = trio.current_time()

        async def wait() -> None:
            await wait_until(deadlines, began + 3)
            nursery.cancel_scope.cancel()

        nursery.start_soon(wait)
        await trio.sleep(4 if late else 1)
        nursery.start_soon(deadlines.run)
    assert trio.current_time() - began == (4 if late else 3)
