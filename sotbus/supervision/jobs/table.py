"""The stored jobs. Each change of a job is committed together with the notice that it causes."""

from __future__ import annotations

import json
import threading
import time
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from sotbus.bus.jobs.source import JobKind
from sotbus.errors import BadRequest, Refused
from sotbus.machine.processes import ProcessId
from sotbus.protocols import JobOutcome, JobStatus, Submitter
from sotbus.state.store.database import StoreError, read_only
from sotbus.supervision.jobs import wording
from sotbus.supervision.jobs.job import JobSearch, TrackedJob
from sotbus.wire.resolve.errors import NotFound

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from sotbus.bus.jobs.folder import JobFolder
    from sotbus.state.store.store import Store
    from sotbus.supervision.notices import Notices

MAX_JOBS = 1000
"""Maximum number of unfinished jobs. The same number of ended jobs is kept."""

SEARCH_S = 86_400.0
"""Seconds for which a scheduler is asked about a command that nothing suggests has submitted a job."""

_COLUMNS = (
    "id, kind, name, owner, owner_name, recipient, pid, start, pidns, boot, status, started, ended, notice, "
    "hears_more, due, expect_s, parent, search"
)
_COLUMN_NAMES = _COLUMNS.split(", ")

UNSAVED = "the node cannot write; the notice follows when it can"

_IS_OPEN = "(ended = 0 OR search <> '')"


