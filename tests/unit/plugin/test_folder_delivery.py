"""The ready-made delivery into a comm folder: what is on disk when it answers, its errors, its bounds, cancellation."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import pytest
import trio
import trio.testing
from support.plugin.folder_delivery import FILING, MANAGER, NODE, delivery, is_free, texts
from support.world import World

from sotbus.api import Destination, Filing, FlockManager, Receipt
from sotbus.errors import BadHandle, BadRequest, FilingFailed, PluginError, SotbusError, TooLarge
from sotbus.wire import message

# ---- what is filed


async def test_the_specified_line_is_on_disk_when_deliver_returns(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[bytes] = []
    real = os.fdatasync

    def fdatasync(fd: int) -> None:
        real(fd)
        synced.append(Path(world.folder.inbox("beta")).read_bytes())

    monkeypatch.setattr(os, "fdatasync", fdatasync)
    before = message.stamp()
    receipt = await delivery(world.folder).deliver(FILING, 5)
    stood = Path(world.folder.inbox("beta")).read_bytes()
    assert receipt == Receipt("delivered", world.folder.inbox("beta"))
    assert synced == [stood]
    line = message.parse(stood[:-1])
    assert line is not None
    assert before <= line["ts"] <= message.stamp()
    assert stood == message.encode("alpha", "beta", "repo", "hello", line["ts"])


async def test_the_manager_is_asked_at_each_append(world: World) -> None:
    asked: list[str] = []

    def manager() -> FlockManager:
        asked.append(threading.current_thread().name)
        return MANAGER

    made = delivery(world.folder, manager=manager)
    assert asked == []
    await made.deliver(FILING, 5)
    await made.deliver(FILING, 5)
    assert len(asked) == 2
    assert threading.main_thread().name not in asked


def test_the_folder_delivery_reaches_the_handles_of_its_node(world: World) -> None:
    made = delivery(world.folder)
    assert all(made.reaches(Destination(NODE, "beta", live)) for live in (True, False))
    assert not any(made.reaches(Destination(NODE, name)) for name in ("", "../x", "x" * 65))


# ---- errors


@pytest.mark.parametrize(
    ("filing", "kind", "problem"),
    [
        (Filing("a", "../x", "r", "t"), BadHandle, "../x"),
        (Filing("a", "", "r", "t"), BadHandle, "not a handle"),
        (Filing("a", "b", "r", ""), BadRequest, "empty"),
        (Filing("a", "b", "r", "x\ud800"), BadRequest, "character 2"),
        (Filing("a", "b", "r", "\u00e9" * 51), TooLarge, "102 bytes and the limit is 100"),
    ],
    ids=["folder", "empty handle", "empty text", "surrogate", "too large"],
)
async def test_an_invalid_filing_is_refused_and_creates_nothing(
    world: World, filing: Filing, kind: type[SotbusError], problem: str
) -> None:
    with pytest.raises(kind, match=problem):
        await delivery(world.folder, max_text_bytes=100).deliver(filing, 5)
    assert not world.home.exists()


async def test_an_os_error_fails_the_filing(world: World) -> None:
    world.folder.ensure()
    os.mkdir(world.folder.inbox("beta"))
    with pytest.raises(FilingFailed, match="the append failed: Is a directory") as raised:
        await delivery(world.folder).deliver(FILING, 5)
    assert not raised.value.outcome_unknown
    assert is_free(world.folder, "beta")


async def test_a_manager_that_may_not_append_here_passes_its_error_through(world: World) -> None:
    refusal = PluginError("plugin 'spool' (spool-dist 1.0): identity raised RuntimeError: boom")

    def manager() -> FlockManager:
        raise refusal

    with pytest.raises(PluginError) as raised:
        await delivery(world.folder, manager=manager).deliver(FILING, 5)
    assert raised.value is refusal
    assert texts(world.folder) == []


async def test_the_deadline_holds_while_no_thread_is_free(world: World, autojump_clock: trio.testing.MockClock) -> None:
    limiter = trio.CapacityLimiter(1)
    limiter.acquire_on_behalf_of_nowait("somebody")
    with trio.fail_after(30), pytest.raises(SotbusError):
        await delivery(world.folder, limiter).deliver(FILING, 5)
    assert trio.current_time() == pytest.approx(5, abs=0.5)
    assert texts(world.folder) == []
    assert limiter.borrowed_tokens == 1


async def test_cancelled_before_a_thread_is_free_files_nothing(world: World) -> None:
    limiter = trio.CapacityLimiter(1)
    limiter.acquire_on_behalf_of_nowait("somebody")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(delivery(world.folder, limiter).deliver, FILING, 60)
        await trio.testing.wait_all_tasks_blocked()
        assert limiter.statistics().tasks_waiting == 1
        nursery.cancel_scope.cancel()
    assert not world.home.exists()
    assert limiter.statistics().tasks_waiting == 0


# ---- the limiter


async def test_the_limiter_bounds_the_threads_that_wait_on_a_folder(world: World) -> None:
    limiter = trio.CapacityLimiter(2)
    begun = threading.Semaphore(0)
    go = threading.Event()

    def manager() -> FlockManager:
        begun.release()
        assert go.wait(30)
        return MANAGER

    made = delivery(world.folder, limiter, manager=manager)
    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(made.deliver, FILING, 60)
        await trio.to_thread.run_sync(lambda: (begun.acquire(timeout=30), begun.acquire(timeout=30)))
        await trio.testing.wait_all_tasks_blocked()
        seen = limiter.statistics()
        assert (seen.borrowed_tokens, seen.tasks_waiting) == (2, 3)
        assert not begun.acquire(blocking=False)
        go.set()
    assert len(texts(world.folder)) == 5
