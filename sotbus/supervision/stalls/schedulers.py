"""The stalls of batch schedulers: one does not answer, or a cluster needs a login, while the node tracks jobs of it."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

import trio

from sotbus.bus.jobs.source import JobKind, cluster_of
from sotbus.machine.network import is_online
from sotbus.machine.text import counted
from sotbus.machine.threads import run_in_thread
from sotbus.supervision.stalls.stall import DOWN_S, LOGIN_S, Stall
from sotbus.wire.needs import StallCause

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from sotbus.supervision.jobs.scheduled import ScheduledJobs
    from sotbus.supervision.jobs.table import JobTable


def scheduler_subject(kind: str) -> str:
    return f"scheduler {kind}"


class SchedulerStalls:
    """The source of the stalls of the schedulers that have unfinished jobs."""

    def __init__(self, jobs: JobTable, scheduled: ScheduledJobs, is_online: Callable[[], bool] = is_online) -> None:
        self._jobs = jobs
        self._scheduled = scheduled
        self._is_online = is_online
        self._thread = trio.CapacityLimiter(1)

    async def find(self, _urgent: Collection[str]) -> list[Stall]:
        stalls = []
        for kind, job_count in self._count_waiting_jobs().items():
            stall = await self._find_stall(kind, job_count)
            if stall is not None:
                stalls.append(stall)
        return stalls

    def _count_waiting_jobs(self) -> Counter[str]:
        """Count the jobs that depend on each scheduler: unfinished ones, and those that are still searched for."""
        counts = Counter(job.kind for job in self._jobs.unfinished() if job.kind not in (JobKind.RUN, JobKind.PID))
        for search in self._jobs.searches().values():
            if not search.has_grounds:
                continue
            job_count = max(1, len(search.claimed))  # a job that is only suspected has no ID yet
            counts.update(dict.fromkeys(search.unasked, job_count))
        return counts

    async def _find_stall(self, kind: str, job_count: int) -> Stall | None:
        """Return the stall of the scheduler ``kind``, or None if it is known to answer."""
        subject = scheduler_subject(kind)
        trouble = self._scheduled.trouble(kind)
        is_failing = bool(trouble)
        if self._scheduled.needs_login(kind):
            cause = StallCause.CLUSTER_LOGIN
            why = "cannot be queried until you log in or act"
            patience_s = LOGIN_S
        elif is_failing and await run_in_thread(self._is_online, self._thread):
            cause = StallCause.SCHEDULER_DOWN
            why = "cannot be queried"
            patience_s = DOWN_S
        elif is_failing or kind not in self._scheduled.answered:
            # This box is offline, or has no answer yet: nothing to report, but an earlier stall may not be over.
            return Stall(subject)
        else:
            return None

        cluster = cluster_of(kind)
        remedy = self._scheduled.remedy(kind)
        job_ids = [job.id for job in self._jobs.unfinished(kind)]
        job_ids.extend(self._jobs.searches(kind))
        return Stall(
            subject,
            cause=cause,
            name=f"the cluster {cluster}" if cluster else kind,
            why=why,
            remedy=remedy,
            patience_s=patience_s,
            detail=trouble,
            waits=counted(job_count, "job"),
            target=cluster or kind,
            work=frozenset(map(str, job_ids)),
        )
