"""The operations on jobs. None of them starts, signals or cancels anything: the caller does that itself."""

from __future__ import annotations

import math
import time
from bisect import bisect_left
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import accumulate
from typing import TYPE_CHECKING

import trio

from sotbus.bus.jobs import source
from sotbus.bus.jobs.source import JobKind
from sotbus.errors import BadRequest, Refused, SotbusError
from sotbus.folder.registry import handles
from sotbus.folder.registry.entry import Entry
from sotbus.machine.text import quoted
from sotbus.node.handlers.authentication import NoSession
from sotbus.protocols import JobStatus
from sotbus.state.values import FEDERATED_S, Dispatch, Outgoing, in_thread
from sotbus.supervision.jobs.job import TrackedJob, describe
from sotbus.wire import operations as ops
from sotbus.wire import results
from sotbus.wire.address import Instance, Subagent
from sotbus.wire.compact_json import encode_json
from sotbus.wire.fields import Result
from sotbus.wire.kinds import Proof, RecipientKind
from sotbus.wire.label import SCRIPT
from sotbus.wire.notices import NoticeState
from sotbus.wire.resolve.errors import Unavailable

if TYPE_CHECKING:
    from sotbus.core.send.pipeline import Pipeline
    from sotbus.machine.processes import ProcessId
    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.state.values import Caller, Sender
    from sotbus.supervision.jobs.late import LateJobs
    from sotbus.supervision.jobs.local import LocalJobs
    from sotbus.supervision.jobs.scheduled import ScheduledJobs
    from sotbus.supervision.jobs.table import JobTable
    from sotbus.supervision.notices import Notice, Notices
    from sotbus.supervision.stalls.watch import StallWatch

PAGE = 250
PAGE_BYTES = 1 << 18
"""Maximum number of jobs in one response, and their maximum size."""

SUBMITTED_S = 5.0
"""Seconds to wait for a scheduler to describe a job that was just submitted. The job is tracked in any case."""

