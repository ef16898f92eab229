"""Jobs share a thread hop, and one that hangs delays no other."""

import threading

import pytest
import trio
import trio.testing

from sotbus.errors import NoThread
from sotbus.machine import shared_thread
from sotbus.machine.shared_thread import SharedThread
from sotbus.machine.threads import start_thread


@pytest.fixture
async def jobs(nursery):
    jobs = SharedThread(trio.CapacityLimiter(2))
    nursery.start_soon(jobs.serve)
    return jobs


async def test_queued_jobs_and_those_that_they_add_share_one_hop(jobs, monkeypatch):
    hops, ran = [], []

    def counted(work, done):
        hops.append(work)
        start_thread(work, done)

    monkeypatch.setattr(shared_thread, "start_thread", counted)
    monkeypatch.setattr(shared_thread, "HOP_S", 60)
    monkeypatch.setattr(shared_thread, "SLOW_S", 60)
    jobs.add(lambda: ran.append("queued"))
    failing = jobs.add(lambda: 1 / 0)
    added = await jobs.run(lambda: jobs.add(lambda: [*ran, "added"]))
    assert await added.result() == ["queued", "added"]
    with pytest.raises(ZeroDivisionError):
        await failing.result()
    assert len(hops) == 1


async def test_a_job_that_hangs_delays_neither_those_before_it_nor_those_after_it(jobs):
    mount = threading.Event()

    def hangs():
        mount.wait()
        return jobs.add(lambda: "late")

    before, hung = jobs.add(lambda: "before"), jobs.add(hangs)
    try:
        assert (await jobs.run(lambda: "after"), await before.result()) == ("after", "before")
        assert not hung.over.is_set()
    finally:
        mount.set()
    assert await (await hung.result()).result() == "late"


async def test_a_job_that_is_cancelled_before_it_begins_never_runs(nursery):
    jobs, ran = SharedThread(trio.CapacityLimiter(1)), []
    with trio.move_on_after(0):
        await jobs.run(lambda: ran.append("cancelled"))
    nursery.start_soon(jobs.serve)
    await jobs.run(lambda: ran.append("awaited"))
    assert ran == ["awaited"]


async def test_calls_with_one_key_share_a_job_only_until_it_begins(nursery):
    jobs = SharedThread(trio.CapacityLimiter(2))
    begun, mount, state, results = threading.Event(), threading.Event(), ["old"], []

    def look():
        seen = [*state]
        begun.set()
        mount.wait()
        return seen

    async def call():
        results.append(await jobs.run(look, key="same"))

    async with trio.open_nursery() as callers:
        callers.start_soon(call)
        callers.start_soon(call)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(jobs.serve)
        await trio.to_thread.run_sync(begun.wait)
        state[0] = "new"
        callers.start_soon(call)
        await trio.testing.wait_all_tasks_blocked()
        mount.set()
    new, old, also_old = sorted(results)
    assert (new, old) == (["new"], ["old"])
    assert old is also_old


async def test_a_shared_job_runs_unless_all_its_callers_are_cancelled(nursery):
    jobs, ran = SharedThread(trio.CapacityLimiter(1)), []

    async def give_up(key):
        with trio.move_on_after(0):
            await jobs.run(lambda: ran.append(f"cancelled {key}"), key)

    async with trio.open_nursery() as callers:
        callers.start_soon(jobs.run, lambda: ran.append("first"), "first")
        await trio.testing.wait_all_tasks_blocked()
        await give_up("first")
        await give_up("second")
        nursery.start_soon(jobs.serve)
        await jobs.run(lambda: ran.append("second"), "second")
    assert ran == ["first", "second"]


async def test_a_steady_supply_of_jobs_does_not_hold_back_a_result(jobs, monkeypatch):
    monkeypatch.setattr(shared_thread, "SLOW_S", 60)
    has_result = threading.Event()

    def again():
        if not has_result.is_set():
            jobs.add(again)

    try:
        with trio.fail_after(20):
            await jobs.run(again)
    finally:
        has_result.set()


async def test_a_job_that_gets_no_thread_fails_and_the_next_one_runs(jobs, monkeypatch):
    def none_left(*_):
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr(trio.lowlevel, "start_thread_soon", none_left)
        with pytest.raises(NoThread):
            await jobs.run(int, key="same")
    assert await jobs.run(int, key="same") == 0
