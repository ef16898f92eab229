"""The jobs of batch schedulers: looking one up, and querying each scheduler's plugin for all of its jobs at once."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.errors import BadRequest, SotbusError
from sotbus.resolve.errors import NotFound, Unavailable
from sotbus.runtime.threads import run_in_thread
from sotbus.text import bounded, quoted
from sotbus.wire.message import stamp

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from sotbus.node.jobs.table import JobTable
    from sotbus.node.log.log import EventLog
    from sotbus.plugin.protocols import JobStatus, Scheduler

LOOKUPS = 4
"""Maximum number of threads that look up single jobs."""

MIN_INTERVAL_S = 0.05
"""The shortest time between two queries, in seconds, whatever a plugin asks for."""

ENABLE_HINT = "to enable a scheduler's plugin, run 'sotbus setup' in a shell that has the scheduler's commands"


class ScheduledJobs:
    """The watcher of the jobs that batch schedulers run.

    :param on_end: called in the trio thread after jobs may have ended.
    """

    def __init__(
        self, table: JobTable, schedulers: Iterable[Scheduler], on_end: Callable[[], object], log: EventLog
    ) -> None:
        self._table = table
        self._schedulers = {scheduler.name: scheduler for scheduler in schedulers}
        self._on_end = on_end
        self._log = log
        self._lookups = trio.CapacityLimiter(LOOKUPS)
        self.answered: set[str] = set()
        """The schedulers that have answered a query since the node started."""
        self._failing: dict[str, tuple[float, str]] = {}

    def require(self, name: str) -> Scheduler:
        """Return the scheduler with this name. *Errors*: BadRequest."""
        if name not in self._schedulers:
            forms = ", ".join(f"{known}:ID" for known in self._schedulers)
            raise BadRequest(
                f"this node has no scheduler {quoted(name)}; it tracks pid:PID{', ' if forms else ' only'}{forms}",
                hint=ENABLE_HINT,
            )
        return self._schedulers[name]

    def trouble(self, name: str) -> str:
        """Return the reason that the state of this scheduler's jobs may be out of date, or ``""``."""
        if name not in self._schedulers:
            return f"the node has not loaded a plugin for {name}"
        since, why = self._failing.get(name, (0.0, ""))
        return why and f"queries have failed since {stamp(since)}: {why}"

    def remedy(self, name: str) -> str:
        """Return the remedy for this scheduler's :meth:`trouble`."""
        if name not in self._schedulers:
            return ENABLE_HINT
        return f"check that {name} is running and that the node can run its commands; the node keeps trying"

    async def find(self, name: str, job_id: str, deadline: float) -> JobStatus:
        """Ask a scheduler for one job. *Errors*: BadRequest; NotFound; Unavailable if it gives no answer."""
        find = partial(self.require(name).find, job_id)
        with trio.move_on_at(deadline):
            try:
                found = await run_in_thread(find, self._lookups)
            except BadRequest:
                raise
            except SotbusError as error:
                raise Unavailable(f"cannot query {name}: {error}", hint=error.hint) from error
            if found is None:
                hint = "check the ID; a scheduler soon forgets a job that has ended"
                raise NotFound(f"{name} has no job {bounded(job_id)}", hint=hint)
            return found
        raise Unavailable(f"{name} did not answer in time", hint="try again later")

    async def run(self) -> None:
        """Query each scheduler periodically until cancelled. *Errors*: StoreError."""
        async with trio.open_nursery() as nursery:
            for name, scheduler in self._schedulers.items():
                nursery.start_soon(self._follow, name, scheduler)
            await trio.sleep_forever()

    async def _follow(self, name: str, scheduler: Scheduler) -> None:
        thread = trio.CapacityLimiter(1)
        while True:
            await trio.sleep(max(MIN_INTERVAL_S, scheduler.interval_s))  # first, so that restarts add no queries
            if not (jobs := self._table.unfinished(name)):
                self._failing.pop(name, None)
                continue
            try:
                found = await run_in_thread(partial(scheduler.query, [job.status for job in jobs]), thread)
            except SotbusError as error:
                if name not in self._failing:
                    self._log.warning("scheduler query failed", plugin=name, error=str(error))
                self._failing[name] = self._failing.get(name, (time.time(),))[0], str(error)
                continue
            self._failing.pop(name, None)
            self.answered.add(name)
            statuses = zip((job.id for job in jobs), found, strict=True)
            await run_in_thread(partial(self._table.update, statuses), thread)
            self._on_end()
