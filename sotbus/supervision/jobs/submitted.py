"""The search for the batch jobs that a supervised command has submitted, when it has ended.

Its output only suggests IDs; a scheduler must confirm each job. The command's notice waits briefly for the answers.
The table keeps a search that is unanswered by then, and the scheduler's next rounds repeat it.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any

import trio

from sotbus.bus.jobs import source
from sotbus.config.loader import CLUSTER_PLUGIN
from sotbus.errors import SotbusError
from sotbus.machine.ssh_command import SSH_FAILED
from sotbus.plugin.manager import Plugins
from sotbus.protocols import Submitter
from sotbus.supervision.jobs.job import JobSearch

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.plugin.guards import GuardedScheduler
    from sotbus.protocols import JobStatus
    from sotbus.supervision.jobs.job import TrackedJob
    from sotbus.supervision.jobs.scheduled import ScheduledJobs

HOLD_S = 3.0
"""Seconds for which a command's notice waits for the schedulers."""

ARRIVAL_S = 3600.0
"""Seconds after a command's end in which a submission that got no answer may still reach its scheduler."""


class SubmittedJobs:
    """The finder of the jobs that commands submit."""

    def __init__(self, scheduled: ScheduledJobs) -> None:
        self._scheduled = scheduled

    def plan(self, job: TrackedJob, written: Mapping[str, Any], output: str) -> JobSearch:
        """Decide which schedulers to ask about an ended command, and for what. This may block.

        :param written: its status file. A stored one may lack the session and the times, and most of the output.
        """
        lines = output.rstrip().splitlines()
        kept_lines = [*written.get("submitted", ()), *lines]
        submission_lines = [line for line in kept_lines if "submit" in line.lower()]
        readers = list(self._scheduled.schedulers.values())
        if not readers and submission_lines:
            readers = _bundled_schedulers()

        claimed_ids = _read_ids(readers, submission_lines)
        trailing_ids = _read_trailing_ids(readers, lines)
        was_refused = 0 < written["returncode"] < SSH_FAILED and not trailing_ids  # its own error reports that
        may_have_submitted = bool(written.get("may_submit")) and not was_refused
        if may_have_submitted:  # a script may label each ID, or print text between them
            last_words = [line.split()[-1] for line in lines if line.strip()]
            bare_ids = _read_ids(readers, last_words)
        else:
            bare_ids = trailing_ids
        is_suspected = may_have_submitted and not claimed_ids
        is_in_doubt = any(_is_unanswered(reader, line) for reader in readers for line in lines)

        began = written.get("began", job.started)
        ended = written.get("ended", began + written["duration_s"])
        if is_in_doubt:
            ended += ARRIVAL_S
        unique_ids = tuple(dict.fromkeys(claimed_ids + bare_ids))
        submitter = Submitter(began, ended, session=written.get("pid", 0), ids=unique_ids)

        ask_local = bool(claimed_ids or submitter.session)
        ask_clusters = bool(claimed_ids or (is_suspected and bare_ids))  # any other number is not worth a login
        return JobSearch(
            submitter,
            unasked=self._searchable_kinds(local=ask_local, clusters=ask_clusters),
            claimed=tuple(dict.fromkeys(claimed_ids)),
            is_in_doubt=is_in_doubt,
            is_suspected=is_suspected,
            is_ssh=bool(written.get("is_ssh")),
        )

    def _searchable_kinds(self, *, local: bool, clusters: bool) -> tuple[str, ...]:
        """Return the schedulers that can search for a command's jobs: those on this machine, on clusters, or both."""
        kinds = []
        for kind, scheduler in self._scheduled.schedulers.items():
            is_wanted = clusters if source.cluster_of(kind) else local
            if scheduler.has("survey") and is_wanted:
                kinds.append(kind)
        return tuple(kinds)

    async def ask(self, search: JobSearch) -> dict[str, Sequence[JobStatus]]:
        """Return the command's jobs by the kind of each scheduler that has answered in time.

        Clusters come last, since an ID that is confirmed on this machine needs no login.
        """
        answers: dict[str, Sequence[JobStatus]] = {}
        if search.is_in_doubt:  # no answer is final yet
            return answers
        began = trio.current_time()

        async def ask_one(kind: str, all_asks: trio.CancelScope) -> None:
            nonlocal search  # each answer narrows it
            with trio.move_on_at(began + self._hold_s(kind, search)):
                submitted = await self._scheduled.ask(kind, search.submitter)
                if submitted is None:  # the scheduler failed
                    return
                search = search.answered(kind, submitted)
                answers[kind] = submitted
                if not search.unasked:
                    all_asks.cancel()

        async def ask_together(kinds: Sequence[str]) -> None:
            async with trio.open_nursery() as nursery:
                for kind in kinds:
                    nursery.start_soon(ask_one, kind, nursery.cancel_scope)

        local_kinds = [kind for kind in search.unasked if not source.cluster_of(kind)]
        await ask_together(local_kinds)
        # The local answers may have narrowed the search.
        remaining_clusters = [kind for kind in search.unasked if source.cluster_of(kind)]
        await ask_together(remaining_clusters)
        return answers

    def _hold_s(self, kind: str, search: JobSearch) -> float:
        """Return how long to wait for a scheduler.

        A long command may have waited for its own jobs, and should then get a single notice. So it waits for a
        cluster's next round, but no longer than it ran.
        """
        if not source.cluster_of(kind):
            return HOLD_S
        ran_s = search.submitter.ended - search.submitter.began
        return HOLD_S + min(max(0.0, ran_s), self._scheduled.schedulers[kind].interval_s)


def _read_ids(readers: Sequence[GuardedScheduler], lines: Sequence[str]) -> list[str]:
    """Return the job ID of each line that has one."""
    ids = [_read_id(readers, line) for line in lines]
    return [job_id for job_id in ids if job_id]


def _read_trailing_ids(readers: Sequence[GuardedScheduler], lines: Sequence[str]) -> list[str]:
    """Return the job IDs that end the output, one in each line, as ``sbatch --parsable`` prints them."""
    ids = []
    for line in reversed(lines):
        job_id = _read_id(readers, line)
        if not job_id:
            break
        ids.append(job_id)
    ids.reverse()
    return ids


def _read_id(readers: Sequence[GuardedScheduler], line: str) -> str:
    """Return the job ID that any scheduler reads in a line of output, or ``""``."""
    for reader in readers:
        with suppress(SotbusError):
            job_id = reader.submitted_id(line)
            if job_id:
                return job_id
    return ""


def _is_unanswered(reader: GuardedScheduler, line: str) -> bool:
    """Return whether a line is a submitting program's error, after which a job may exist."""
    program, colon, _ = line.partition(": ")
    return bool(colon) and reader.is_submission([program]) and reader.may_have_submitted(1, line)


@cache
def _bundled_schedulers() -> list[GuardedScheduler]:
    """Load the bundled schedulers for a node that has none, so that it can say that a job was only submitted."""
    try:
        plugins = Plugins.load([CLUSTER_PLUGIN], lambda _: None, if_installed=True)
        return [scheduler for _, scheduler in plugins.schedulers()]
    except SotbusError:
        return []
