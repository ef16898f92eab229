"""Jobs share a thread hop, and one that hangs delays no other."""

import threading

import pytest
import trio

from sotbus.runtime import shared_thread
from sotbus.runtime.shared_thread import SharedThread


@pytest.fixture
async def jobs(nursery):
    jobs = SharedThread(trio.CapacityLimiter(2))
    nursery.start_soon(jobs.serve)
    return jobs


async def test_queued_jobs_and_those_that_they_add_share_one_hop(jobs, monkeypatch):
    hops, ran = [], []

    async def counted(work, threads):
        hops.append(work)
        await trio.to_thread.run_sync(work, limiter=threads)

    monkeypatch.setattr(shared_thread, "run_in_thread", counted)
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
