"""The questions to one cluster: one ``squeue`` for all jobs, then one ``sacct`` for the results that it lacked."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from sotbus.api import DialError, JobStatus, SotbusError
from sotbus_slurm.accounting import add_accounting, needs_accounting
from sotbus_slurm.history import JobHistory, Submission
from sotbus_slurm.ids import SlurmId
from sotbus_slurm.obstacles import find_obstacles
from sotbus_slurm.programs import SlurmPrograms
from sotbus_slurm.records import Listing
from sotbus_slurm.search import GRACE_S, is_quietly_done, may_be_ending, related_jobs, session_jobs
from sotbus_slurm.status import ClusterFacts, build_status, needs_release
from sotbus_slurm.tracking import SlurmJob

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

    @property
    def has_clues(self) -> bool:
        """Whether there is anything to search by: a session, or a suggested job."""
        return bool(self.session or self.suggested)


class SearchCandidates(NamedTuple):
    """The jobs that the command of one search may have submitted.

    :param submission: the user and the period of that command, by the cluster's clock.
    """

    search: Search
    submission: Submission
    jobs: list[SlurmJob]


class SearchResult(NamedTuple):
    """The statuses of the jobs that one search has found.

    :param settles_at: this machine's time at which one of them may turn out to have ended with its command, or 0.
    """

    statuses: list[JobStatus]
    settles_at: float = 0.0


class Findings(NamedTuple):
    """The new status of each job and the result of each search, in the order in which they were given."""

    statuses: list[JobStatus]
    search_results: list[SearchResult]


class SlurmInquiry:
    """One cluster during one call of the scheduler. Each method raises SotbusError if the controller gives no answer.

    :param log_prefix: the text before the path of a log.
    """

    def __init__(self, programs: SlurmPrograms, log_prefix: str) -> None:
        self._programs = programs
        self._host = programs.host
        self._log_prefix = log_prefix

    def find(self, wanted: SlurmId, timeout_s: float) -> JobStatus | None:
        """Return the first status of a job, or None if neither the controller nor accounting has it."""
        deadline = time.monotonic() + timeout_s
        queue = Listing(self._programs.queue([wanted.job], timeout_s))
        job_id = _resolve_id(wanted, queue)
        if job_id is None:
            left_s = max(1, int(deadline - time.monotonic()))
            return self._find_in_accounting(wanted, queue, left_s)

        job = SlurmJob.unseen(job_id)
        job.add_queue(queue, self._cluster_time())
        if needs_accounting(job):
            job.accounting_problem = "the next query will ask it"
        return build_status(job, self._gather_facts([job], queue))

    def survey(self, statuses: Sequence[JobStatus], searches: Sequence[Search], timeout_s: float) -> Findings:
        """Query jobs and search for others, and do so again if a job that was found may be about to end."""
        findings = self._survey_once(statuses, searches, timeout_s)
        settles_at = max((result.settles_at for result in findings.search_results), default=0.0)
        left_s = settles_at - time.time()
        if left_s <= 0:
            return findings

        time.sleep(min(left_s, GRACE_S))
        try:
            return self._survey_once(statuses, searches, timeout_s)
        except SotbusError:
            return findings

    def cancel(self, status: JobStatus, timeout_s: float) -> None:
        """Cancel a job, unless it has ended or its ID now belongs to another job."""
        job = self._load_job(status)
        queue = Listing(self._programs.queue([job.id.job], timeout_s))
        job.add_queue(queue, self._cluster_time())
        if job.active_records:
            self._programs.cancel(job.id, timeout_s)

    def _find_in_accounting(self, wanted: SlurmId, queue: Listing, timeout_s: float) -> JobStatus | None:
        """Return the first status of a job that the queue lacks, or None if accounting lacks it too."""
        records = self._programs.accounting([wanted.job], timeout_s)
        database = Listing(records or ())
        job_id = _resolve_id(wanted, database)
        if job_id is None:
            return None

        job = SlurmJob.unseen(job_id)
        job.add_queue(queue, self._cluster_time())
        add_accounting(job, database)
        return build_status(job, self._gather_facts([job], queue))

    def _survey_once(self, statuses: Sequence[JobStatus], searches: Sequence[Search], timeout_s: float) -> Findings:
        """Update the jobs that have these statuses, and run the searches. They all share each call of a program."""
        known_jobs = [self._load_job(status) for status in statuses]
        queue = self._read_queue(known_jobs, searches, timeout_s)
        for job in known_jobs:
            job.add_queue(queue, self._cluster_time())
        candidates_by_search = [self._find_candidates(search, queue) for search in searches]

        all_jobs = list(known_jobs)
        for candidates in candidates_by_search:
            all_jobs.extend(candidates.jobs)
        self._complete_from_accounting(all_jobs, timeout_s)
        cluster = self._gather_facts(all_jobs, queue)

        return Findings(
            statuses=[build_status(job, cluster) for job in known_jobs],
            search_results=[_conclude_search(candidates, cluster) for candidates in candidates_by_search],
        )

    def _load_job(self, status: JobStatus) -> SlurmJob:
        """Create a job's record from the status that the node has stored."""
        history = JobHistory.load(status)
        job = SlurmJob(id=SlurmId.parse(status.id), last_status=status, history=history)
        # Until a job is seen, the history's times are those of the command that submitted it, if there was one.
        if history.last_submitted and not history.is_identified:
            job.submission = self._make_submission(history.first_submitted, history.last_submitted)
        return job

    def _read_queue(self, jobs: Sequence[SlurmJob], searches: Sequence[Search], timeout_s: float) -> Listing:
        """Ask the controller for the records of these jobs. For a search, add those of all this user's jobs."""
        numbers_of_others = {job.id.job for job in jobs if not self._is_mine(job)}
        is_searching = any(search.has_clues for search in searches)
        if not is_searching:
            numbers = {job.id.job for job in jobs}
            return Listing(self._programs.queue(numbers, timeout_s, all_mine=not numbers_of_others))

        own_queue = Listing(self._programs.queue((), timeout_s, all_mine=True))
        missing_numbers = {number for number in numbers_of_others if not own_queue[number]}
        if not missing_numbers:
            return own_queue
        other_records = self._programs.queue(missing_numbers, timeout_s)
        return Listing([*own_queue.records, *other_records])

    def _is_mine(self, job: SlurmJob) -> bool:
        """Return whether this user is known to own a job, or to have submitted it."""
        return job.history.uid == self._host.uid or job.submission is not None

    def _find_candidates(self, search: Search, queue: Listing) -> SearchCandidates:
        """Return the jobs that the command of a search may have submitted, each with its records from the queue."""
        submission = self._make_submission(search.began, search.ended)
        now = self._cluster_time()
        jobs = []
        for number in sorted(_find_candidate_numbers(search, submission, queue)):
            job_id = search.suggested.get(number, SlurmId(number, cluster=self._programs.cluster))
            job = SlurmJob.unseen(job_id, submission)
            job.add_queue(queue, now)
            jobs.append(job)
        return SearchCandidates(search=search, submission=submission, jobs=jobs)

    def _complete_from_accounting(self, jobs: Sequence[SlurmJob], timeout_s: float) -> None:
        """Run one ``sacct`` for those jobs whose results the controller lacks. If it fails, they wait for it.

        *Errors*: DialError if the connection to the cluster is lost.
        """
        incomplete = [job for job in jobs if needs_accounting(job)]
        if not incomplete:
            return
        numbers = {job.id.job for job in incomplete}
        try:
            records = self._programs.accounting(numbers, timeout_s)
        except DialError:
            raise
        except SotbusError as error:  # the other jobs' results are still good
            for job in incomplete:
                job.accounting_problem = str(error)
            return
        if records is None:  # the cluster has no accounting
            return

        database = Listing(records)
        for job in incomplete:
            add_accounting(job, database)

    def _gather_facts(self, jobs: Sequence[SlurmJob], queue: Listing) -> ClusterFacts:
        """Collect what these jobs' statuses need to know of the cluster. Ask for its release only if one needs it."""
        release = None
        if any(needs_release(job) for job in jobs):
            with suppress(SotbusError):
                release = self._programs.release(VERSION_S)
        return ClusterFacts(obstacles=find_obstacles(queue), release=release, log_prefix=self._log_prefix)

    def _make_submission(self, began: float, ended: float) -> Submission:
        """Describe a submission by this user, converting its period from this machine's clock to the cluster's."""
        return Submission(
            uid=self._host.uid,
            began=began + self._host.clock_offset_s,
            ended=ended + self._host.clock_offset_s,
            slack_s=self._host.clock_slack_s,
        )

    def _cluster_time(self) -> float:
        """Return the time by the cluster's clock, in seconds since the epoch."""
        return time.time() + self._host.clock_offset_s


