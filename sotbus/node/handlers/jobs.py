"""The operations on jobs. None of them starts, signals or cancels anything: the caller does that itself."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.address import Instance, Subagent
from sotbus.comm.registry import handles
from sotbus.comm.registry.entry import Entry
from sotbus.errors import BadRequest, SotbusError
from sotbus.label import SCRIPT
from sotbus.node.handlers.authentication import NoSession
from sotbus.node.jobs.job import PID, RUN, TrackedJob, describe
from sotbus.node.notices import GONE, UNDELIVERED, UNREAD
from sotbus.node.values import FEDERATED_S, Dispatch, Outgoing, in_thread
from sotbus.plugin.protocols import JobStatus
from sotbus.resolve.errors import Unavailable
from sotbus.resolve.local import HANDLE, INSTANCE, REMOTE
from sotbus.text import quoted
from sotbus.wire import results

if TYPE_CHECKING:
    from sotbus.machine.processes import ProcessId
    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.node.jobs.local import LocalJobs
    from sotbus.node.jobs.scheduled import ScheduledJobs
    from sotbus.node.jobs.table import JobTable
    from sotbus.node.notices import Notice, Notices
    from sotbus.node.send.pipeline import Pipeline
    from sotbus.node.values import Caller, Sender
    from sotbus.wire import operations as ops

PAGE = 100
"""Number of jobs in one response. Even with the longest texts, they fit in a frame."""

SUBMITTED_S = 5.0
"""Seconds to wait for a scheduler to describe a job that was just submitted. The job is tracked in any case."""

THREADS = 4


class JobService:
    """The handlers of ``sotbus run``, ``track`` and ``jobs``.

    *Errors* of every operation: SotbusError. *Durability*: a change is synced before the response.
    """

    def __init__(
        self,
        auth: Authenticator,
        pipeline: Pipeline,
        table: JobTable,
        local: LocalJobs,
        scheduled: ScheduledJobs,
        notices: Notices,
    ) -> None:
        self._auth = auth
        self._router = pipeline.router
        self._admission = pipeline.admission
        self._table = table
        self._local = local
        self._scheduled = scheduled
        self._notices = notices
        self._threads = trio.CapacityLimiter(THREADS)

    async def supervise(self, request: ops.SuperviseRequest, caller: Caller, bound_s: float) -> results.Supervised:
        """Track a supervisor that is about to start its command, and tell the caller where the job's files go."""
        job = await self._new_job(RUN, request.name, request.to, request.handle, caller, bound_s)
        process, _ = await self._find_process(str(request.pid), caller, bound_s)
        try:
            job = await in_thread(partial(self._table.add, replace(job, process=process)), bound_s, self._threads)
        finally:
            self._local.added()
        return results.Supervised(job=self._entry(job), state_folder=self._local.folder.state)

    async def check(self, request: ops.CheckJobRequest, caller: Caller, bound_s: float) -> None:
        """Check that a job could be tracked, before the caller submits it."""
        self._scheduled.require(request.scheduler)
        await self._new_job(request.scheduler, "", request.to, "", caller, bound_s)

    async def track(self, request: ops.TrackRequest, caller: Caller, bound_s: float) -> results.Job:
        """Track a process or a scheduler's job."""
        deadline = trio.current_time() + FEDERATED_S
        kind, colon, typed = request.job.partition(":")
        if not colon or not typed:
            raise BadRequest(f"{quoted(request.job)} does not name a job", hint="use the form pid:1234 or slurm:4711")
        if request.needs_session:
            await self._auth.sender(caller, bound_s)
        job, trouble = await self._new_job(kind, request.name, request.to, request.handle, caller, bound_s), ""
        if kind == PID:
            process, status = await self._find_process(typed, caller, bound_s)
            job = replace(job, process=process, status=status)
        elif request.submitted:
            try:
                job = replace(job, status=await self._scheduled.find(kind, typed, trio.current_time() + SUBMITTED_S))
            except Unavailable as error:
                job, trouble = replace(job, status=JobStatus(typed)), str(error)
        else:
            job = replace(job, status=await self._scheduled.find(kind, typed, deadline))

        def add() -> TrackedJob:
            added = self._table.add(replace(job, status=replace(job.status, outcome=None)))
            self._table.update([(added.id, job.status)] if job.status.outcome else [])
            return self._table.get(added.id)

        try:
            entry = self._entry(await in_thread(add, bound_s, self._threads))
        finally:
            self._local.added()
            self._notices.look_now()
        return results.Job.read(entry | {"trouble": trouble or entry.trouble})

    async def list_jobs(self, request: ops.JobsRequest, caller: Caller, bound_s: float) -> results.Jobs:
        """Return one page of the unfinished and recent jobs of all sessions, oldest first."""
        deadline = trio.current_time() + bound_s

        def work() -> tuple[list[TrackedJob], dict[int, Notice]]:
            self._auth.check_on_host(caller)
            jobs = self._table.page(max(0, min(request.skip, 1 << 31)), PAGE + 1)
            return jobs, self._notices.find([job.notice for job in jobs[:PAGE] if job.notice])

        jobs, notices = await in_thread(work, bound_s, self._threads)
        unread = {self._notices.address(notice) for notice in notices.values() if notice.state == UNREAD}
        absent = {address for address in unread if await self._is_absent(address, deadline)}
        entries = list(map(self._entry, jobs[:PAGE]))
        for job, entry in zip(jobs, entries, strict=False):
            if (notice := notices.get(job.notice)) is not None:
                entry.update(notice=UNDELIVERED if notice.state == GONE else notice.state, notice_detail=notice.why)
                if notice.state == UNREAD and self._notices.address(notice) in absent:
                    entry["recipient_absent"] = True
        return results.Jobs(jobs=entries, more=len(jobs) > PAGE)

    async def find(self, request: ops.JobRequest, caller: Caller, bound_s: float) -> results.FoundJob:
        """Return a job with the facts that the caller needs to cancel it."""

        def work() -> results.FoundJob:
            self._auth.check_on_host(caller)  # a pid means nothing to a caller in another namespace
            job = self._table.get(request.id)
            is_here = job.process is not None and self._auth.callers.processes.runs(job.process)
            pid, start = job.process[:2] if job.process is not None and is_here else (0, 0)
            return results.FoundJob(job=self._entry(job), pid=pid, start=start, memo=job.status.memo)

        return await in_thread(work, bound_s, self._threads)

    async def forget(self, request: ops.ForgetJobRequest, caller: Caller, bound_s: float) -> results.Job:
        """Stop tracking a job, and remove it from the list. The job itself is not affected."""

        def work() -> TrackedJob:
            self._auth.check_on_host(caller)
            return self._table.forget(request.id)

        return self._entry(await in_thread(work, bound_s, self._threads))

    async def _find_process(self, typed: str, caller: Caller, bound_s: float) -> tuple[ProcessId, JobStatus]:
        """Identify the process that a caller names by its pid. *Errors*: BadRequest, NotFound, Unattested."""

        def work() -> tuple[ProcessId, JobStatus]:
            with suppress(NoSession):  # the caller is not even visible
                if not self._auth.callers.processes.is_contained(self._auth.family(caller).caller):
                    return self._local.find_process(typed)
            why = "the caller is in another pid namespace than the node, which cannot track its processes"
            raise BadRequest(why, hint="end the command with: sotbus send --from NAME TARGET TEXT")

        return await in_thread(work, bound_s, self._threads)

    async def _new_job(self, kind: str, name: str, to: str, handle: str, caller: Caller, bound_s: float) -> TrackedJob:
        """Build a job for the caller, after checking that there is room for it and that ``to`` exists."""
        deadline = trio.current_time() + bound_s
        self._table.check_room()
        try:
            sender = await self._auth.sender(caller, bound_s)
        except NoSession:
            sender = self._auth.script(caller, SCRIPT)
            owner, owner_name = f"{handles.check(handle)}@{sender.node}" if handle else "", handle
        else:
            owner, owner_name = self._owner(sender), sender.name
        recipient = await self._recipient(sender, to, deadline) if to else owner
        return TrackedJob(0, kind, name, owner, owner_name, recipient, None, JobStatus(""), time.time())

    def _owner(self, sender: Sender) -> str:
        """Return the recipient that stands for a caller for as long as its job may run.

        That is an agent's ID; for a subagent, its parent's. The ID of a terminal or program ends with its process, so
        its handle is used instead, which the next terminal can take.
        """
        recipient = sender.recipient.parent if isinstance(sender.recipient, Subagent) else sender.recipient
        if not isinstance(recipient, Instance):
            return f"{recipient}@{sender.node}"
        sessions = self._router.recipients.instances.sessions.get(recipient.uuid, ())
        is_agent = any(session.harness for session in sessions)
        return f"{sender.handle}@{sender.node}" if sender.handle and not is_agent else str(recipient)

    async def _recipient(self, sender: Sender, to: str, deadline: float) -> str:
        """Resolve the target of ``--to`` to the recipient that is stored.

        A local agent is stored by its ID, so that the notice follows its conversation although it gives up its handle
        when it is closed.

        The notice will carry the caller's text, so the caller's rate limit and the recipient's mutes apply now.

        *Errors*: those of a send to ``to``, except that its node may be unreachable for now.
        """
        self._admission.count(sender)
        found = await self._router.resolve(to, deadline)
        target = found.destination()
        if target.kind == REMOTE and found.claim is None:
            outcome = (await self._router.nodes.inspect(target, deadline)).outcome
            if isinstance(outcome, SotbusError) and not isinstance(outcome, Unavailable):
                raise outcome
        if not Dispatch.to(target, "", "").is_local:
            return str(target.address)
        agents = (await self._router.snapshot(deadline)).agents
        self._admission.check(Outgoing(sender, to, "", Outgoing.fields_of(sender, None), deadline), target, agents)
        if target.kind == HANDLE:
            entry = Entry.find_or_empty(agents, target.mailbox)
            if entry.harness and self._router.recipients.instances.knows(entry.instance):
                return entry.instance
        return target.mailbox if target.kind == INSTANCE else str(target.address)

    def _entry(self, job: TrackedJob) -> results.Job:
        entry = describe(job)
        if job.kind not in (RUN, PID) and not job.ended:
            entry["trouble"] = self._scheduled.trouble(job.kind)
            if entry.trouble:
                entry["trouble_hint"] = self._scheduled.remedy(job.kind)
        return entry

    async def _is_absent(self, address: str, deadline: float) -> bool:
        """Check whether a recipient on this node is known not to be running."""
        try:
            found = (await self._router.resolve(address, deadline)).outcome
        except SotbusError:  # the comm folder cannot be read, which must not hide the jobs
            return False
        return isinstance(found, SotbusError) or bool(found.waits)
