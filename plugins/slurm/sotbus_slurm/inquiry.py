"""The questions to one cluster: one ``squeue`` for all jobs, then one ``sacct`` for the results that it lacked."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from sotbus.api import DialError, JobStatus, SotbusError
from sotbus_slurm import search
from sotbus_slurm.history import JobHistory, Submission
from sotbus_slurm.ids import SlurmId
from sotbus_slurm.obstacles import find_obstacles
from sotbus_slurm.programs import SlurmPrograms
from sotbus_slurm.records import Listing, SlurmRecord
from sotbus_slurm.tracking import SlurmJobUpdate

VERSION_S = 5.0
"""The time limit of ``squeue --version``, which asks no server."""


class Search(NamedTuple):
    """The search on one cluster for the jobs of one command. The times are by this machine's clock.

    :param session: the command's Unix session, or 0.
    :param suggested: the jobs that its output suggests, by number.
    """

    began: float
    ended: float
    session: int
    suggested: Mapping[int, SlurmId]


class Findings(NamedTuple):
    """The status of each job, and the jobs of each search.

    :param settles_at: the time at which another look may find that a job has ended, or 0.
    """

    statuses: list[JobStatus]
    found: list[list[JobStatus]]
    settles_at: float


class SlurmInquiry:
    """One cluster during one call of the scheduler. Each method raises SotbusError if the controller gives no answer.

    :param log_prefix: the text before the path of a log.
    """

    def __init__(self, programs: SlurmPrograms, log_prefix: str) -> None:
        self._programs, self._host, self._log_prefix = programs, programs.host, log_prefix

    def find(self, wanted: SlurmId, timeout_s: float) -> JobStatus | None:
        deadline = time.monotonic() + timeout_s
        queue, past = Listing(self._programs.queue([wanted.job], timeout_s)), None
        if not (listed := queue.resolve(wanted)):
            past = Listing(self._programs.accounting([wanted.job], max(1, int(deadline - time.monotonic()))) or ())
            if not (listed := past.resolve(wanted)):
                return None
        if _is_whole_array(listed, (past or queue)[listed.job]):
            listed = listed._replace(tasks=frozenset())
        update = SlurmJobUpdate(JobStatus(str(listed)), JobHistory(), queue, self._now())
        if past:
            update.add_accounting(past)
        elif update.needs_accounting:
            update.await_accounting("the next query will ask it")
        return self._statuses([update], queue)[0]

    def survey(self, jobs: Sequence[JobStatus], searches: Sequence[Search], timeout_s: float) -> Findings:
        """Query jobs and search for others, and look a second time if a job may be about to end."""
        findings = self._look(jobs, searches, timeout_s)
        if (left_s := findings.settles_at - time.time()) > 0:
            time.sleep(min(left_s, search.GRACE_S))
            with suppress(SotbusError):
                return self._look(jobs, searches, timeout_s)
        return findings

    def cancel(self, job: JobStatus, timeout_s: float) -> None:
        queue = Listing(self._programs.queue([SlurmId.parse(job.id).job], timeout_s))
        update = self._update(job, JobHistory.load(job.memo), queue)
        if not all(record.outcome for record in update.records):
            self._programs.cancel(update.id, timeout_s)

    def _look(self, jobs: Sequence[JobStatus], searches: Sequence[Search], timeout_s: float) -> Findings:
        histories = [JobHistory.load(job.memo) for job in jobs]
        mine: set[int] = set()
        others: set[int] = set()
        for job, history in zip(jobs, histories, strict=True):
            is_mine = history.uid == self._host.uid or self._assumed(history)
            (mine if is_mine else others).add(SlurmId.parse(job.id).job)
        is_searching = any(each.session or each.suggested for each in searches)
        queue = self._queue(mine, others, timeout_s, needs_all_mine=is_searching)
        updates = [self._update(job, history, queue) for job, history in zip(jobs, histories, strict=True)]
        candidates = [self._candidates(each, queue) for each in searches]
        everything = [*updates, *(update for group in candidates for update in group)]
        self._ask_accounting([update for update in everything if update.needs_accounting], timeout_s)
        statuses = dict(zip(everything, self._statuses(everything, queue), strict=True))
        found, settles_at = [], 0.0
        for each, group in zip(searches, candidates, strict=True):
            submission = self._submission(each.began, each.ended)
            own = [update for update in group if _is_reported(update, statuses[update], each, submission)]
            found.append([statuses[update] for update in own])
            if any(search.may_be_ending(update.records, submission) for update in own):
                settles_at = max(settles_at, each.ended + search.GRACE_S)
        return Findings([statuses[update] for update in updates], found, settles_at)

    def _queue(self, mine: set[int], others: set[int], timeout_s: float, *, needs_all_mine: bool) -> Listing:
        """List the jobs that are known to be this user's, and the others."""
        if not needs_all_mine:
            return Listing(self._programs.queue(mine | others, timeout_s, all_mine=not others))
        queue = Listing(self._programs.queue((), timeout_s, all_mine=True))
        if missing := {number for number in others if not queue[number]}:
            return Listing([*queue.records, *self._programs.queue(missing, timeout_s)])
        return queue

    def _candidates(self, wanted: Search, queue: Listing) -> list[SlurmJobUpdate]:
        """Return an update for each job that a command may have submitted. It finds only a job that is ours and new."""
        submission, now = self._submission(wanted.began, wanted.ended), self._now()
        numbers = search.session_jobs(wanted.session, submission, queue.records) if wanted.session else set()
        for number in wanted.suggested:
            records = queue[number]  # sbatch never prints the own number of a task or a component
            if not records or any(record.job == number and submission.includes(record) for record in records):
                numbers.add(number)
        if not wanted.session:
            numbers = search.related_jobs(numbers, submission, queue.records)
        cluster = self._programs.cluster
        ids = (wanted.suggested.get(number, SlurmId(number, cluster=cluster)) for number in sorted(numbers))
        return [SlurmJobUpdate(JobStatus(str(job)), JobHistory(), queue, now, submission) for job in ids]

    def _update(self, job: JobStatus, history: JobHistory, queue: Listing) -> SlurmJobUpdate:
        return SlurmJobUpdate(job, history, queue, self._now(), self._assumed(history))

    def _assumed(self, history: JobHistory) -> Submission | None:
        if history.uid is not None or not history.last_submitted:
            return None
        return self._submission(history.first_submitted, history.last_submitted)

    def _submission(self, began: float, ended: float) -> Submission:
        host = self._host
        return Submission(host.uid, began + host.clock_offset_s, ended + host.clock_offset_s, host.clock_slack_s)

    def _now(self) -> float:
        return time.time() + self._host.clock_offset_s

    def _ask_accounting(self, updates: Collection[SlurmJobUpdate], timeout_s: float) -> None:
        if not updates:
            return
        try:
            records = self._programs.accounting({update.id.job for update in updates}, timeout_s)
        except DialError:
            raise
        except SotbusError as error:  # the other jobs' results are still good
            for update in updates:
                update.await_accounting(str(error))
            return
        if records is not None:
            past = Listing(records)
            for update in updates:
                update.add_accounting(past)

    def _statuses(self, updates: Sequence[SlurmJobUpdate], queue: Listing) -> list[JobStatus]:
        release = None
        if any(update.needs_release for update in updates):
            with suppress(SotbusError):
                release = self._programs.release(VERSION_S)
        obstacles = find_obstacles(queue)
        return [update.status(obstacles, release, self._log_prefix) for update in updates]


def _is_whole_array(wanted: SlurmId, records: Sequence[SlurmRecord]) -> bool:
    """Return whether an ID lists every task of its array. A list that starts later may lack tasks that are purged."""
    return min(wanted.tasks, default=2) <= 1 and all(record.tasks <= wanted.tasks for record in records)


def _is_reported(update: SlurmJobUpdate, status: JobStatus, wanted: Search, submission: Submission) -> bool:
    if not update.is_found or update.id.task is not None or update.id.component is not None:
        return False  # a suggested ID that is somebody else's, old, or the alias of a part of a purged job
    return update.id.job in wanted.suggested or not search.is_quietly_done(update.records, status.outcome, submission)
