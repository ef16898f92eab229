"""The stored jobs. Each change of a job is committed together with the notice that it causes."""

from __future__ import annotations

import json
import threading
import time
from contextlib import suppress
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any

from sotbus.errors import BadRequest, Refused
from sotbus.machine.processes import ProcessId
from sotbus.node.jobs import wording
from sotbus.node.jobs.job import RUN, Search, TrackedJob
from sotbus.node.store.database import StoreError, read_only
from sotbus.plugin.protocols import JobOutcome, JobStatus, Submitter
from sotbus.resolve.errors import NotFound

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from sotbus.jobs.folder import JobFolder
    from sotbus.node.notices import Notices
    from sotbus.node.store.store import Store

MAX_JOBS = 1000
"""Maximum number of unfinished jobs. The same number of ended jobs is kept."""

SEARCH_S = 86_400.0
"""Seconds for which a scheduler is asked about a command that nothing suggests has submitted a job."""

_COLUMNS = (
    "id, kind, name, owner, owner_name, recipient, pid, start, pidns, boot, status, started, ended, notice, "
    "hears_more, due, expect_s, parent, search"
)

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
        self._last_id = max([0, *self._folder.ids(), *(last for (last,) in stored)])  # logs can outlive the store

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

    def searches(self, kind: str = "") -> dict[int, Search]:
        """Return the searches that wait for this scheduler, or for any, by the ID of their command. No I/O."""
        found = {job.id: job.search for job in list(self._open.values()) if job.search and job.search.unasked}
        return {job_id: search for job_id, search in found.items() if not kind or kind in search.unasked}

    def left_by(self, command_id: int) -> list[TrackedJob]:
        """Return the unfinished jobs that a command submitted. No I/O."""
        return [job for job in self.unfinished() if job.parent == command_id]

    def awaited_kinds(self, job: TrackedJob) -> set[str]:
        """Return the schedulers whose answers an open job's next notice waits for. No I/O."""
        return {*job.search.unasked, *(each.kind for each in self.left_by(job.id))} if job.search else {job.kind}

    def same_as(self, job: TrackedJob) -> TrackedJob | None:
        """Return the unfinished job that is this one for the same recipient, if any. No I/O.

        A job that is followed only for its command's summary counts only if this one sets a time.
        """
        target_for = self._notices.target_for
        for known in reversed(self.unfinished(job.kind)):
            is_same = (known.process, known.status.id) == (job.process, job.status.id)
            if is_same and target_for(known.recipient) == target_for(job.recipient) and (job.due or not known.parent):
                return known
        return None

    def page(self, skip: int, count: int) -> list[TrackedJob]:
        """Return up to ``count`` jobs, oldest first, leaving out the first ``skip``. A count of -1 means all."""
        return self._select("1 ORDER BY id LIMIT ? OFFSET ?", count, skip)

    def failed_since(self, since_s: float) -> list[TrackedJob]:
        """Return the jobs that have failed or were lost since this time, newest first, unless known to be read.

        The ``notice`` of a job that a command submitted is that of their summary, or 0 until there is one.
        """
        outcomes = (f'%"outcome": "{outcome.value}"%' for outcome in (JobOutcome.FAILED, JobOutcome.UNKNOWN))
        is_read = self._notices.is_read_condition("jobs.notice")
        where = f"ended > ? AND (status LIKE ? OR status LIKE ?) AND NOT {is_read} ORDER BY ended DESC"
        jobs = self._select(where, since_s, *outcomes)
        summaries = dict(self._store.read("SELECT parent, notice FROM jobs WHERE parent AND notice")) if jobs else {}
        return [replace(job, notice=summaries.get(job.parent, 0)) if job.parent else job for job in jobs]

    def as_known(self, job: TrackedJob) -> TrackedJob:
        """Return a stored job for display, with its end even if that could not be stored. No I/O."""
        if job.ended or (ended := self.unsaved.get(job.id)) is None:
            return job
        detail = "; ".join(filter(None, (ended.status.detail, UNSAVED)))
        return replace(ended, status=replace(ended.status, detail=detail))

    def note_unsaved(self, job_id: int, status: JobStatus) -> None:
        """Remember the end of a command whose supervisor cannot write its result."""
        with self._mutex:
            if (job := self._open.get(job_id)) is not None and not job.ended:
                self.unsaved.setdefault(job_id, _with_status(job, status))

    def get(self, job_id: int) -> TrackedJob:
        """Return a job. *Errors*: NotFound."""
        for job in self._select("id = ?", job_id) if 0 < job_id <= self._last_id else ():
            return job
        raise NotFound(f"unknown job {job_id}", hint="run 'sotbus jobs' to list jobs")

    def ids(self) -> set[int]:
        """Return the IDs of all stored jobs."""
        return {job_id for (job_id,) in self._store.read("SELECT id FROM jobs")}

    def awaiting(self) -> set[str]:
        """Return the recipients that are still due a notice."""
        rows = self._store.read(f"SELECT DISTINCT recipient FROM jobs WHERE {_IS_OPEN}")
        return {self._notices.target_for(recipient) for (recipient,) in rows} | self._notices.pending_targets()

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
            if known := self.same_as(job):
                return self._expect(known, job.expect_s) if job.due else known
            self.check_room()
            job = replace(job, id=self._last_id + 1)
            if job.kind == RUN:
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
            known = ((self._open.get(job.id), job.due) for job in jobs)
            moved = self._remember([replace(job, due=due + by_s) for job, due in known if job and job.due == due])
            with suppress(StoreError):  # on a full disk, the new times last only while this node runs
                self._commit(moved)

    def update(self, statuses: Iterable[tuple[int, JobStatus]]) -> None:
        """Store the new status of each job, by ID. A job that has already ended or was forgotten is skipped.

        An end that could not be stored earlier wins, since a scheduler may have purged the job meanwhile.
        """
        with self._mutex:
            ends = {job.id: job.status for job in self.unsaved.values()}
            known = ((self._open.get(job_id), ends.get(job_id, status)) for job_id, status in statuses)
            self._commit([_with_status(job, new) for job, new in known if job and not job.ended and new != job.status])

    def end_command(
        self, job_id: int, status: JobStatus, output: str, search: Search, found: Mapping[str, Sequence[JobStatus]]
    ) -> None:
        """Store the end of a supervised command, and track the batch jobs that it has left behind.

        :param output: the last lines of output, for the notice.
        :param found: its batch jobs, by the kind of each scheduler of ``search`` that has answered.
        """
        with self._mutex:
            if (job := self._open.get(job_id)) is None or job.ended:
                return
            for kind, statuses in found.items():
                search = search.answered(kind, statuses)
            is_followed = job.hears_more and len(self._open) <= 2 * MAX_JOBS
            jobs = [_submitted_by(job, kind, each) for kind, statuses in found.items() for each in statuses]
            untracked = [each for each in jobs if not self.same_as(each)]
            left = [each for each in untracked if not each.ended]
            members = self._numbered(untracked) if left and is_followed else []
            unfollowed = left[sum(not each.ended for each in members) :]
            details, notes = wording.submitted(
                _with_status(job, status), jobs, unfollowed, search, is_followed=is_followed
            )
            ended = _with_status(job, replace(status, detail="; ".join(filter(None, [status.detail, *details]))))
            if members or (search.unasked and is_followed):
                # What nobody can confirm any more is reported now, and not again.
                rest = search if search.unasked else replace(search, claimed=(), is_suspected=False)
                ended = replace(ended, search=rest, due=job.due)
            self._commit([ended, *members], output, notes)

    def add_submitted(self, command_id: int, kind: str, found: Sequence[JobStatus]) -> None:
        """Store a scheduler's late answer to the search for a command's jobs."""
        with self._mutex:
            if (job := self._open.get(command_id)) is None or job.search is None or kind not in job.search.unasked:
                return
            jobs = [_submitted_by(job, kind, status) for status in found]
            untracked = [each for each in jobs if not self.same_as(each)]
            members = self._numbered(untracked)
            unfollowed = {each.status.id for each in untracked} - {each.status.id for each in members}
            search = job.search.answered(kind, (status for status in found if status.id not in unfollowed))
            self._commit([replace(job, search=search), *members])

    def _numbered(self, jobs: Sequence[TrackedJob]) -> list[TrackedJob]:
        """Give new IDs to as many of these jobs as there is room for, beginning with the unfinished ones."""
        room = max(0, MAX_JOBS - len(self.unfinished()))
        kept = [*[job for job in jobs if not job.ended][:room], *[job for job in jobs if job.ended][:MAX_JOBS]]
        return [replace(job, id=job_id) for job_id, job in enumerate(kept, self._last_id + 1)]

    def tell_late(self, late: TrackedJob, notes: Sequence[str], output: str) -> None:
        """Add the notice that a job is late, unless it has changed its time or ended since ``late`` was read."""

        def write(database: sqlite3.Connection) -> None:
            assert job is not None
            members = _members(database, job.id)
            is_awaited = any(not (each.ended or each.expect_s) for each in members)  # some may have their own time
            if job.search is None or job.search.has_grounds or is_awaited:
                self._tell(database, job, wording.late(job, members, notes, output))
            _write(database, replace(job, due=0.0))

        with self._mutex:
            if (job := self._open.get(late.id)) is not None and (job.due, job.ended) == (late.due, late.ended):
                self._store.change(write)
                self._open[job.id] = replace(job, due=0.0)

    def forget(self, job_id: int) -> TrackedJob:
        """Delete a job, the jobs that it submitted, and the notices that are not filed yet. *Errors*: NotFound."""

        def delete(database: sqlite3.Connection) -> list[TrackedJob]:
            for each in (job, *_members(database, job_id)):
                database.execute("DELETE FROM jobs WHERE id = ?", (each.id,))
                self._notices.discard(database, each.notice)
            parent = self._open.get(job.parent)
            return [self._sum_up(database, parent, is_newly_stuck=False)] if parent else []

        with self._mutex:
            job = self.get(job_id)
            self._remember(self._store.change(delete))
            for each in (job, *self.left_by(job_id)):
                self._open.pop(each.id, None)
                self.unsaved.pop(each.id, None)
            self.version += 1
            return job

    def expire(self, before_s: float) -> None:
        """Delete the jobs that ended before ``before_s`` (seconds since the epoch), and all but the latest others.

        A search that has no grounds is given up after ``SEARCH_S``.
        """
        with self._mutex:
            for job_id, search in self.searches().items():
                if not search.has_grounds and time.time() - search.submitter.ended > SEARCH_S:
                    self._commit([replace(self._open[job_id], search=replace(search, unasked=()))])
        latest = "SELECT id FROM jobs WHERE ended > 0 AND ended >= ? ORDER BY ended DESC LIMIT ?"
        still_open = f"SELECT id FROM jobs WHERE {_IS_OPEN}"
        sql = f"DELETE FROM jobs WHERE NOT {_IS_OPEN} AND parent NOT IN ({still_open}) AND id NOT IN ({latest})"
        self._store.change(lambda database: database.execute(sql, (before_s, MAX_JOBS)))

    def _commit(self, changed: Sequence[TrackedJob], output: str = "", notes: Sequence[str] = ()) -> list[TrackedJob]:
        """Store new or changed jobs with the notices that they cause, and return them. The caller holds the mutex.

        :param output, notes: for the notice of a command's end.
        """

        def write(database: sqlite3.Connection) -> list[TrackedJob]:
            written: dict[int, TrackedJob] = {}
            commands: dict[int, bool] = {}  # those to sum up, and whether a job of each has become stuck
            for job in changed:
                before = self._open.get(job.id)
                has_ended = bool(job.ended) and not (before and before.ended)
                is_stuck = bool(job.status.stuck) and not job.ended and not (before and before.status.stuck)
                if job.search or (job.parent and (has_ended or is_stuck)):
                    commands[job.parent or job.id] = is_stuck or commands.get(job.parent or job.id, False)
                if has_ended and job.recipient and not job.parent:
                    job = replace(
                        job, notice=self._notices.add(database, job.recipient, *wording.ended(job, output, notes))
                    )
                elif is_stuck and not job.parent:
                    self._tell(database, job, wording.stuck(job))
                _write(database, written.setdefault(job.id, job))
            for job_id, is_stuck in commands.items():
                written[job_id] = self._sum_up(database, written.get(job_id) or self._open[job_id], is_stuck)
            return list(written.values())

        try:
            return self._remember(self._store.change(write)) if changed else []
        except StoreError:
            for job in changed:
                if job.ended and job.id in self._open and not self._open[job.id].ended:
                    self.unsaved.setdefault(job.id, job)
            raise

    def _sum_up(self, database: sqlite3.Connection, command: TrackedJob, is_newly_stuck: bool) -> TrackedJob:
        """Add the notice that a command's submitted jobs call for now, if any. Return the command."""
        members, search = _members(database, command.id), command.search
        if is_newly_stuck:
            self._tell(database, command, wording.stuck(command, members))
        if search is None or not all(job.ended for job in members):
            return command
        if search.unasked and (search.has_grounds or not members):  # a mere guess must not hold up known results
            return command
        if members or search.has_grounds:
            number = self._tell(database, command, wording.summary(command, members, search))
            for last in sorted(members, key=lambda job: job.ended)[-1:]:  # so that 'sotbus jobs' shows if it is stuck
                _write(database, replace(last, notice=number))
        _write(database, command := replace(command, search=None, due=0.0))
        return command

    def _tell(self, database: sqlite3.Connection, job: TrackedJob, notice: wording.Notice) -> int:
        """Add a notice that is not of a job's end. It goes to the person if the recipient expects only that one."""
        recipient = job.recipient if job.hears_more else self._person()
        return self._notices.add(database, recipient, *notice) if recipient else 0

    def _remember(self, jobs: list[TrackedJob]) -> list[TrackedJob]:
        for job in jobs:
            self._last_id = max(self._last_id, job.id)
            if job.ended:
                self.unsaved.pop(job.id, None)
            if job.ended and not job.search:
                self._open.pop(job.id, None)
                self.version += 1
            else:
                self._open[job.id] = job
        return jobs

    def _select(self, where: str, *values: object) -> list[TrackedJob]:
        return list(map(_from_row, self._store.read(f"SELECT {_COLUMNS} FROM jobs WHERE {where}", values)))


