"""The stalls of batch schedulers: one does not answer, or a cluster needs a login, while the node tracks jobs of it."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

import trio

from sotbus.jobs.source import cluster_of
from sotbus.machine.network import is_online
from sotbus.node.jobs.job import PID, RUN
from sotbus.node.stalls.stall import DOWN_S, LOGIN_S, Stall
from sotbus.runtime.threads import run_in_thread
from sotbus.text import counted

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from sotbus.node.jobs.scheduled import ScheduledJobs
    from sotbus.node.jobs.table import JobTable

SCHEDULER_DOWN, CLUSTER_LOGIN = "scheduler-down", "cluster-login"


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
        found = []
        waiting = Counter(job.kind for job in self._jobs.unfinished() if job.kind not in (RUN, PID))
        for search in self._jobs.searches().values():
            waiting.update(dict.fromkeys(search.unasked if search.has_grounds else (), len(search.claimed) or 1))
        for kind, count in waiting.items():
            subject = scheduler_subject(kind)
            trouble = self._scheduled.trouble(kind)
            name = f"the cluster {cluster_of(kind)}" if cluster_of(kind) else kind
            if self._scheduled.needs_login(kind):
                cause, why, patience_s = CLUSTER_LOGIN, "cannot be queried until you log in or act", LOGIN_S
            elif bool(trouble) and await run_in_thread(self._is_online, self._thread):
                cause, why, patience_s = SCHEDULER_DOWN, "cannot be queried", DOWN_S
            else:
                found += [Stall(subject)] * bool(trouble or kind not in self._scheduled.answered)
                continue
            remedy, waits, target = self._scheduled.remedy(kind), counted(count, "job"), cluster_of(kind) or kind
            job_ids = [*(job.id for job in self._jobs.unfinished(kind)), *self._jobs.searches(kind)]
            stall = Stall(
                subject,
                cause=cause,
                name=name,
                why=why,
                remedy=remedy,
                patience_s=patience_s,
                detail=trouble,
                waits=waits,
                target=target,
                work=frozenset(map(str, job_ids)),
            )
            found.append(stall)
        return found