def _resolve_id(wanted: SlurmId, listing: Listing) -> SlurmId | None:
    """Return the ID under which to track a job, or None if it is not listed. A list of all tasks becomes the array."""
    listed = listing.resolve(wanted)
    if listed is None or not listed.tasks:
        return listed
    # If the list starts later, the array may have had earlier tasks that Slurm has purged.
    starts_at_first_task = min(listed.tasks) <= 1
    has_every_task = all(record.tasks <= listed.tasks for record in listing[listed.job])
    if starts_at_first_task and has_every_task:
        return listed._replace(tasks=frozenset())
    return listed


def _find_candidate_numbers(search: Search, submission: Submission, queue: Listing) -> set[int]:
    """Return the numbers of the jobs that a command's output and its Unix session point to."""
    suggested = {number for number in search.suggested if _may_be_submitted_job(number, submission, queue)}
    if search.session:
        return suggested | session_jobs(search.session, submission, queue.records)
    return related_jobs(suggested, submission, queue.records)


def _may_be_submitted_job(number: int, submission: Submission, queue: Listing) -> bool:
    """Return whether a number in a command's output may be that of a job which the command has submitted."""
    records = queue[number]
    if not records:
        return True  # the controller may have purged the job, so accounting decides
    # sbatch prints the number of a whole job, and never the own number of a task or a component.
    return any(record.job == number and submission.includes(record) for record in records)


def _conclude_search(candidates: SearchCandidates, cluster: ClusterFacts) -> SearchResult:
    """Keep the candidates that the command did submit, except those that it has silently seen to succeed."""
    statuses = []
    settles_at = 0.0
    for job in candidates.jobs:
        if not _is_confirmed_candidate(job):
            continue
        status = build_status(job, cluster)
        was_printed = job.id.job in candidates.search.suggested
        if not was_printed and is_quietly_done(job.records, status.outcome, candidates.submission):
            continue
        statuses.append(status)
        if may_be_ending(job.records, candidates.submission):
            settles_at = candidates.search.ended + GRACE_S
    return SearchResult(statuses=statuses, settles_at=settles_at)


def _is_confirmed_candidate(job: SlurmJob) -> bool:
    """Return whether Slurm has shown a search's candidate to be a whole job that fits the command's submission.

    A suggested number may instead be somebody else's job, an old one, or the alias of a part of a purged job.
    """
    is_whole_job = job.id.task is None and job.id.component is None
    return job.history.is_identified and is_whole_job