MAX_EXPECT_S = 366 * 86_400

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
        late: LateJobs,
        notices: Notices,
        stalls: StallWatch,
    ) -> None:
        self._auth = auth
        self._router = pipeline.router
        self._admission = pipeline.admission
        self._table = table
        self._local = local
        self._scheduled = scheduled
        self._late = late
        self._notices = notices
        self._stalls = stalls
        self._threads = trio.CapacityLimiter(THREADS)

    async def supervise(self, request: ops.SuperviseRequest, caller: Caller, bound_s: float) -> results.Supervised:
        """Track a supervisor that is about to start its command, and tell the caller where the job's files go."""
        job = await self._new_job(JobKind.RUN, request, caller, bound_s)
        process, _ = await self._find_process(str(request.pid), caller, bound_s)
        try:
            job = await in_thread(partial(self._table.add, replace(job, process=process)), bound_s, self._threads)
        finally:
            self._local.added()
            self._late.changed()
        return results.Supervised(job=self._entry(job), state_folder=self._local.folder.state)

    async def check(self, request: ops.CheckJobRequest, caller: Caller, bound_s: float) -> Result:
        """Check that a job could be tracked, before the caller submits it."""
        self._scheduled.require(request.scheduler)
        await self._new_job(
            request.scheduler, ops.TrackRequest("", to=request.to, expect_s=request.expect_s), caller, bound_s
        )
        return Result()

    async def track(self, request: ops.TrackRequest, caller: Caller, bound_s: float) -> results.Job:
        """Track a process or a scheduler's job, or set a new time for a job that is tracked."""
        deadline = trio.current_time() + FEDERATED_S
        number = request.job.removeprefix("#")
        is_number = source.parse_number(request.job) is not None
        if is_number and not request.expect_s:
            hint = "use the form pid:1234 or slurm:4711; a tracked job's number only sets a new time, with --expect"
            raise BadRequest(f"{quoted(request.job)} does not name a job", hint=hint)
        kind, typed = ("", number) if is_number else source.split(request.job, self._scheduled.schedulers)
        if request.needs_session:
            await self._auth.sender(caller, bound_s)
        job, trouble = await self._new_job(kind, request, caller, bound_s), ""
        if kind == JobKind.PID:
            process, status = await self._find_process(typed, caller, bound_s)
            job = replace(job, process=process, status=status)
        elif request.submitted and kind:
            status, trouble = await self._just_submitted(kind, typed, request.submitted_at)
            job = replace(job, status=status)
        elif kind:
            scheduler = self._scheduled.require(kind)
            job = replace(job, status=scheduler.assume(typed))
            if not (source.cluster_of(kind) and self._table.same_as(job)):
                job = replace(job, status=await self._scheduled.find(kind, typed, deadline))
                if (cluster := source.cluster_of(kind)) and not job.status.state:
                    trouble = f"the ID is not checked until the next query of {cluster}, to limit the logins there"
        work = partial(self._table.add, job) if kind else partial(self._set_time, int(typed), job)
        try:
            entry = self._entry(await in_thread(work, bound_s, self._threads))
        finally:
            self._local.added()
            self._late.changed()
            self._notices.look_now()
        return results.Job.read(entry | {"trouble": trouble or entry.trouble})

    async def _just_submitted(self, kind: str, job_id: str, began: float) -> tuple[JobStatus, str]:
        """Return the status of a job submitted since ``began`` (0 if unknown), and why it may be out of date."""
        scheduler, now, deadline = self._scheduled.require(kind), time.time(), trio.current_time() + SUBMITTED_S
        is_dated = 0 < began < math.inf and scheduler.has("assume")
        assumed = scheduler.assume(job_id, began, max(began, now)) if is_dated else scheduler.assume(job_id)
        try:
            if is_dated:
                return await self._scheduled.confirm(kind, assumed, deadline), ""
            return await self._scheduled.find(kind, job_id, deadline), ""
        except Unavailable as error:
            return assumed, str(error)

    def _set_time(self, number: int, asked: TrackedJob) -> TrackedJob:
        """Give a tracked job the time of the job that the caller would have got. *Errors*: BadRequest, NotFound."""
        job, target_for = self._table.get(number), self._notices.target_for
        is_persons = all(map(self._router.recipients.person.is_own_address, (asked.owner, job.owner)))
        if not is_persons and target_for(asked.owner) not in (target_for(job.owner), target_for(job.recipient)):
            hint = "to be told yourself, track its process or batch job"
            raise BadRequest(f"job {number} belongs to {job.owner_name or 'no session'}", hint=hint)
        return self._table.expect(number, asked.expect_s)

    async def list_jobs(self, request: ops.JobsRequest, caller: Caller, bound_s: float) -> results.Jobs:
        """Return one page of the unfinished and recent jobs of all sessions, oldest first."""
        deadline = trio.current_time() + bound_s

        log_ages: dict[int, int | None] = {}

        def work() -> tuple[list[int], list[TrackedJob], dict[int, Notice]]:
            self._auth.check_on_host(caller)
            ids = sorted(self._table.ids())[max(0, request.skip) :]
            jobs = self._table.page(ids[0] - 1, PAGE + 1, max(0, min(request.latest, 1 << 31))) if ids else []
            log_ages.update((job.id, self._local.log_age_s(job)) for job in jobs)
            return ids, jobs, self._notices.find([job.notice for job in jobs[:PAGE] if job.notice])

        ids, jobs, notices = await in_thread(work, bound_s, self._threads)
        unread = {self._notices.address(notice) for notice in notices.values() if notice.state == NoticeState.UNREAD}
        absent = {address for address in unread if await self._is_absent(address, deadline)}
        dismissed = self._stalls.dismissed()
        entries = list(map(self._entry, jobs[:PAGE]))
        for job, entry in zip(jobs, entries, strict=False):
            if log_ages[job.id] is not None:
                entry["log_age_s"] = log_ages[job.id]
            if (notice := notices.get(job.notice)) is not None:
                entry.update(
                    notice=NoticeState.UNDELIVERED if notice.state == NoticeState.GONE else notice.state,
                    notice_detail=notice.why,
                )
                if notice.state == NoticeState.UNREAD and self._notices.address(notice) in absent:
                    entry["recipient_absent"] = True
                if notice.target in dismissed:
                    entry["dismissed"] = True
        sizes = accumulate(len(encode_json(entry).encode()) for entry in entries)
        fitting = [entry for entry, size in zip(entries, sizes, strict=True) if size <= PAGE_BYTES]
        more = len(jobs) > len(fitting)
        covered = bisect_left(ids, jobs[len(fitting)].id) if more else len(ids)
        return results.Jobs(jobs=fitting, more=more, omitted=max(0, covered - len(fitting)))

    async def find(self, request: ops.JobRequest, caller: Caller, bound_s: float) -> results.FoundJob:
        """Return a job with the facts that the caller needs to cancel it."""

        def get() -> TrackedJob:
            self._auth.check_on_host(caller)  # a pid means nothing to a caller in another namespace
            return self._table.get(request.id)

        job = await in_thread(get, bound_s, self._threads)
        if source.cluster_of(job.kind) and not job.ended:
            with suppress(SotbusError):  # the caller has no back-off, so the node must meet a refused login first
                await self._scheduled.find(job.kind, job.status.id, trio.current_time() + SUBMITTED_S)

        def work() -> results.FoundJob:
            is_here = job.process is not None and self._auth.callers.processes.runs(job.process)
            pid, start = job.process[:2] if job.process is not None and is_here else (0, 0)
            found = results.FoundJob(job=self._entry(job), pid=pid, start=start, memo=job.status.memo)
            found["left"] = [each.id for each in self._table.left_by(job.id)]
            found["needs_login"] = self._scheduled.needs_login(job.kind)
            return found

        return await in_thread(work, bound_s, self._threads)

    async def find_log(self, request: ops.JobLogRequest, caller: Caller, bound_s: float) -> results.FoundLog:
        """Return the place of a job's log. The node never opens it."""

        def get() -> TrackedJob:
            self._auth.check_on_host(caller)
            return self._table.get(request.id)

        job = await in_thread(get, bound_s, self._threads)
        if request.is_agent:
            _, owner, _ = await self._identify(caller, request.handle, bound_s)
            self._check_agents_log(job, owner)
        if job.kind == JobKind.PID:
            why = f"job {job.id} is a tracked process, whose output sotbus does not have"
            raise BadRequest(why, hint="a command that is started with 'sotbus run' has a log")
        if job.kind == JobKind.RUN and request.task:
            raise BadRequest(f"job {job.id} is not an array", hint="omit --task")
        if job.kind == JobKind.RUN:
            path = self._local.folder.log(job.id)
        else:
            path = self._scheduled.require(job.kind).find_log(job.status, request.task)
        cluster = source.cluster_of(job.kind)
        return results.FoundLog(job=self._entry(job), path=path.removeprefix(f"{cluster}:"), cluster=cluster)

    def _check_agents_log(self, job: TrackedJob, owner: str) -> None:
        """Check that an agent may have a job's log read outside its sandbox. *Errors*: Refused.

        A batch job's log could be any file: its submitter chooses the path, a link can replace it, and anybody's job
        can be tracked. So the agent must open that itself, within its own permissions.
        """
        target_for = self._notices.target_for
        if not owner or target_for(owner) != target_for(job.owner):
            why = f"an agent reads only its own logs, and job {job.id} belongs to {job.owner_name or 'no session'}"
            raise Refused(why, "op_denied", hint="ask its owner, or your user")
        if job.kind not in (JobKind.RUN, JobKind.PID):
            path = describe(job).log or "'sotbus jobs' names the file once it is known"
            raise Refused(f"an agent must read a batch job's log with its own tools: {path}", "op_denied")

    async def forget(self, request: ops.ForgetJobRequest, caller: Caller, bound_s: float) -> results.Job:
        """Stop tracking a job, and remove it from the list. The job itself is not affected."""

        def work() -> TrackedJob:
            self._auth.check_on_host(caller)
            return self._table.forget(request.id)

        try:
            return self._entry(await in_thread(work, bound_s, self._threads))
        finally:
            self._notices.look_now()  # the summary of a command's other jobs may be due

    async def _find_process(self, typed: str, caller: Caller, bound_s: float) -> tuple[ProcessId, JobStatus]:
        """Identify the process that a caller names by its pid. *Errors*: BadRequest, NotFound, Unattested."""

        def work() -> tuple[ProcessId, JobStatus]:
            with suppress(NoSession):  # the caller is not even visible
                if not self._auth.callers.processes.is_contained(self._auth.family(caller).caller):
                    return self._local.find_process(typed)
            why = "the caller is in another pid namespace than the node, which cannot track its processes"
            raise BadRequest(why, hint="end the command with: sotbus send --from NAME TARGET TEXT")

        return await in_thread(work, bound_s, self._threads)

    async def _new_job(
        self, kind: str, request: ops.SuperviseRequest | ops.TrackRequest, caller: Caller, bound_s: float
    ) -> TrackedJob:
        """Build a job for the caller, after checking that there is room for it and that ``to`` exists."""
        deadline, to, expect_s = trio.current_time() + bound_s, request.to, request.expect_s
        if not 0 <= expect_s <= MAX_EXPECT_S:
            raise BadRequest(f"the expected time is {expect_s}s; it must be positive, and at most a year")
        if source.cluster_of(kind):  # the node would log in with the user's keys
            await in_thread(partial(self._auth.check_on_host, caller), bound_s, self._threads)
        if kind:
            self._table.check_room()
        sender, owner, owner_name = await self._identify(caller, request.handle, bound_s)
        recipient = await self._recipient(sender, to, deadline) if to else owner
        job = TrackedJob(0, kind, request.name, owner, owner_name, recipient, None, JobStatus(""), time.time())
        if expect_s:
            return replace(job, hears_more=bool(recipient), due=job.started + expect_s, expect_s=expect_s)
        return replace(job, hears_more=self._hears_more(job))

    async def _identify(self, caller: Caller, handle: str, bound_s: float) -> tuple[Sender, str, str]:
        """Return a caller as a sender, and the ``owner`` and ``owner_name`` of its jobs."""
        try:
            sender = await self._auth.sender(caller, bound_s)
        except NoSession:
            sender = self._auth.script(caller, SCRIPT)
            return sender, f"{handles.check(handle)}@{sender.node}" if handle else "", handle
        name = str(sender.recipient) if sender.proof == Proof.PERSON else sender.name
        return sender, sender.answers_to or self._owner(sender), name

    def _hears_more(self, job: TrackedJob) -> bool:
        """Check whether a job's recipient is an agent or the person. On another node, go by the job's owner."""
        person = self._router.recipients.person
        is_inbox = job.recipient and job.recipient in (person.address, self._router.full_inbox_address())
        if is_inbox or person.is_own_address(job.recipient):
            return True
        _, at, node = job.recipient.partition("@")
        return self._is_agent(job.owner if at and node != self._router.recipients.node else job.recipient)

    def _is_agent(self, session_id: str) -> bool:
        sessions = self._router.recipients.instances.sessions.get(session_id.partition("~")[0], ())
        return any(session.harness for session in sessions)

    def _owner(self, sender: Sender) -> str:
        """Return the recipient that stands for a caller for as long as its job may run.

        That is the ID of an agent or a named program; for a subagent, its parent's. A terminal's ID ends with its
        process, so its handle is used instead, which the next terminal can take.
        """
        recipient = sender.recipient.parent if isinstance(sender.recipient, Subagent) else sender.recipient
        if not isinstance(recipient, Instance):
            return f"{recipient}@{sender.node}"
        id_lasts = recipient.is_program or self._is_agent(recipient.uuid)
        return f"{sender.handle}@{sender.node}" if sender.handle and not id_lasts else str(recipient)

    async def _recipient(self, sender: Sender, to: str, deadline: float) -> str:
        """Resolve the target of ``--to`` to the recipient that is stored.

        A local agent is stored by its ID, so that the notice follows its conversation although it gives up its handle
        when it is closed.

        The notice will carry the caller's text, so the caller's rate limit and the recipient's mutes apply now.
        A mute on another node does not stop the notice, and a name behind a hub is not checked.

        *Errors*: those of a send to ``to``, except that its node may be unreachable for now.
        """
        self._admission.count(sender)
        found = await self._router.resolve(to, deadline)
        target = found.destination()
        is_inbox = str(target.address) == self._router.full_inbox_address()  # its former node passes mail on, unlisted
        if target.kind == RecipientKind.REMOTE and found.claim is None and not is_inbox:
            await self._router.nodes.check_spelling(target, deadline)
            outcome = (await self._router.nodes.inspect(target, deadline)).outcome
            if isinstance(outcome, SotbusError) and not isinstance(outcome, Unavailable):
                raise outcome
        if not Dispatch.to(target, "", "").is_local:
            return str(target.address)
        agents = (await self._router.snapshot(deadline)).agents
        self._admission.check(Outgoing(sender, to, "", Outgoing.fields_of(sender, None), deadline), target, agents)
        if target.kind == RecipientKind.HANDLE:
            entry = Entry.find_or_empty(agents, target.mailbox)
            if entry.harness and self._router.recipients.instances.knows(entry.instance):
                return entry.instance
        return target.mailbox if target.kind == RecipientKind.INSTANCE else str(target.address)

    def _entry(self, job: TrackedJob) -> results.Job:
        entry = describe(self._table.as_known(job))
        entry["node"] = self._router.recipients.node
        searched = job.search.unasked if job.search and job.search.has_grounds else ()
        for kind in searched if job.ended or job.kind in (JobKind.RUN, JobKind.PID) else [job.kind]:
            entry["trouble"] = self._scheduled.trouble(kind)
            if entry.trouble:
                entry["trouble_hint"] = self._scheduled.remedy(kind)
                break
        return entry

    async def _is_absent(self, address: str, deadline: float) -> bool:
        """Check whether a recipient on this node is known not to be running."""
        try:
            found = (await self._router.resolve(address, deadline)).outcome
        except SotbusError:  # the comm folder cannot be read, which must not hide the jobs
            return False
        return isinstance(found, SotbusError) or bool(found.waits)
