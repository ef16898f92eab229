"""Tests of folder delivery that need other processes."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest
import trio
import trio.testing
from support.plugin.folder_delivery import FILING, delivery, is_free, texts
from support.world import World, held

from sotbus.api import Filing
from sotbus.folder.folder import Folder

pytestmark = pytest.mark.quick

# ---- the deadline


@pytest.mark.never_rerun
async def test_a_lock_that_comes_free_before_the_deadline_is_waited_for(world: World) -> None:
    world.folder.ensure()
    with held(world.folder.inbox_lock("beta")) as release:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(delivery(world.folder).deliver, FILING, 60)
            await trio.to_thread.run_sync(lambda: until_waited_for(world.folder, "beta"))
            release()
    assert texts(world.folder) == ["hello"]


# ---- cancellation


def until_waited_for(folder: Folder, handle: str) -> None:
    """Return once somebody waits in the kernel's queue for an inbox's lock (proc_locks(5))."""
    inode = os.stat(folder.inbox_lock(handle)).st_ino
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        for line in Path("/proc/locks").read_text().splitlines():
            if "->" in line and f":{inode} " in line:
                return
    raise AssertionError("nobody waits for the lock")


@pytest.mark.never_rerun
@pytest.mark.parametrize("count", [1, 6], ids=["one", "several"])
async def test_cancelled_while_another_process_holds_the_lock_leaves_whole_lines_and_a_free_lock(
    world: World, count: int
) -> None:
    made = delivery(world.folder)
    answered: list[str] = []

    async def deliver(number: int) -> None:
        await made.deliver(Filing("alpha", "beta", "repo", f"{number}"), 60)
        answered.append(f"{number}")

    world.folder.ensure()
    with held(world.folder.inbox_lock("beta")) as release:
        async with trio.open_nursery() as nursery:
            for number in range(count):
                nursery.start_soon(deliver, number)
            await trio.to_thread.run_sync(lambda: until_waited_for(world.folder, "beta"))
            nursery.cancel_scope.cancel()
            release()
    filed = texts(world.folder)
    assert len(filed) == len(set(filed))
    assert set(answered) <= set(filed) <= {f"{number}" for number in range(count)}
    assert is_free(world.folder, "beta")
    await made.deliver(FILING, 5)
    assert texts(world.folder) == [*filed, "hello"]