class JobTable:
    """The table of jobs. Thread-safe; its methods block on the disk unless they say otherwise.

    A job is *open* while a notice about it is still to come: it has not ended, or it is a command whose submitted jobs
    have yet to be summed up.

    ``unsaved`` has the jobs whose end is known but could not be stored, by ID. They stay open until it has been.

    :param person: returns the address of the person's inbox, or ``""``.

    *Durability*: a change is synced when its method returns.
    *Errors*: StoreError; nothing has changed.
    """

    def __init__(
        self, store: Store, notices: Notices, folder: JobFolder, person: Callable[[], str] = lambda: ""
    ) -> None:
        self._folder = folder
        self._store = store
        self._notices = notices
        self._person = person
        self._mutex = threading.Lock()
        self._open: dict[int, TrackedJob] = {}
        self._last_id = 0
        self.version = 0  # rises after a job has ended or was forgotten
        self.unsaved: dict[int, TrackedJob] = {}

    def load(self) -> None:
        """Load the open jobs. *Errors*: StoreError, FolderError."""
        self._open = {job.id: job for job in self._select(_IS_OPEN)}
        stored = self._store.read("SELECT seq FROM sqlite_sequence WHERE name = 'jobs'")
        stored_ids = [last_id for (last_id,) in stored]
        logged_ids = self._folder.ids()  # logs can outlive the store
        self._last_id = max([0, *stored_ids, *logged_ids])

    def unfinished(self, *kinds: str) -> list[TrackedJob]:
        """Return the jobs that have not ended, oldest first; only those of ``kinds`` if any are given. No I/O."""
        return [job for job in list(self._open.values()) if not job.ended and (not kinds or job.kind in kinds)]

    def outstanding(self) -> list[TrackedJob]:
        """Return the unfinished jobs, and the ended commands whose submissions await confirmation. No I/O."""
        unconfirmed = {job_id for job_id, search in self.searches().items() if search.has_grounds}
        return [job for job in list(self._open.values()) if not job.ended or job.id in unconfirmed]

    def expected(self) -> list[TrackedJob]:
        """Return the open jobs that have a time by which they should end. No I/O."""
        return [job for job in list(self._open.values()) if job.due and job.id not in self.unsaved]

    def searches(self, kind: str = "") -> dict[int, JobSearch]:
        """Return the searches that wait for this scheduler, or for any, by the ID of their command. No I/O."""
        waiting = {}
        for job in list(self._open.values()):
            if job.search is None or not job.search.unasked:
                continue
            if not kind or kind in job.search.unasked:
                waiting[job.id] = job.search
        return waiting

    def left_by(self, command_id: int) -> list[TrackedJob]:
        """Return the unfinished jobs that a command submitted. No I/O."""
        return [job for job in self.unfinished() if job.parent == command_id]

    def awaited_kinds(self, job: TrackedJob) -> set[str]:
        """Return the schedulers whose answers an open job's next notice waits for. No I/O."""
        if job.search is None:
            return {job.kind}
        member_kinds = {member.kind for member in self.left_by(job.id)}
        return set(job.search.unasked) | member_kinds

    def same_as(self, job: TrackedJob) -> TrackedJob | None:
        """Return the unfinished job that is this one for the same recipient, if any. No I/O.

        A job that is followed only for its command's summary counts only if this one sets a time.
        """
        target_for = self._notices.target_for
        for tracked in reversed(self.unfinished(job.kind)):
            if tracked.process != job.process or tracked.status.id != job.status.id:
                continue
            if target_for(tracked.recipient) != target_for(job.recipient):
                continue
            if job.due or not tracked.parent:
                return tracked
        return None

    def page(self, after: int, count: int, latest: int = 0) -> list[TrackedJob]:
        """Return up to ``count`` jobs whose ID is above ``after``, oldest first. A count of -1 means all.

        :param latest: see :class:`JobsRequest`.
        """
        if not latest:
            return self._select("id > ? ORDER BY id LIMIT ?", after, count)
        newest = f"SELECT id FROM jobs WHERE NOT {_IS_OPEN} ORDER BY CAST(ended AS INTEGER) DESC, id DESC LIMIT ?"
        is_wanted = f"{_IS_OPEN} OR {self._notices.waits_condition('jobs.notice')} OR id IN ({newest})"
        return self._select(f"id > ? AND ({is_wanted}) ORDER BY id LIMIT ?", after, latest, count)

    def failed_since(self, since_s: float) -> list[TrackedJob]:
        """Return the jobs that have failed or were lost since this time, newest first, unless known to be read.

        The ``notice`` of a job that a command submitted is that of their summary, or 0 until there is one.
        """
        outcomes = (f'%"outcome": "{outcome.value}"%' for outcome in (JobOutcome.FAILED, JobOutcome.UNKNOWN))
        is_read = self._notices.is_read_condition("jobs.notice")
        where = f"ended > ? AND (status LIKE ? OR status LIKE ?) AND NOT {is_read} ORDER BY ended DESC"
        jobs = self._select(where, since_s, *outcomes)
        if not jobs:
            return []
        summaries = dict(self._store.read("SELECT parent, notice FROM jobs WHERE parent AND notice"))
        failed = []
        for job in jobs:
            if job.parent:
                job = replace(job, notice=summaries.get(job.parent, 0))
            failed.append(job)
        return failed

    def as_known(self, job: TrackedJob) -> TrackedJob:
        """Return a stored job for display, with its end even if that could not be stored. No I/O."""
        ended = self.unsaved.get(job.id)
        if job.ended or ended is None:
            return job
        detail = _join_details(ended.status.detail, UNSAVED)
        return replace(ended, status=replace(ended.status, detail=detail))

    def note_unsaved(self, job_id: int, status: JobStatus) -> None:
        """Remember the end of a command whose supervisor cannot write its result."""
        with self._mutex:
            job = self._open.get(job_id)
            if job is not None and not job.ended:
                self.unsaved.setdefault(job_id, _with_status(job, status))

    def get(self, job_id: int) -> TrackedJob:
        """Return a job. *Errors*: NotFound."""
        if 0 < job_id <= self._last_id:
            jobs = self._select("id = ?", job_id)
            if jobs:
                return jobs[0]
        raise NotFound(f"unknown job {job_id}", hint="run 'sotbus jobs' to list jobs")

    def ids(self) -> set[int]:
        """Return the IDs of all stored jobs."""
        return {job_id for (job_id,) in self._store.read("SELECT id FROM jobs")}

    def awaiting(self) -> set[str]:
        """Return the recipients that are still due a notice."""
        recipients = {job.recipient for job in list(self._open.values())}
        return set(map(self._notices.target_for, recipients)) | self._notices.pending_targets()

    def check_room(self) -> None:
        """Check that another job can be added. No I/O. *Errors*: Refused."""
        if len(self._open) >= MAX_JOBS and len(self.unfinished()) >= MAX_JOBS:
            raise Refused(
                f"this node already tracks {MAX_JOBS} unfinished jobs, which is the limit",
                "too_many_jobs",
                hint="wait for some to end, run 'sotbus jobs forget ID', or submit an array, which counts as one job",
            )

    def add(self, job: TrackedJob) -> TrackedJob:
        """Store a job under a new ID, and return it. If the same recipient already awaits it, return that job instead.

        *Errors*: Refused if there are too many jobs.
        """
        with self._mutex:
            tracked = self.same_as(job)
            if tracked is not None:
                if job.due:
                    return self._expect(tracked, job.expect_s)
                return tracked
            self.check_room()
            job = replace(job, id=self._last_id + 1)
            if job.kind == JobKind.RUN:
                job = replace(job, status=replace(job.status, log=self._folder.log(job.id)))
            return self._commit([_with_status(job, job.status)])[0]

    def expect(self, job_id: int, expect_s: int) -> TrackedJob:
        """Set the time from now by which a job should end, and return the job. *Errors*: BadRequest."""
        with self._mutex:
            if job_id not in self._open:
                raise BadRequest(f"job {job_id} has already ended", hint="run 'sotbus jobs' to see its result")
            return self._expect(self._open[job_id], expect_s)

    def _expect(self, job: TrackedJob, expect_s: int) -> TrackedJob:
        changed = replace(job, due=time.time() + expect_s, expect_s=expect_s, hears_more=bool(job.recipient))
        return self._commit([changed])[0]

    def postpone(self, jobs: Iterable[TrackedJob], by_s: float) -> None:
        """Move the time by which these jobs should end, unless it has changed since they were read."""
        with self._mutex:
            moved = []
            for job in jobs:
                current = self._open.get(job.id)
                if current is not None and current.due == job.due:
                    moved.append(replace(current, due=job.due + by_s))
            self._remember(moved)
            with suppress(StoreError):  # on a full disk, the new times last only while this node runs
                self._commit(moved)

    def update(self, statuses: Iterable[tuple[int, JobStatus]]) -> None:
        """Store the new status of each job, by ID. A job that has already ended or was forgotten is skipped.

        An end that could not be stored earlier wins, since a scheduler may have purged the job meanwhile.
        """
        with self._mutex:
            changed = []
            for job_id, status in statuses:
                job = self._open.get(job_id)
                if job is None or job.ended:
                    continue
                if job_id in self.unsaved:
                    status = self.unsaved[job_id].status
                if status != job.status:
                    changed.append(_with_status(job, status))
            self._commit(changed)

    def end_command(
        self, job_id: int, status: JobStatus, output: str, search: JobSearch, found: Mapping[str, Sequence[JobStatus]]
    ) -> None:
        """Store the end of a supervised command, and track the batch jobs that it has left behind.

        :param output: the last lines of output, for the notice.
        :param found: its batch jobs, by the kind of each scheduler of ``search`` that has answered.
        """
        with self._mutex:
            command = self._open.get(job_id)
            if command is None or command.ended:
                return
            submitted: list[TrackedJob] = []
            for kind, statuses in found.items():
                search = search.answered(kind, statuses)
                submitted += [_submitted_by(command, kind, batch_status) for batch_status in statuses]
            is_followed = command.hears_more and len(self._open) <= 2 * MAX_JOBS
            members, unfollowed = self._choose_members(submitted, is_followed=is_followed)

            ended = _with_status(command, status)
            details, notes = wording.submitted(ended, submitted, unfollowed, search, is_followed=is_followed)
            detail = _join_details(status.detail, *details)
            ended = replace(ended, status=replace(status, detail=detail))

            stays_open = bool(members) or (is_followed and bool(search.unasked))
            if stays_open:
                if not search.unasked:  # claims that no scheduler can confirm any more are reported now, and not again
                    search = replace(search, claimed=(), is_suspected=False)
                ended = replace(ended, search=search, due=command.due)
            self._commit([ended, *members], output, notes)

    def _choose_members(
        self, submitted: Sequence[TrackedJob], *, is_followed: bool
    ) -> tuple[list[TrackedJob], list[TrackedJob]]:
        """Return the batch jobs to store for a command's summary, with new IDs, and the unfinished ones left out.

        Jobs that are already tracked are in neither list. If all others have ended, no summary is needed.
        """
        untracked = [job for job in submitted if not self.same_as(job)]
        unfinished = [job for job in untracked if not job.ended]
        if not is_followed or not unfinished:
            return [], unfinished
        members = self._numbered(untracked)
        followed = [member for member in members if not member.ended]
        return members, unfinished[len(followed) :]

    def add_submitted(self, command_id: int, kind: str, found: Sequence[JobStatus]) -> None:
        """Store a scheduler's late answer to the search for a command's jobs.

        A job for which the table has no room counts as unconfirmed.
        """
        with self._mutex:
            command = self._open.get(command_id)
            if command is None or command.search is None or kind not in command.search.unasked:
                return
            submitted = [_submitted_by(command, kind, status) for status in found]
            untracked = [job for job in submitted if not self.same_as(job)]
            members = self._numbered(untracked)
            ids_without_room = {job.status.id for job in untracked} - {member.status.id for member in members}
            confirmed = [status for status in found if status.id not in ids_without_room]
            search = command.search.answered(kind, confirmed)
            self._commit([replace(command, search=search), *members])

    def _numbered(self, jobs: Sequence[TrackedJob]) -> list[TrackedJob]:
        """Give new IDs to as many of these jobs as there is room for, beginning with the unfinished ones."""
        room = max(0, MAX_JOBS - len(self.unfinished()))
        unfinished = [job for job in jobs if not job.ended]
        ended = [job for job in jobs if job.ended]
        kept = unfinished[:room] + ended[:MAX_JOBS]
        return [replace(job, id=job_id) for job_id, job in enumerate(kept, start=self._last_id + 1)]

    def tell_late(self, late: TrackedJob, notes: Sequence[str], output: str) -> None:
        """Add the notice that a job is late, unless it has changed its time or ended since ``late`` was read.

        Its due time is cleared, so that it is reported only once.
        """

        def write(job: TrackedJob, database: sqlite3.Connection) -> None:
            members = _members(database, job.id)
            # A member that has its own due time gets its own notice.
            has_late_members = any(not member.ended and not member.expect_s for member in members)
            if job.search is None or job.search.has_grounds or has_late_members:
                self._tell(database, job, wording.late(job, members, notes, output))
            _write(database, replace(job, due=0.0))

        with self._mutex:
            job = self._open.get(late.id)
            if job is None or job.due != late.due or job.ended != late.ended:
                return
            self._store.change(partial(write, job))
            self._open[job.id] = replace(job, due=0.0)

    def forget(self, job_id: int) -> TrackedJob:
        """Delete a job, the jobs that it submitted, and the notices that are not filed yet. *Errors*: NotFound."""

        def delete(job: TrackedJob, database: sqlite3.Connection) -> list[TrackedJob]:
            for forgotten in (job, *_members(database, job_id)):
                database.execute("DELETE FROM jobs WHERE id = ?", (forgotten.id,))
                self._notices.discard(database, forgotten.notice)
            command = self._open.get(job.parent)
            if command is None:
                return []
            return [self._sum_up(database, command, is_newly_stuck=False)]  # this may have been its last open job

        with self._mutex:
            job = self.get(job_id)
            changed = self._store.change(partial(delete, job))
            self._remember(changed)
            for forgotten in (job, *self.left_by(job_id)):
                self._open.pop(forgotten.id, None)
                self.unsaved.pop(forgotten.id, None)
            self.version += 1
            return job

    def expire(self, before_s: float) -> None:
        """Delete the jobs that ended before ``before_s`` (seconds since the epoch), and all but the latest others.

        A search that has no grounds is given up after ``SEARCH_S``.
        """
        with self._mutex:
            for job_id, search in self.searches().items():
                if not search.has_grounds and time.time() - search.submitter.ended > SEARCH_S:
                    given_up = replace(search, unasked=())
                    self._commit([replace(self._open[job_id], search=given_up)])
        latest = "SELECT id FROM jobs WHERE ended > 0 AND ended >= ? ORDER BY ended DESC LIMIT ?"
        still_open = f"SELECT id FROM jobs WHERE {_IS_OPEN}"
        sql = f"DELETE FROM jobs WHERE NOT {_IS_OPEN} AND parent NOT IN ({still_open}) AND id NOT IN ({latest})"
        self._store.change(lambda database: database.execute(sql, (before_s, MAX_JOBS)))

    def _commit(self, changed: Sequence[TrackedJob], output: str = "", notes: Sequence[str] = ()) -> list[TrackedJob]:
        """Store new or changed jobs with the notices that they cause, and return them. The caller holds the mutex.

        If the store fails, the ends of open jobs are kept in ``unsaved``.

        :param output, notes: for the notice of a command's end.
        """
        if not changed:
            return []
        try:
            written = self._store.change(lambda database: self._write_changes(database, changed, output, notes))
        except StoreError:
            for job in changed:
                before = self._open.get(job.id)
                if before is not None and _is_newly_ended(job, before):
                    self.unsaved.setdefault(job.id, job)
            raise
        self._remember(written)
        return written

    def _write_changes(
        self, database: sqlite3.Connection, changed: Sequence[TrackedJob], output: str, notes: Sequence[str]
    ) -> list[TrackedJob]:
        """Write jobs and their notices in the caller's transaction, then sum up the commands that this affects.

        Return these jobs and commands as they are stored.
        """
        written: dict[int, TrackedJob] = {}
        commands_to_sum_up = []
        stuck_commands = set()
        for job in changed:
            before = self._open.get(job.id)
            is_newly_ended = _is_newly_ended(job, before)
            is_newly_stuck = _is_newly_stuck(job, before)
            if job.search:
                commands_to_sum_up.append(job.id)
            if job.parent:  # a submitted job is reported through its command
                if is_newly_ended or is_newly_stuck:
                    commands_to_sum_up.append(job.parent)
                if is_newly_stuck:
                    stuck_commands.add(job.parent)
            elif is_newly_ended and job.recipient:
                text, fields = wording.ended(job, output, notes)
                number = self._notices.add(database, job.recipient, text, fields)
                job = replace(job, notice=number)
            elif is_newly_stuck:
                self._tell(database, job, wording.stuck(job))
            written.setdefault(job.id, job)
            _write(database, written[job.id])

        for command_id in dict.fromkeys(commands_to_sum_up):  # once each, in order
            command = written.get(command_id) or self._open[command_id]
            written[command_id] = self._sum_up(database, command, is_newly_stuck=command_id in stuck_commands)
        return list(written.values())

    def _sum_up(self, database: sqlite3.Connection, command: TrackedJob, *, is_newly_stuck: bool) -> TrackedJob:
        """Add the summary of a command's submitted jobs and close the command, if all of them have ended. Return it.

        :param is_newly_stuck: whether one of those jobs has just become stuck, which is reported at once.
        """
        members = _members(database, command.id)
        if is_newly_stuck:
            self._tell(database, command, wording.stuck(command, members))
        search = command.search
        if search is None or not all(job.ended for job in members):
            return command
        is_worth_waiting = search.has_grounds or not members  # a mere guess must not hold up known results
        if search.unasked and is_worth_waiting:
            return command
        if members or search.has_grounds:
            number = self._tell(database, command, wording.summary(command, members, search))
            if members:  # one job carries the notice, so that 'sotbus jobs' shows if its delivery is stuck
                last_to_end = max(reversed(members), key=lambda job: job.ended)  # in a tie, the last added
                _write(database, replace(last_to_end, notice=number))
        closed = replace(command, search=None, due=0.0)
        _write(database, closed)
        return closed

    def _tell(self, database: sqlite3.Connection, job: TrackedJob, notice: wording.Notice) -> int:
        """Add a notice that is not of a job's end. It goes to the person if the recipient expects only that one.

        Return its number, or 0 if there is nobody to tell.
        """
        recipient = job.recipient if job.hears_more else self._person()
        if not recipient:
            return 0
        text, fields = notice
        return self._notices.add(database, recipient, text, fields)

    def _remember(self, jobs: Iterable[TrackedJob]) -> None:
        """Update the open jobs in memory: keep each of these that is open, and drop the others."""
        for job in jobs:
            self._last_id = max(self._last_id, job.id)
            if job.ended:
                self.unsaved.pop(job.id, None)
            if job.ended and not job.search:
                self._open.pop(job.id, None)
                self.version += 1
            else:
                self._open[job.id] = job

    def _select(self, where: str, *values: object) -> list[TrackedJob]:
        return list(map(_from_row, self._store.read(f"SELECT {_COLUMNS} FROM jobs WHERE {where}", values)))


