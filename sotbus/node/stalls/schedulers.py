"""The stalls of batch schedulers: one does not answer while the node tracks jobs of it."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

import trio

from sotbus.machine.network import is_online
from sotbus.node.jobs.job import PID, RUN
from sotbus.node.stalls.stall import DOWN_S, Stall
from sotbus.runtime.threads import run_in_thread
from sotbus.text import counted

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from sotbus.node.jobs.scheduled import ScheduledJobs
    from sotbus.node.jobs.table import JobTable

SCHEDULER_DOWN = "scheduler-down"


class SchedulerStalls:
    """The source of the stalls of the schedulers that have unfinished jobs."""

    def __init__(self, jobs: JobTable, scheduled: ScheduledJobs, is_online: Callable[[], bool] = is_online) -> None:
        self._jobs = jobs
        self._scheduled = scheduled
        self._is_online = is_online
        self._thread = trio.CapacityLimiter(1)

    async def find(self, _urgent: Collection[str]) -> list[Stall]:
        found = []
        for name, count in Counter(job.kind for job in self._jobs.unfinished() if job.kind not in (RUN, PID)).items():
            subject, trouble = f"scheduler {name}", self._scheduled.trouble(name)
            if bool(trouble) and await run_in_thread(self._is_online, self._thread):
                remedy, waits = self._scheduled.remedy(name), counted(count, "job")
                found.append(Stall(subject, SCHEDULER_DOWN, name, "cannot be queried", remedy, DOWN_S, trouble, waits))
            elif trouble or name not in self._scheduled.answered:
                found.append(Stall(subject))
        return found
