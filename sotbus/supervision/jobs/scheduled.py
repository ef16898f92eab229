"""The jobs of batch schedulers: looking one up, and querying each scheduler's plugin for all of its jobs at once."""

from __future__ import annotations

import time
from collections import deque
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import trio

from sotbus.bus.jobs import source
from sotbus.errors import BadRequest, SotbusError
from sotbus.machine.text import bounded, quoted
from sotbus.machine.threads import run_in_thread
from sotbus.machine.times import local_stamp
from sotbus.protocols import THEN, DialError
from sotbus.state.tasks import TaskStep
from sotbus.wire.message import stamp
from sotbus.wire.resolve.errors import NotFound, Unavailable

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from sotbus.plugin.guards import GuardedScheduler
    from sotbus.protocols import JobStatus, Submitter
    from sotbus.state.log.log import EventLog
    from sotbus.supervision.jobs.job import JobSearch
    from sotbus.supervision.jobs.table import JobTable

T = TypeVar("T")

LOOKUPS = 4
"""Maximum number of threads that look up single jobs."""

CLUSTER_LOOKUPS = 3
"""Maximum number of logins to a cluster for single jobs, in the time between two rounds. Further jobs await a round."""

MIN_INTERVAL_S = 0.05
"""The shortest time between two queries, in seconds, whatever a plugin asks for."""

ENABLE_HINT = "to enable a scheduler's plugin, run 'sotbus setup' in a shell that has the scheduler's commands"


@dataclass
class EarlyCall:
    """A request for the next call of a scheduler to come early, and to look for the jobs of ``submitter``, if any.

    :param found: those jobs; None unless the scheduler has answered.
    """

    submitter: Submitter | None
    found: Sequence[JobStatus] | None = None
    is_over: trio.Event = field(default_factory=trio.Event)


@dataclass
class Watch:
    """The state of the queries to one scheduler.

    :param failure: the error of the last query, and ``failing_since`` the Unix time of the first in a row.
    :param lookups: when the last single jobs were looked up, on trio's clock.
    :param searched: the commands whose searches were part of the last round that got an answer.
    """

    scheduler: GuardedScheduler
    questions: list[EarlyCall] = field(default_factory=list)
    asked: trio.Event = field(default_factory=trio.Event)
    failure: SotbusError | None = None
    failing_since: float = 0.0
    lookups: deque[float] = field(default_factory=partial(deque, maxlen=CLUSTER_LOOKUPS))
    searched: Collection[int] = ()

    @property
    def interval_s(self) -> float:
        return max(MIN_INTERVAL_S, self.scheduler.interval_s)

    def has_lookups_left(self) -> bool:
        """Return whether fewer than ``CLUSTER_LOOKUPS`` single jobs were looked up in the last interval."""
        if len(self.lookups) < CLUSTER_LOOKUPS:
            return True
        return trio.current_time() - self.lookups[0] >= self.interval_s

    def take_questions(self) -> list[EarlyCall]:
        """Remove and return the waiting questions, and reset ``asked``."""
        questions = self.questions
        self.questions = []
        self.asked = trio.Event()
        return questions


