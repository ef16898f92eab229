"""Work in threads, and what becomes of it where the system has no thread to give."""

from __future__ import annotations

import threading
from typing import Any

import pytest
import trio
import trio._threads
from support.node_world import NodeWorld
from support.world import until

from sotbus.admin.doctor import checkup
from sotbus.errors import NoThread
from sotbus.machine.threads import run_in_thread, start_thread
from sotbus.node.node import RESTART_MAX_S, STEADY_S, keep_running
from sotbus.state.log.log import EventLog

pytestmark = pytest.mark.quick


def none_left(*_: object) -> None:
    raise RuntimeError("can't start new thread")


async def test_thread_exhaustion_has_its_own_error_and_work_errors_are_unchanged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    limiter = trio.CapacityLimiter(1)

    def broken() -> None:
        raise RuntimeError("of the work")

    with pytest.raises(RuntimeError, match="of the work"):
        await run_in_thread(broken, limiter)
    begun: list[object] = []
    with monkeypatch.context() as patch:
        patch.setattr(trio._threads, "start_thread_soon", none_left)
        patch.setattr(trio.lowlevel, "start_thread_soon", none_left)
        with pytest.raises(NoThread, match="cannot start a thread") as caught:
            await run_in_thread(lambda: begun.append(1), limiter)
        with pytest.raises(NoThread):
            start_thread(lambda: begun.append(2), lambda: begun.append(3))
    assert "TasksMax" in caught.value.hint
    assert (begun, limiter.borrowed_tokens) == ([], 0)
    assert await run_in_thread(threading.get_ident, limiter) != threading.get_ident()


def test_a_command_reports_thread_exhaustion_in_one_sentence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threading.Thread, "start", none_left)
    place: Any = None  # no check gets as far as to look at it
    with pytest.raises(NoThread, match="cannot start a thread"):
        list(checkup.run(place))
    with pytest.raises(NoThread, match="cannot start a thread"):
        EventLog()


async def test_a_task_that_ends_is_restarted_with_growing_delays(autojump_clock: trio.testing.MockClock) -> None:
    lasts = [0.0] * 7 + [STEADY_S, 0.0]
    starts: list[float] = []
    waits: list[float] = []
    errors: list[str] = []

    async def task() -> None:
        starts.append(trio.current_time())
        await trio.sleep(lasts[len(starts) - 1])
        raise ValueError(len(starts))

    def ended(error: Exception | None, wait_s: float) -> None:
        errors.append(str(error))
        waits.append(wait_s)
        if len(waits) == len(lasts):
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep_running, task, ended)
    assert waits == [1.0, 2.0, 4.0, 8.0, 16.0, RESTART_MAX_S, RESTART_MAX_S, 1.0, 2.0]
    assert errors == [str(number) for number in range(1, 10)]
    assert starts[1] - starts[0] == 1.0


async def test_a_task_that_may_return_at_once_is_not_started_again(autojump_clock: trio.testing.MockClock) -> None:
    starts = 0

    async def task() -> None:
        nonlocal starts
        starts += 1
        await trio.sleep(5.0 if starts == 1 else 0.0)

    await keep_running(task, lambda _error, _wait_s: None, may_return=True)
    assert starts == 2


def test_a_node_without_threads_refuses_and_goes_on(nodes: NodeWorld) -> None:
    shortage = nodes.base / "no-threads"
    nodes.join("a", "far")
    node = nodes.serve(env={"TEST_NO_THREADS": str(shortage)})
    mail = {"from": "a", "to": "far", "text": "t"}
    with nodes.wire() as wire:
        wire.greet()
        assert wire.ask("comm.file", mail) == {"ok": True}
        shortage.touch()
        until(lambda: node.events("heartbeat failed"))
        for answer in (wire.ask("comm.file", mail), wire.ask("comm.file", mail | {"sotbus": {"id": "m"}})):
            assert answer["code"] == "file_failed"
            assert "cannot start a thread" in answer["error"]
            assert "outcome_unknown" not in answer
        assert wire.ask("agent.join", {"workspace_id": "", "handle": "far"})["code"] == "busy"
        assert wire.ask("sotbus.status", {})["ok"] is True
        shortage.unlink()
        assert wire.ask("comm.file", mail | {"sotbus": {"id": "m"}}) == {"ok": True}
    assert len(nodes.lines("far")) == 2
    assert node.end() == 0
    assert "Traceback" not in node.text()