def count_unfinished(path: str) -> int:
    """Count the unfinished jobs in the store at ``path``, for use while no node runs. *Errors*: StoreError."""
    with read_only(path) as database:
        if not database.execute("SELECT 1 FROM sqlite_master WHERE name = 'jobs'").fetchone():
            return 0
        return int(database.execute("SELECT count(*) FROM jobs WHERE ended = 0").fetchone()[0])


def _with_status(job: TrackedJob, status: JobStatus) -> TrackedJob:
    return replace(job, status=status, ended=time.time(), due=0.0) if status.outcome else replace(job, status=status)


def _submitted_by(command: TrackedJob, kind: str, status: JobStatus) -> TrackedJob:
    people = (command.owner, command.owner_name, command.recipient)
    job = TrackedJob(0, kind, "", *people, None, status, time.time(), hears_more=True, parent=command.id)
    return _with_status(job, status)


def _members(database: sqlite3.Connection, command_id: int) -> list[TrackedJob]:
    """Return the jobs that a command submitted, as the current transaction sees them."""
    return list(map(_from_row, database.execute(f"SELECT {_COLUMNS} FROM jobs WHERE parent = ?", (command_id,))))


def _write(database: sqlite3.Connection, job: TrackedJob) -> None:
    status = asdict(job.status) | {"outcome": job.status.outcome and job.status.outcome.value}
    names = (job.id, job.kind, job.name, job.owner, job.owner_name, job.recipient)
    course = (json.dumps(status), job.started, job.ended, job.notice, job.hears_more, job.due, job.expect_s, job.parent)
    values = (*names, *(job.process or (0, 0, "", "")), *course, json.dumps(asdict(job.search)) if job.search else "")
    database.execute(f"INSERT OR REPLACE INTO jobs ({_COLUMNS}) VALUES ({', '.join('?' * len(values))})", values)


def _from_row(row: tuple[Any, ...]) -> TrackedJob:
    job_id, kind, name, owner, owner_name, recipient, *process, stored, started, ended, notice = row[:-5]
    hears_more, due, expect_s, parent, search = row[-5:]
    fields = json.loads(stored)
    status = JobStatus(**fields | {"outcome": fields["outcome"] and JobOutcome(fields["outcome"])})
    process_id = ProcessId(*process) if process[0] else None
    course = (started, ended, notice, bool(hears_more), due, expect_s, parent, _read_search(search))
    return TrackedJob(job_id, kind, name, owner, owner_name, recipient, process_id, status, *course)


def _read_search(stored: str) -> Search | None:
    if not stored:
        return None
    fields = json.loads(stored)
    submitter = Submitter(**fields["submitter"] | {"ids": tuple(fields["submitter"]["ids"])})
    lists = {name: tuple(fields[name]) for name in ("unasked", "claimed")}
    return Search(**fields | lists | {"submitter": submitter})