class ScheduledJobs:
    """The watcher of the jobs that batch schedulers run. Each cluster counts as a scheduler of its own.

    :param on_end: called in the trio thread after jobs may have ended.
    """

    def __init__(
        self, table: JobTable, schedulers: Iterable[GuardedScheduler], on_end: Callable[[], object], log: EventLog
    ) -> None:
        self.schedulers = source.by_kind(schedulers)
        self._watches = {kind: Watch(scheduler) for kind, scheduler in self.schedulers.items()}
        self._table = table
        self._on_end = on_end
        self._log = log
        self._lookups = trio.CapacityLimiter(LOOKUPS)
        self.answered: set[str] = set()
        """The schedulers that have answered a query since the node started."""

    def require(self, kind: str) -> GuardedScheduler:
        """Return the scheduler of this kind. *Errors*: BadRequest."""
        if kind in self.schedulers:
            return self.schedulers[kind]
        cluster = source.cluster_of(kind)
        if cluster:
            hint = "if it was added after the node started, run 'sotbus node restart'"
            raise BadRequest(f"this node does not follow the cluster {quoted(cluster)}", hint=hint)
        forms = ", ".join(source.join(loaded, "ID") for loaded in self.schedulers)
        tracked = f"pid:PID, {forms}" if forms else "pid:PID only"
        raise BadRequest(f"this node has no scheduler {quoted(kind)}; it tracks {tracked}", hint=ENABLE_HINT)

    def trouble(self, kind: str) -> str:
        """Return the reason that the state of this scheduler's jobs may be out of date, or ``""``."""
        watch = self._watches.get(kind)
        if watch is None:
            cluster = source.cluster_of(kind)
            if cluster:
                return f"the cluster {cluster} is not configured"
            return f"the node has not loaded a plugin for {kind}"
        if watch.failure:
            return f"queries have failed since {local_stamp(stamp(watch.failing_since))}: {watch.failure}"
        return ""

    def needs_login(self, kind: str) -> bool:
        """Return whether a cluster stays out of reach until the person acts."""
        if kind not in self._watches:
            return False
        failure = self._watches[kind].failure
        return isinstance(failure, DialError) and bool(failure.hint)

    def remedy(self, kind: str) -> str:
        """Return the remedy for this scheduler's :meth:`trouble`."""
        cluster = source.cluster_of(kind)
        watch = self._watches.get(kind)
        if watch is None:
            if cluster:
                return f"run 'sotbus setup --cluster {cluster}'"
            return ENABLE_HINT
        if watch.failure and self.needs_login(kind):
            return _hint(watch.failure)
        if cluster:
            return f"check the network, and that 'ssh {cluster}' reaches its batch system; the node keeps trying"
        return f"check that {kind} is running and that the node can run its commands; the node keeps trying"

    async def find(self, kind: str, job_id: str, deadline: float) -> JobStatus:
        """Ask a scheduler for one job. After too many logins to a cluster, assume that the job exists instead.

        *Errors*: BadRequest; NotFound; Unavailable if it gives no answer.
        """
        scheduler = self.require(kind)
        cluster = source.cluster_of(kind)
        if cluster:
            assumed = scheduler.assume(job_id)  # first, so that an invalid ID uses up no login
            watch = self._watches[kind]
            if not watch.has_lookups_left():
                return assumed
            watch.lookups.append(trio.current_time())
        status = await self._look_up(kind, partial(scheduler.find, job_id), deadline)
        if status is None:
            hint = "check the ID; a scheduler soon forgets a job that has ended"
            raise NotFound(f"{cluster or kind} has no job {bounded(job_id)}", hint=hint)
        return status

    async def confirm(self, kind: str, assumed: JobStatus, deadline: float) -> JobStatus:
        """Ask a scheduler for a job that was just submitted. A cluster is left alone until its next round.

        *Errors*: as for :meth:`find`.
        """
        if source.cluster_of(kind):
            return assumed
        scheduler = self.require(kind)
        (status,) = await self._look_up(kind, partial(scheduler.query, [assumed]), deadline)
        is_unknown_to_scheduler = status.outcome is not None and not status.state
        if is_unknown_to_scheduler:
            raise NotFound(status.detail)
        return status

    async def _look_up(self, kind: str, ask: Callable[[], T], deadline: float) -> T:
        """Run a scheduler's blocking call in a thread, and record whether its cluster needs the person to log in.

        *Errors*: BadRequest; Unavailable if the call fails, or has not returned by ``deadline``.
        """
        name = source.cluster_of(kind) or kind
        with trio.move_on_at(deadline):
            try:
                answer = await run_in_thread(ask, self._lookups)
            except BadRequest:
                raise
            except SotbusError as error:
                if isinstance(error, DialError) and error.hint:
                    self._fail(kind, error)
                raise Unavailable(f"cannot query {name}: {error}", hint=_hint(error)) from error
            if self.needs_login(kind):
                self._watches[kind].failure = None
            return answer
        raise Unavailable(f"{name} did not answer in time", hint="try again later")

    def _fail(self, kind: str, error: SotbusError) -> None:
        watch = self._watches[kind]
        if not watch.failure:
            self._log.warning("scheduler query failed", plugin=kind, error=str(error))
            watch.failing_since = time.time()
        watch.failure = error

    async def ask(self, kind: str, submitter: Submitter | None = None) -> Sequence[JobStatus] | None:
        """Return the jobs that a command submitted, or with no ``submitter`` just bring the tracked jobs up to date.

        A cluster gets no extra login for this, so it may take until its next round. Return None if the scheduler fails.
        """
        watch = self._watches.get(kind)
        if watch is None or (watch.failure and submitter):
            return None
        question = EarlyCall(submitter)
        watch.questions.append(question)
        watch.asked.set()
        try:
            await question.is_over.wait()
        finally:
            watch.questions[:] = [other for other in watch.questions if other is not question]
        return question.found

    async def run(self) -> None:
        """Query each scheduler periodically until cancelled. *Errors*: StoreError."""
        async with trio.open_nursery() as nursery:
            for kind, watch in self._watches.items():
                nursery.start_soon(self._follow, kind, watch)
            await trio.sleep_forever()

    async def _follow(self, kind: str, watch: Watch) -> None:
        """Call one scheduler whenever a round is due or a question comes, until cancelled.

        A round covers all tracked jobs. A cluster is called at most once in each interval, because a call is a login.
        """
        thread = trio.CapacityLimiter(1)
        is_cluster = bool(source.cluster_of(kind))
        next_round_at = trio.current_time() + watch.interval_s  # not at once, so that restarts add no queries
        next_login_at = next_round_at
        while True:
            with trio.move_on_at(next_round_at):
                await watch.asked.wait()
            if is_cluster:
                await trio.sleep_until(next_login_at)

            questions = watch.take_questions()
            is_due = trio.current_time() >= next_round_at
            logs_in_anyway = is_cluster and bool(questions)
            is_refresh_requested = any(question.submitter is None for question in questions)
            is_round = is_due or logs_in_anyway or is_refresh_requested

            has_called = True  # a crash counts as a call
            with TaskStep(kind, every_s=watch.interval_s):
                has_called = await self._survey(kind, watch, questions, is_round, thread)
            if has_called:
                next_login_at = trio.current_time() + watch.interval_s
            if is_round:
                next_round_at = trio.current_time() + watch.interval_s
            for question in questions:
                question.is_over.set()

    async def _survey(
        self, kind: str, watch: Watch, questions: Sequence[EarlyCall], is_round: bool, thread: trio.CapacityLimiter
    ) -> bool:
        """Call a scheduler once, and store its answers. Return False if there was nothing to ask.

        :param is_round: whether to include the tracked jobs, and the searches that earlier calls left unanswered.
        """
        jobs = []
        searches = {}
        if is_round:
            jobs = self._table.unfinished(kind)
            searches = self._table.searches(kind)
        submitters = [search.submitter for search in searches.values()]
        asking = []
        for question in questions:
            if question.submitter:
                asking.append(question)
                submitters.append(question.submitter)
        if not jobs and not submitters:
            if is_round:
                watch.failure = None
            return False

        survey = partial(watch.scheduler.survey, [job.status for job in jobs], submitters)
        try:
            statuses, jobs_per_submitter = await run_in_thread(survey, thread)
        except SotbusError as error:
            self._fail(kind, error)
            return True
        watch.failure = None
        self.answered.add(kind)

        search_answers = jobs_per_submitter[: len(searches)]
        question_answers = jobs_per_submitter[len(searches) :]
        for question, submitted in zip(asking, question_answers, strict=True):
            question.found = submitted

        final_answers = _final_answers(searches, search_answers, asked_before=watch.searched)
        if is_round:
            watch.searched = set(searches)

        if jobs or searches:
            updates = [(job.id, status) for job, status in zip(jobs, statuses, strict=True)]
            await run_in_thread(partial(self._store_round, kind, updates, final_answers), thread)
            self._on_end()
        return True

    def _store_round(
        self, kind: str, updates: Sequence[tuple[int, JobStatus]], answers: Mapping[int, Sequence[JobStatus]]
    ) -> None:
        """Store the results of a round. This blocks. *Errors*: StoreError.

        :param updates: the ID and the new status of each tracked job.
        :param answers: the batch jobs that each command submitted, by the command's ID.
        """
        watch = self._watches[kind]
        self._update(updates, watch)
        for command_id, submitted in answers.items():
            with TaskStep(f"job {command_id}", every_s=watch.interval_s):
                self._table.add_submitted(command_id, kind, submitted)

    def _update(self, statuses: Sequence[tuple[int, JobStatus]], watch: Watch) -> None:
        """Store the statuses in one commit, or each by itself if one of them crashes that. *Errors*: StoreError."""
        try:
            self._table.update(statuses)
        except SotbusError:
            raise
        except Exception:
            for job_id, status in statuses:
                with TaskStep(f"job {job_id}", every_s=watch.interval_s):
                    self._table.update([(job_id, status)])


def _final_answers(
    searches: Mapping[int, JobSearch], answers: Sequence[Sequence[JobStatus]], asked_before: Collection[int]
) -> dict[int, Sequence[JobStatus]]:
    """Pair each search's command ID with its answer, but leave out the searches that must be repeated.

    A scheduler that catches up may answer a query before it accepts an older submission. So it is asked twice about a
    submission that is in doubt.
    """
    final = {}
    for command_id, submitted in zip(searches, answers, strict=True):
        must_ask_again = searches[command_id].is_in_doubt and command_id not in asked_before
        if not must_ask_again:
            final[command_id] = submitted
    return final


def _hint(error: SotbusError) -> str:
    """Return the remedy for a scheduler's error, with the way to end a back-off."""
    is_backing_off = isinstance(error, DialError) and error.hint and error.retry_s
    if is_backing_off:
        return f"{error.hint}{THEN}run 'sotbus node restart'"
    return error.hint
