"""A folder as its node looks at it: who shares a look, and what a caller that goes away leaves behind."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing
from support.world import World

from sotbus.client.session import join
from sotbus.state.sessions import registry_view
from sotbus.state.sessions.registry_view import FolderView


@pytest.fixture
def view(world: World) -> FolderView:
    join.join(world.client("a"), name="a")
    return FolderView(world.client("node"), trio.CapacityLimiter(4))


def slow(view: FolderView, monkeypatch: pytest.MonkeyPatch) -> tuple[threading.Event, threading.Event, list[float]]:
    """Each look says that it has begun, and waits to go on; and what they were asked."""
    begun, go_on, looks = threading.Event(), threading.Event(), list[float]()
    real = view._look

    def look(at: float) -> Any:
        looks.append(at)
        begun.set()
        assert go_on.wait(20)
        return real(at)

    monkeypatch.setattr(view, "_look", look)
    return begun, go_on, looks


async def test_concurrent_callers_share_one_snapshot_which_is_cached_briefly(
    view: FolderView, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, go_on, looks = slow(view, monkeypatch)
    monkeypatch.setattr(registry_view, "RECENT_S", 60.0)
    assert view.recent() is None
    seen: list[object] = []

    async def ask() -> None:
        seen.append(await view.look())

    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(ask)
        await trio.to_thread.run_sync(begun.wait, 20)
        go_on.set()
    again = await view.look()
    assert "a" in again.agents
    assert view.recent() is again
    assert len(looks) == 1
    monkeypatch.setattr(registry_view, "RECENT_S", -1.0)
    assert view.recent() is None


async def test_cancelling_a_caller_of_a_hung_snapshot_does_not_block_the_next(
    view: FolderView, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, go_on, looks = slow(view, monkeypatch)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(view.look)
        await trio.to_thread.run_sync(begun.wait, 20)
        nursery.cancel_scope.cancel()
    with trio.move_on_after(0.05) as impatient:
        await view.look()
    assert impatient.cancelled_caught, "the look before still has the turn"
    go_on.set()
    with trio.fail_after(20):
        assert "a" in (await view.look()).agents
    assert len(looks) == 2


async def test_a_snapshot_cancelled_before_it_starts_releases_its_turn_once(
    view: FolderView, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The thread was given the work and has not run yet when its caller is cancelled."""
    late: list[Callable[[], object]] = []

    with monkeypatch.context() as patch, trio.move_on_after(0.01):
        patch.setattr(trio.lowlevel, "start_thread_soon", lambda work, _report: late.append(work))
        await view.look()
    with pytest.raises(RuntimeError, match="cancelled"):
        await trio.to_thread.run_sync(late[0])
    await trio.testing.wait_all_tasks_blocked()
    assert not view._worker.busy
    assert "a" in (await view.look()).agents


async def test_a_reported_change_ends_the_use_of_a_recent_snapshot(view, world, monkeypatch):
    monkeypatch.setattr(registry_view, "RECENT_S", 60.0)
    await view.look()
    assert view.recent() is not None
    view.changed()
    assert view.recent() is None


async def test_a_write_that_nobody_reports_ends_the_use_of_a_recent_snapshot(view, world, monkeypatch):
    monkeypatch.setattr(registry_view, "RECENT_S", 60.0)
    seen = await view.look()
    world.client("a").registry.update(lambda _: False, 5)  # only the lock file comes and goes
    assert view.recent() is seen
    join.leave(world.client("a"))
    assert view.recent() is None
    assert "a" not in (await view.look()).agents
    join.join(world.client("b"), name="b")
    assert "b" in (await view.look()).agents


async def test_a_clock_that_stands_still_does_not_make_an_earlier_snapshot_fresh(view, world, mock_clock):
    await view.look()
    join.join(world.client("b"), name="b")
    assert "b" in (await view.look(since=trio.current_time())).agents
    join.leave(world.client("b"))
    view.changed()
    assert view.recent() is None