def count_unfinished(path: str) -> int:
    """Count the unfinished jobs in the store at ``path``, for use while no node runs. *Errors*: StoreError."""
    with read_only(path) as database:
        if not database.execute("SELECT 1 FROM sqlite_master WHERE name = 'jobs'").fetchone():
            return 0
        return int(database.execute("SELECT count(*) FROM jobs WHERE ended = 0").fetchone()[0])


def _is_newly_ended(job: TrackedJob, before: TrackedJob | None) -> bool:
    had_ended = before is not None and bool(before.ended)
    return bool(job.ended) and not had_ended


def _is_newly_stuck(job: TrackedJob, before: TrackedJob | None) -> bool:
    was_stuck = before is not None and bool(before.status.stuck)
    is_stuck = bool(job.status.stuck) and not job.ended
    return is_stuck and not was_stuck


def _join_details(*details: str) -> str:
    return "; ".join(detail for detail in details if detail)


def _with_status(job: TrackedJob, status: JobStatus) -> TrackedJob:
    """Return the job with a new status. If that has an outcome, the job ends now and loses its due time."""
    if status.outcome:
        return replace(job, status=status, ended=time.time(), due=0.0)
    return replace(job, status=status)


def _submitted_by(command: TrackedJob, kind: str, status: JobStatus) -> TrackedJob:
    """Build a batch job that a command submitted. It has no ID yet."""
    job = TrackedJob(
        id=0,
        kind=kind,
        name="",
        owner=command.owner,
        owner_name=command.owner_name,
        recipient=command.recipient,
        process=None,
        status=status,
        started=time.time(),
        hears_more=True,
        parent=command.id,
    )
    return _with_status(job, status)


