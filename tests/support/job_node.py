"""The parts of a node that track jobs and send their notices, in this process."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import trio

from sotbus.bus.jobs.folder import JobFolder
from sotbus.bus.jobs.source import JobKind
from sotbus.core.send.pipeline import Pipeline
from sotbus.folder.mailbox import reader
from sotbus.plugin.guards import GuardedScheduler
from sotbus.protocols import JobStatus, Scheduler
from sotbus.state.sessions.successors import Successors
from sotbus.supervision.jobs.job import TrackedJob
from sotbus.supervision.jobs.local import LocalJobs
from sotbus.supervision.jobs.scheduled import ScheduledJobs
from sotbus.supervision.jobs.submitted import SubmittedJobs
from sotbus.supervision.jobs.table import JobTable
from sotbus.supervision.notices import Notices
from sotbus.wire.notices import NoticeState
from support.address_node import AddressNode
from support.world import WAIT_S, World


class JobNode(AddressNode):
    """One life of a node that tracks one job."""

    def __init__(self, world: World, *schedulers: Scheduler) -> None:
        super().__init__(str(world.base / "state"), world.box())
        self.successors = Successors(self.instances, self.store)
        self.successors.load()
        self.notices = Notices(self.store, self.receipts, self.successors, 1 << 16)
        self.folder = JobFolder(self.state)
        self.jobs = JobTable(self.store, self.notices, self.folder)
        self.jobs.load()
        guarded = [GuardedScheduler("test", scheduler) for scheduler in schedulers]
        self.scheduled = ScheduledJobs(self.jobs, guarded, self.notices.look_now, SimpleNamespace(warning=print))
        submitted = SubmittedJobs(self.scheduled)
        self.local = LocalJobs(self.jobs, self.processes, self.folder, submitted, self.notices.look_now)

    def track(self, owner: str, kind: str, status: JobStatus) -> TrackedJob:
        """Add a job. The supervisor of a command is this process, so it has exited by the node's next life."""
        process = self.local.find_process(str(os.getpid()))[0] if kind == JobKind.RUN else None
        return self.jobs.add(TrackedJob(0, kind, "train", owner, owner, owner, process, status, time.time()))

    def clear(self, old: str, new: str, pid: int) -> None:
        """Replace a process's conversation, as ``/clear`` does."""
        self.instances.park(*self.instances.sessions[old])
        self.register(new, pid)
        self.successors.note([old, new], time.time())

    def serve_until_told(self, session: str) -> None:
        """Watch jobs and send notices, until the job has ended and its notice is stored as filed for ``session``."""

        def is_told() -> bool:
            stored = set(self.store.read("SELECT target, state FROM notices"))
            return not self.jobs.unfinished() and stored == {(session, NoticeState.UNREAD)}

        self.run(lambda pipeline: self._serve(pipeline, is_told))

    async def _serve(self, pipeline: Pipeline, is_done: Callable[[], bool]) -> None:
        with trio.fail_after(WAIT_S / 2):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.notices.run, pipeline)
                nursery.start_soon(self.local.run)
                nursery.start_soon(self.scheduled.run)
                while not is_done():
                    await trio.sleep(0.01)
                nursery.cancel_scope.cancel()

    def unread(self, session: str) -> list[dict[str, Any]]:
        """Return the lines in a session's mailbox, except those that were withdrawn."""
        marks = reader.read_marks(self.targets["instance"].folder, session)
        withdrawn = {index for span in marks for index in range(span.before, span.last)}
        return [line for index, line in enumerate(self.mail("instance", session)) if index not in withdrawn]
