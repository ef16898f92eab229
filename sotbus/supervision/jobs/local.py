"""Detection of the end of the jobs on this machine: supervised commands and tracked processes.

A supervisor (:mod:`sotbus.bus.jobs.supervisor`) writes its command's result to a status file, so nothing is lost while
the node is down. It then writes the job's ID to a FIFO, the bell, so that a running node reacts at once. Killed
supervisors and tracked processes are found by periodic checks. The node never reads a job's log.
"""

from __future__ import annotations

import json
import os
import re
import time
from contextlib import suppress
from dataclasses import replace
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from sotbus.bus.jobs.folder import SNAPSHOT
from sotbus.bus.jobs.source import JobKind
from sotbus.errors import BadRequest, FolderError
from sotbus.folder.folder import PRIVATE_FILE, make_folders, remove_quietly
from sotbus.machine import system
from sotbus.machine.files import error_reason, inherit_sticky, is_there, read_regular
from sotbus.machine.process_watch import send_signal
from sotbus.machine.processes import DEAD_STATES, arguments_of, is_alive, stat_fields
from sotbus.machine.text import duration, quoted
from sotbus.machine.threads import run_in_thread
from sotbus.machine.ticks import next_tick
from sotbus.protocols import JobOutcome, JobStatus
from sotbus.state.store.database import StoreError
from sotbus.state.tasks import TaskStep
from sotbus.supervision.jobs import wording
from sotbus.wire.message import to_valid_unicode
from sotbus.wire.resolve.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence

    from sotbus.bus.jobs.folder import JobFolder
    from sotbus.machine.process_watch import Processes
    from sotbus.machine.processes import ProcessId
    from sotbus.supervision.jobs.job import JobSearch, TrackedJob
    from sotbus.supervision.jobs.submitted import SubmittedJobs
    from sotbus.supervision.jobs.table import JobTable

CHECK_S = 1.0
"""The shortest time between two checks of all processes, in seconds."""

CHECKS_PER_S = 100
"""Maximum number of processes to check per second."""

STAT_STATE = 0
STAT_FLAGS = 6
STAT_START = 19
"""The positions of a process's state, flags and start time in the result of ``stat_fields``."""

PF_KTHREAD = 0x00200000
"""The flag of a kernel thread (proc_pid_stat(5), field 9)."""


UNWRITTEN = re.compile(r"(\d{1,15}):(-?\d{1,3}):([01])")
"""A ring for a result that cannot be written: the job's ID, the return code, and whether it was cancelled."""

RESULT_TYPES: Mapping[str, type | tuple[type, ...]] = {
    "returncode": int,
    "duration_s": (int, float),
    "cancelled": bool,
    "output": str,
}
"""The keys that every status file has once its command has ended."""

SNAPSHOT_S = 3.0
"""Seconds to wait for a supervisor to pass on its command's output."""

SNAPSHOT_LOOK_S = 0.05
"""Seconds between two reads of the status file during that wait."""


class ProcessEnd(StrEnum):
    """The reason that a process is over. Each value but ``EXITED`` is a job's detail."""

    EXITED = "exited"
    REBOOTED = "the machine was restarted"
    OUT_OF_SIGHT = "the node was restarted in another PID namespace"


class CommandEnding(NamedTuple):
    """The end of a supervised command, before it is stored."""

    job_id: int
    status: JobStatus
    output: str
    search: JobSearch


class JobRemarks(NamedTuple):
    """Remarks on an unfinished job and the end of its output, for the notice that it is late."""

    notes: list[str]
    output: str = ""