def _members(database: sqlite3.Connection, command_id: int) -> list[TrackedJob]:
    """Return the jobs that a command submitted, as the current transaction sees them."""
    return list(map(_from_row, database.execute(f"SELECT {_COLUMNS} FROM jobs WHERE parent = ?", (command_id,))))


def _write(database: sqlite3.Connection, job: TrackedJob) -> None:
    """Insert or replace a job's row. The values are in the order of ``_COLUMNS``."""
    status = asdict(job.status)
    if job.status.outcome:
        status["outcome"] = job.status.outcome.value
    process = job.process or ProcessId(pid=0, start=0, pidns="", boot="")
    search = json.dumps(asdict(job.search)) if job.search else ""
    values = (
        job.id,
        job.kind,
        job.name,
        job.owner,
        job.owner_name,
        job.recipient,
        *process,
        json.dumps(status),
        job.started,
        job.ended,
        job.notice,
        job.hears_more,
        job.due,
        job.expect_s,
        job.parent,
        search,
    )
    placeholders = ", ".join("?" * len(values))
    database.execute(f"INSERT OR REPLACE INTO jobs ({_COLUMNS}) VALUES ({placeholders})", values)


def _from_row(values: tuple[Any, ...]) -> TrackedJob:
    """Build a job from the values of ``_COLUMNS``."""
    row = dict(zip(_COLUMN_NAMES, values, strict=True))
    process = None
    if row["pid"]:
        process = ProcessId(row["pid"], row["start"], row["pidns"], row["boot"])
    return TrackedJob(
        id=row["id"],
        kind=row["kind"],
        name=row["name"],
        owner=row["owner"],
        owner_name=row["owner_name"],
        recipient=row["recipient"],
        process=process,
        status=_read_status(row["status"]),
        started=row["started"],
        ended=row["ended"],
        notice=row["notice"],
        hears_more=bool(row["hears_more"]),
        due=row["due"],
        expect_s=row["expect_s"],
        parent=row["parent"],
        search=_read_search(row["search"]),
    )


def _read_status(stored: str) -> JobStatus:
    """Parse the JSON of the ``status`` column."""
    fields = json.loads(stored)
    if fields["outcome"]:
        fields["outcome"] = JobOutcome(fields["outcome"])
    return JobStatus(**fields)


def _read_search(stored: str) -> JobSearch | None:
    """Parse the JSON of the ``search`` column, turning its lists back into tuples."""
    if not stored:
        return None
    fields = json.loads(stored)
    submitter = fields["submitter"]
    submitter["ids"] = tuple(submitter["ids"])
    fields["submitter"] = Submitter(**submitter)
    fields["unasked"] = tuple(fields["unasked"])
    fields["claimed"] = tuple(fields["claimed"])
    return JobSearch(**fields)
