"""The notice that a job has not ended within the time that ``--expect`` gave. The job itself is left alone."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.machine.threads import run_in_thread
from sotbus.machine.ticks import next_tick
from sotbus.state import standstill
from sotbus.state.tasks import CRASH_RETRY_S, TaskStep
from sotbus.supervision.jobs.local import JobRemarks

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.supervision.jobs.job import TrackedJob
    from sotbus.supervision.jobs.local import LocalJobs
    from sotbus.supervision.jobs.scheduled import ScheduledJobs
    from sotbus.supervision.jobs.table import JobTable

LOOK_S = 1.0
"""Seconds between two looks at the wall clock while any job has a time. trio's clock stops when the machine sleeps."""

QUERIES = 2
"""Number of queries that must fail before a job is reported unseen. A laptop wakes before its network does."""


class LateJobs:
    """The watcher of the times by which jobs are expected to end.

    :param on_notice: called in the trio thread after a notice may have been added.
    """

    def __init__(
        self, table: JobTable, local: LocalJobs, scheduled: ScheduledJobs, on_notice: Callable[[], object]
    ) -> None:
        self._table = table
        self._local = local
        self._scheduled = scheduled
        self._on_notice = on_notice
        self._thread = trio.CapacityLimiter(1)
        self._changed = trio.Event()
        self._telling: set[int] = set()

    def changed(self) -> None:
        """Look at the jobs again, because one may have a new time. Call this in the trio thread."""
        self._changed.set()

    async def run(self) -> None:
        """Report late jobs until cancelled. *Errors*: StoreError."""
        async with trio.open_nursery() as nursery:
            while True:
                self._changed = trio.Event()
                expected = self._table.expected()
                for job in expected:
                    if job.due <= time.time() and job.id not in self._telling:
                        self._telling.add(job.id)
                        nursery.start_soon(self._tell, job)
                if expected:
                    await self._wait(expected)
                else:
                    await self._changed.wait()

    async def _wait(self, expected: Sequence[TrackedJob]) -> None:
        """Wait until a job is due, or a due time changes.

        All due times move when the clock is set. A local job sleeps with the machine, so its time moves then too.
        """
        first_due = min(job.due for job in expected)
        asleep_before_s = standstill.asleep_s()
        offset_before_s = standstill.date_offset_s()
        while True:
            await trio.sleep_until(next_tick(LOOK_S))
            slept_s = standstill.asleep_s() - asleep_before_s
            clock_step_s = standstill.date_offset_s() - offset_before_s
            if slept_s > LOOK_S or abs(clock_step_s) > LOOK_S:
                local_jobs = [job for job in expected if job.runs_here]
                batch_jobs = [job for job in expected if not job.runs_here]
                await run_in_thread(partial(self._table.postpone, local_jobs, clock_step_s + slept_s), self._thread)
                await run_in_thread(partial(self._table.postpone, batch_jobs, clock_step_s), self._thread)
                return
            if self._changed.is_set() or first_due <= time.time():
                return

    async def _tell(self, job: TrackedJob) -> None:
        """Report a job, after finding out what it does now. It may have ended while the machine slept."""
        try:
            with TaskStep(f"job {job.id}") as step:
                if job.runs_here:
                    progress = await self._local.look_at(job)
                else:
                    progress = JobRemarks(notes=await self._query(job))
                if progress is not None:
                    add_notice = partial(self._table.tell_late, job, progress.notes, progress.output)
                    await run_in_thread(add_notice, self._thread)
            if step.has_crashed:
                await trio.sleep(CRASH_RETRY_S)
            self._on_notice()
        finally:
            self._telling.discard(job.id)

    async def _query(self, job: TrackedJob) -> list[str]:
        """Bring a batch job, or those of an ended command, up to date. Return a remark for each failing scheduler."""
        kinds = sorted(self._table.awaited_kinds(job))
        for _ in range(QUERIES):
            async with trio.open_nursery() as nursery:
                for kind in kinds:
                    nursery.start_soon(self._scheduled.ask, kind)
            kinds = [kind for kind in kinds if self._scheduled.trouble(kind)]  # only these are asked again
        return [f"Its state may be out of date: {self._scheduled.trouble(kind)}" for kind in kinds]