class LocalJobs:
    """The watcher of supervised commands and tracked processes.

    :param on_end: called in the trio thread after jobs may have ended.
    """

    def __init__(
        self,
        table: JobTable,
        processes: Processes,
        folder: JobFolder,
        submitted: SubmittedJobs,
        on_end: Callable[[], object],
    ) -> None:
        self.folder = folder
        self._table = table
        self._processes = processes
        self._submitted = submitted
        self._on_end = on_end
        self._held: set[int] = set()  # the commands whose end waits for a scheduler's answer
        self._thread = trio.CapacityLimiter(1)
        self._added = trio.Event()
        self._unwatched = {
            job.id for job in table.unfinished(JobKind.PID)
        }  # these may have exited while the node was down

    def added(self) -> None:
        """Start the periodic checks, because a job was added. Call this in the trio thread."""
        self._added.set()

    def find_process(self, typed: str) -> tuple[ProcessId, JobStatus]:
        """Identify the running process with the pid ``typed``. This blocks. *Errors*: BadRequest, NotFound."""
        if not (typed.isascii() and typed.isdigit() and len(typed) < 10):
            raise BadRequest(f"{quoted(typed)} is not a process ID", hint="use the form pid:1234")
        pid = int(typed)
        try:
            fields = stat_fields(pid, self._processes.proc)
            arguments = arguments_of(pid, self._processes.proc, 4096)
        except (FileNotFoundError, ProcessLookupError):
            fields = None
            arguments = []
        except OSError as error:
            raise NotFound(f"cannot inspect process {pid}: {error.strerror}") from error
        if not fields or fields[STAT_STATE] in DEAD_STATES:
            raise NotFound(f"no process {pid} is running on {self._processes.host}")
        if pid == 1 or int(fields[STAT_FLAGS]) & PF_KTHREAD:
            hint = "a pid from inside a sandbox or container means another process here; use 'sotbus run' instead"
            raise BadRequest(f"process {pid} belongs to the system, and will not end", hint=hint)
        name = "process"
        if arguments:
            name = to_valid_unicode(os.path.basename(arguments[0]))
        process = self._processes.named(pid, int(fields[STAT_START]))
        return process, JobStatus(str(pid), name=name)

    def log_age_s(self, job: TrackedJob) -> int | None:
        """Return how long ago a running command's log last grew, or None for any other job. This blocks."""
        if job.kind == JobKind.RUN and not job.ended:
            with suppress(OSError):
                return max(0, int(time.time() - os.stat(self.folder.log(job.id)).st_mtime))
        return None

    async def look_at(self, job: TrackedJob) -> JobRemarks | None:
        """Return remarks on a running job and the end of its output, or None if it is over or cannot be checked."""
        asked_at = time.time()
        try:
            is_running = await run_in_thread(partial(self._probe, job), self._thread)
            if not is_running:
                return None
            if job.kind == JobKind.PID:
                return JobRemarks(notes=[])
            output = await self._wait_for_output(job, asked_at)
        except OSError:
            return None
        if output is None:  # the command has just ended
            return None
        notes = []
        age_s = await run_in_thread(partial(self.log_age_s, job), self._thread)
        if age_s is not None:
            notes.append(f"Its log last grew {duration(age_s)} ago.")
        return JobRemarks(notes, output)

    def _probe(self, job: TrackedJob) -> bool:
        """Return whether a job still runs. If so, signal its supervisor to write out the latest output.

        *Errors*: OSError.
        """
        assert job.process is not None
        if self._why_over(job.process):
            return False
        if job.kind == JobKind.RUN:
            send_signal(job.process.pid, str(job.process.start), SNAPSHOT)
        return True

    async def _wait_for_output(self, job: TrackedJob, asked_at: float) -> str | None:
        """Poll a command's status file for output that was written since ``asked_at`` (Unix time), and return it.

        Return ``""`` if none comes in time, and None if the command has ended. *Errors*: OSError.
        """
        path = self.folder.status(job.id)
        deadline = trio.current_time() + SNAPSHOT_S
        while trio.current_time() < deadline:
            await trio.sleep(SNAPSHOT_LOOK_S)
            written = await run_in_thread(partial(_read_status, path), self._thread) or {}
            if "returncode" in written:
                return None
            if written.get("output_at", 0) >= asked_at:
                return _text(written.get("output", ""))
        return ""

    async def run(self) -> None:
        """Record the ends of local jobs until cancelled. *Errors*: FolderError."""
        self._held.clear()  # a failure of the last run has cancelled their searches
        bell = await run_in_thread(self._open_bell, self._thread)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._listen, bell, nursery)
                await self._check_periodically(nursery)
        finally:
            os.close(bell)
            self._on_end()  # a check that failed may have recorded some ends first

    def _open_bell(self) -> int:
        try:
            make_folders(self.folder.root)
            with suppress(FileExistsError):
                os.mkfifo(self.folder.bell, PRIVATE_FILE)
            inherit_sticky(self.folder.bell)
            # Also for writing, so that the FIFO does not signal end-of-file after each supervisor (fifo(7)).
            return os.open(self.folder.bell, os.O_RDWR | os.O_NONBLOCK)
        except OSError as error:
            raise FolderError(f"cannot create {self.folder.bell}: {error_reason(error)}") from error

    async def _listen(self, bell: int, nursery: trio.Nursery) -> None:
        """Check each command as soon as its supervisor writes to the FIFO ``bell``."""
        while True:
            await trio.lowlevel.wait_readable(bell)
            rings = os.read(bell, 1 << 16).decode(errors="replace").split()
            for ring in rings:
                unwritten = UNWRITTEN.fullmatch(ring)
                if unwritten:
                    job_id, code, cancelled = map(int, unwritten.groups())
                    note = partial(self._note_unwritten, job_id, code, is_cancelled=bool(cancelled))
                    await run_in_thread(note, self._thread)
            jobs = [job for job in self._table.unfinished(JobKind.RUN) if str(job.id) in rings]
            await self._check(jobs, nursery, has_rung=True)

    def _note_unwritten(self, job_id: int, code: int, *, is_cancelled: bool) -> None:
        """Keep in memory the result of a command whose supervisor cannot write its status file."""
        for job in self._table.unfinished(JobKind.RUN):
            if job.id == job_id:
                self._table.note_unsaved(job_id, _exited(job.status, code, is_cancelled=is_cancelled))

    async def _check_periodically(self, nursery: trio.Nursery) -> None:
        while True:
            self._added = trio.Event()
            jobs = self._table.unfinished(JobKind.RUN, JobKind.PID)
            if not jobs:
                await self._added.wait()
                continue
            await self._check(jobs, nursery, has_rung=False)
            interval_s = max(CHECK_S, len(jobs) // CHECKS_PER_S)
            await trio.sleep_until(next_tick(interval_s))

    async def _check(self, jobs: Collection[TrackedJob], nursery: trio.Nursery, *, has_rung: bool) -> None:
        """Record the ends among these jobs, and start a search for each end that must wait for a scheduler."""
        any_ended, held = await run_in_thread(partial(self._record_ends, jobs, has_rung=has_rung), self._thread)
        if any_ended:
            self._on_end()
        for ending in held:
            nursery.start_soon(self._search, ending)

    def _record_ends(self, jobs: Collection[TrackedJob], *, has_rung: bool) -> tuple[bool, list[CommandEnding]]:
        """Record the end of each of these jobs that is over.

        Return whether any was over, and the ends that are not stored yet because they must wait for a scheduler.

        :param has_rung: whether the jobs' supervisors have announced a result. They may not have exited yet.
        """
        any_ended = False
        held = []
        for job in jobs:
            assert job.process is not None
            with TaskStep(
                f"job {job.id}", OSError, StoreError
            ):  # a failed check is not an end; the next pass repeats it
                if job.id in self._held:
                    continue
                why_over = self._why_over(job.process)
                is_over = bool(why_over) or has_rung
                if is_over:
                    any_ended = True
                    if job.kind == JobKind.PID:
                        self._end_process(job, why_over or ProcessEnd.EXITED)
                    elif deferred := self._end_command(job, why_over):
                        self._held.add(job.id)
                        held.append(deferred)
                self._unwatched.discard(job.id)
        return any_ended, held

    async def _search(self, ending: CommandEnding) -> None:
        """Ask the schedulers for the jobs that a command submitted, then store its end, retrying until that works."""
        answers = None
        while True:
            with TaskStep(f"end of job {ending.job_id}", StoreError):
                if answers is None:  # kept between attempts, while the disk is full
                    answers = await self._submitted.ask(ending.search)
                await run_in_thread(partial(self._store_end, ending, answers), self._thread)
                break
            await trio.sleep(CHECK_S)
        self._on_end()

    def _store_end(self, ending: CommandEnding, answers: Mapping[str, Sequence[JobStatus]]) -> None:
        """Store a command's end with the schedulers' answers, and then remove its status file."""
        self._table.end_command(ending.job_id, ending.status, ending.output, ending.search, answers)
        remove_quietly(self.folder.status(ending.job_id))
        self._held.discard(ending.job_id)

    def _why_over(self, process: ProcessId) -> ProcessEnd | None:
        """Return the reason that a process is over, or None if it runs. *Errors*: OSError."""
        if process.boot != self._processes.boot:
            return ProcessEnd.REBOOTED
        if process.pidns != self._processes.pidns:
            return ProcessEnd.OUT_OF_SIGHT
        try:
            fields = stat_fields(process.pid, self._processes.proc)
        except PermissionError:  # hidepid: the pid now belongs to another user's process
            return ProcessEnd.EXITED
        if not fields or fields[STAT_STATE] in DEAD_STATES:
            return ProcessEnd.EXITED
        is_same_process = len(fields) > STAT_START and fields[STAT_START] == str(process.start)
        if not is_same_process:  # the pid was reused
            return ProcessEnd.EXITED
        return None

    def _end_process(self, job: TrackedJob, why: ProcessEnd) -> None:
        """Record the end of a tracked process. Only its parent learns its exit status."""
        if why == ProcessEnd.EXITED:
            detail = "the process has exited; a tracked process has no exit status, so check its output"
            is_end_time_known = job.id not in self._unwatched
            duration_s = _age_s(job) if is_end_time_known else None
            status = replace(job.status, detail=detail, duration_s=duration_s)
        else:
            status = replace(job.status, detail=str(why))
        self._table.update([(job.id, replace(status, outcome=JobOutcome.UNKNOWN))])

    def _end_command(self, job: TrackedJob, why: ProcessEnd | None) -> CommandEnding | None:
        """Record the end of a supervised command, if it has one; but return it if schedulers must be asked first.

        :param why: the reason that the supervisor is over, or None. It must be determined before the status file is
            read, because a supervisor writes the file just before it exits.

        *Errors*: OSError.
        """
        written = _read_status(self.folder.status(job.id))
        if written is None or not _has_result(written):
            if why:
                self._end_without_result(job, why, written)
            return None
        output = _text(written["output"])
        search = self._submitted.plan(job, written, output)
        status = _ended(job.status, written, search)
        ending = CommandEnding(job.id, status, output, search)
        if search.unasked:
            return ending
        self._store_end(ending, answers={})
        return None

    def _end_without_result(self, job: TrackedJob, why: ProcessEnd, written: dict[str, Any] | None) -> None:
        """Record an unknown outcome for a command whose supervisor is gone, or forget it if it never started.

        :param why: the reason that the supervisor is gone.
        :param written: its incomplete status file, or None if there is none.
        """
        never_started = why == ProcessEnd.EXITED and written is None and not is_there(self.folder.log(job.id))
        if never_started:  # 'sotbus run' has already reported that
            with suppress(NotFound):
                self._table.forget(job.id)
        else:
            detail = str(why)
            if why == ProcessEnd.EXITED:
                detail = self._lost(written or {})
            status = replace(job.status, outcome=JobOutcome.UNKNOWN, detail=detail)
            self._table.update([(job.id, status)])
        remove_quietly(self.folder.status(job.id))

    def _lost(self, written: dict[str, Any]) -> str:
        """Explain the unknown outcome of a command whose supervisor has left no usable result."""
        if written.keys() & {"returncode", "duration_s"}:
            return "its status file is damaged"
        pid = written.get("pid")
        if is_alive(pid, written.get("start"), self._processes.proc):
            return f"its supervisor was killed, but the command still runs; to follow it: sotbus track pid:{pid}"
        return "its supervisor was killed"

    def remove_leftovers(self) -> None:
        """Remove the status files of the jobs that were forgotten while they ran. *Errors*: FolderError."""
        stored = self.folder.ids()  # first, so that a job that is added meanwhile is not in it
        for job_id in stored - {job.id for job in self._table.unfinished(JobKind.RUN)}:
            remove_quietly(self.folder.status(job_id))


def _age_s(job: TrackedJob) -> float:
    """Return the seconds since a tracked process started."""
    assert job.process is not None
    return max(0.0, system.age_s(job.process.start))


def _read_status(path: str) -> dict[str, Any] | None:
    """Read a supervisor's status file. Return None if it is missing, and ``{}`` if a power cut has damaged it.

    *Errors*: OSError.
    """
    try:
        found = json.loads(read_regular(path))
    except FileNotFoundError:
        return None
    except ValueError:
        return {}
    return found if isinstance(found, dict) else {}


def _has_result(written: Mapping[str, Any]) -> bool:
    """Check whether a status file has the whole result of its command."""
    return all(isinstance(written.get(key), kind) for key, kind in RESULT_TYPES.items())


def _text(written: str) -> str:
    """Decode output that a supervisor has passed on as Latin-1 text."""
    return written.encode("latin-1").decode("utf-8", "backslashreplace")


def _ended(before: JobStatus, written: dict[str, Any], search: JobSearch) -> JobStatus:
    """Convert the result in a supervisor's status file."""
    remarks = []
    if search.is_in_doubt:
        remarks.append(wording.IN_DOUBT)
    if written.get("ended_ssh"):
        remarks.append(wording.ENDED_SSH)
    left_running = [(pid, _text(name)) for pid, name in written.get("left", ())]
    if left_running:
        count = written.get("left_count", len(left_running))
        remarks.append(wording.left_running(left_running, count))
    status = replace(before, duration_s=written["duration_s"], detail="; ".join(remarks))
    return _exited(status, written["returncode"], is_cancelled=written["cancelled"])


def _exited(before: JobStatus, code: int, *, is_cancelled: bool) -> JobStatus:
    """Add a command's outcome to its status. A negative ``code`` is the number of a signal."""
    if is_cancelled:
        outcome = JobOutcome.CANCELLED
    elif code == 0:
        outcome = JobOutcome.SUCCEEDED
    else:
        outcome = JobOutcome.FAILED
    if code < 0:
        return replace(before, outcome=outcome, signal=-code)
    return replace(before, outcome=outcome, exit_status=code)
