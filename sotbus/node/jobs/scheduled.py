"""The jobs of batch schedulers: looking one up, and querying each scheduler's plugin for all of its jobs at once."""

from __future__ import annotations

import time
from collections import deque
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.errors import BadRequest, SotbusError
from sotbus.jobs import source
from sotbus.node.tasks import Step
from sotbus.plugin.protocols import THEN, DialError
from sotbus.resolve.errors import NotFound, Unavailable
from sotbus.runtime.threads import run_in_thread
from sotbus.text import bounded, quoted
from sotbus.wire.message import stamp

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from sotbus.node.jobs.table import JobTable
    from sotbus.node.log.log import EventLog
    from sotbus.plugin.guards import GuardedScheduler
    from sotbus.plugin.protocols import JobStatus, Submitter

LOOKUPS = 4
"""Maximum number of threads that look up single jobs."""

CLUSTER_LOOKUPS = 3
"""Maximum number of logins to a cluster for single jobs, in the time between two rounds. Further jobs await a round."""

MIN_INTERVAL_S = 0.05
"""The shortest time between two queries, in seconds, whatever a plugin asks for."""

ENABLE_HINT = "to enable a scheduler's plugin, run 'sotbus setup' in a shell that has the scheduler's commands"


@dataclass
class Question:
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
    questions: list[Question] = field(default_factory=list)
    asked: trio.Event = field(default_factory=trio.Event)
    failure: SotbusError | None = None
    failing_since: float = 0.0
    lookups: deque[float] = field(default_factory=partial(deque, maxlen=CLUSTER_LOOKUPS))
    searched: Collection[int] = ()

    @property
    def interval_s(self) -> float:
        return max(MIN_INTERVAL_S, self.scheduler.interval_s)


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
        if cluster := source.cluster_of(kind):
            hint = "if it was added after the node started, run 'sotbus node restart'"
            raise BadRequest(f"this node does not follow the cluster {quoted(cluster)}", hint=hint)
        forms = ", ".join(source.join(known, "ID") for known in self.schedulers)
        raise BadRequest(
            f"this node has no scheduler {quoted(kind)}; it tracks pid:PID{', ' if forms else ' only'}{forms}",
            hint=ENABLE_HINT,
        )

    def trouble(self, kind: str) -> str:
        """Return the reason that the state of this scheduler's jobs may be out of date, or ``""``."""
        if (watch := self._watches.get(kind)) is None:
            cluster = source.cluster_of(kind)
            return (
                f"the cluster {cluster} is not configured"
                if cluster
                else f"the node has not loaded a plugin for {kind}"
            )
        return f"queries have failed since {stamp(watch.failing_since)}: {watch.failure}" if watch.failure else ""

    def needs_login(self, kind: str) -> bool:
        """Return whether a cluster stays out of reach until the person acts."""
        failure = self._watches[kind].failure if kind in self._watches else None
        return isinstance(failure, DialError) and bool(failure.hint)

    def remedy(self, kind: str) -> str:
        """Return the remedy for this scheduler's :meth:`trouble`."""
        cluster = source.cluster_of(kind)
        if (watch := self._watches.get(kind)) is None:
            return f"run 'sotbus setup --cluster {cluster}'" if cluster else ENABLE_HINT
        if watch.failure and self.needs_login(kind):
            return _hint(watch.failure)
        if cluster:
            return f"check the network, and that 'ssh {cluster}' reaches its batch system; the node keeps trying"
        return f"check that {kind} is running and that the node can run its commands; the node keeps trying"

    async def find(self, kind: str, job_id: str, deadline: float) -> JobStatus:
        """Ask a scheduler for one job. *Errors*: BadRequest; NotFound; Unavailable if it gives no answer."""
        scheduler = self.require(kind)
        if source.cluster_of(kind):
            assumed, watch = scheduler.assume(job_id), self._watches[kind]
            if len(watch.lookups) == CLUSTER_LOOKUPS and trio.current_time() - watch.lookups[0] < watch.interval_s:
                return assumed
            watch.lookups.append(trio.current_time())
        for found in await self._look_up(kind, lambda: list(filter(None, [scheduler.find(job_id)])), deadline):
            return found
        hint = "check the ID; a scheduler soon forgets a job that has ended"
        raise NotFound(f"{source.cluster_of(kind) or kind} has no job {bounded(job_id)}", hint=hint)

    async def confirm(self, kind: str, assumed: JobStatus, deadline: float) -> JobStatus:
        """Ask a scheduler for a job that was just submitted. A cluster is left alone until its next round.

        *Errors*: as for :meth:`find`.
        """
        if source.cluster_of(kind):
            return assumed
        (found,) = await self._look_up(kind, partial(self.require(kind).query, [assumed]), deadline)
        if found.outcome and not found.state:
            raise NotFound(found.detail)
        return found

    async def _look_up(self, kind: str, ask: Callable[[], Sequence[JobStatus]], deadline: float) -> Sequence[JobStatus]:
        name = source.cluster_of(kind) or kind
        with trio.move_on_at(deadline):
            try:
                found = await run_in_thread(ask, self._lookups)
            except BadRequest:
                raise
            except SotbusError as error:
                if isinstance(error, DialError) and error.hint:
                    self._fail(kind, error)
                raise Unavailable(f"cannot query {name}: {error}", hint=_hint(error)) from error
            if self.needs_login(kind):
                self._watches[kind].failure = None
            return found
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
        watch.questions.append(question := Question(submitter))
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
        thread, is_cluster = trio.CapacityLimiter(1), bool(source.cluster_of(kind))
        free_at = round_at = trio.current_time() + watch.interval_s  # not at once, so that restarts add no queries
        while True:
            with trio.move_on_at(round_at):
                await watch.asked.wait()
            if is_cluster:
                await trio.sleep_until(free_at)
            questions, watch.questions, watch.asked = watch.questions, [], trio.Event()
            is_due = trio.current_time() >= round_at
            is_round = is_due or (bool(questions) and is_cluster) or any(not each.submitter for each in questions)
            has_called = True
            with Step(kind, every_s=watch.interval_s):
                has_called = await self._survey(kind, watch, questions, is_round, thread)
            if has_called:
                free_at = trio.current_time() + watch.interval_s
            if is_round:
                round_at = trio.current_time() + watch.interval_s
            for question in questions:
                question.is_over.set()

    async def _survey(
        self, kind: str, watch: Watch, questions: Sequence[Question], is_round: bool, thread: trio.CapacityLimiter
    ) -> bool:
        """Call a scheduler once, and store its answers. Return False if there was nothing to ask.

        :param is_round: whether to include the tracked jobs, and the searches that earlier calls left unanswered.
        """
        jobs = self._table.unfinished(kind) if is_round else []
        searches = self._table.searches(kind) if is_round else {}
        asking = [question for question in questions if question.submitter]
        submitters = [*(each.submitter for each in searches.values()), *filter(None, (q.submitter for q in asking))]
        if not (jobs or submitters):
            watch.failure = None if is_round else watch.failure
            return False
        survey = partial(watch.scheduler.survey, [job.status for job in jobs], submitters)
        try:
            statuses, found = await run_in_thread(survey, thread)
        except SotbusError as error:
            self._fail(kind, error)
            return True
        watch.failure = None
        self.answered.add(kind)
        for question, submitted in zip(asking, found[len(searches) :], strict=True):
            question.found = submitted
        # A scheduler that catches up may answer a query before it accepts an older submission, so that is asked twice.
        early = {command for command, search in searches.items() if search.is_in_doubt} - set(watch.searched)
        watch.searched = set(searches) if is_round else watch.searched

        def store() -> None:
            self._update(list(zip((job.id for job in jobs), statuses, strict=True)), watch)
            for command, submitted in zip(searches, found, strict=False):
                if command not in early:
                    with Step(f"job {command}", every_s=watch.interval_s):
                        self._table.add_submitted(command, kind, submitted)

        if jobs or searches:
            await run_in_thread(store, thread)
            self._on_end()
        return True

    def _update(self, statuses: Sequence[tuple[int, JobStatus]], watch: Watch) -> None:
        """Store the statuses in one commit, or each by itself if one of them crashes that. *Errors*: StoreError."""
        try:
            self._table.update(statuses)
        except SotbusError:
            raise
        except Exception:
            for job_id, status in statuses:
                with Step(f"job {job_id}", every_s=watch.interval_s):
                    self._table.update([(job_id, status)])


def _hint(error: SotbusError) -> str:
    """Return the remedy for a scheduler's error, with the way to end a back-off."""
    is_backing_off = isinstance(error, DialError) and error.hint and error.retry_s
    return f"{error.hint}{THEN}run 'sotbus node restart'" if is_backing_off else error.hint
