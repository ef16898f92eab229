"""The search for the batch jobs that a supervised command has submitted, when it has ended.

Its output only suggests IDs; a scheduler must confirm each job. The command's notice waits briefly for the answers.
The table keeps a search that is unanswered by then, and the scheduler's next rounds repeat it.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cache, partial
from itertools import takewhile
from typing import TYPE_CHECKING

import trio

from sotbus.errors import SotbusError
from sotbus.jobs import source
from sotbus.machine.ssh_command import SSH_FAILED
from sotbus.node.jobs.job import Search
from sotbus.package import bundled_plugins
from sotbus.plugin.manager import Plugins
from sotbus.plugin.protocols import Submitter

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

    from sotbus.node.jobs.job import TrackedJob
    from sotbus.node.jobs.scheduled import ScheduledJobs
    from sotbus.plugin.guards import GuardedScheduler
    from sotbus.plugin.protocols import JobStatus

HOLD_S = 3.0
"""Seconds for which a command's notice waits for the schedulers."""

ARRIVAL_S = 3600.0
"""Seconds after a command's end in which a submission that got no answer may still reach its scheduler."""


class SubmittedJobs:
    """The finder of the jobs that commands submit."""

    def __init__(self, scheduled: ScheduledJobs) -> None:
        self._scheduled = scheduled

    def plan(self, job: TrackedJob, written: Mapping[str, Any], output: str) -> Search:
        """Decide which schedulers to ask about an ended command, and for what. This may block.

        :param written: its status file. An older supervisor gives no session, no times and only the end of the output.
        """
        lines = output.rstrip().splitlines()
        stated = [line for line in (*written.get("submitted", ()), *lines) if "submit" in line.lower()]
        readers = list(self._scheduled.schedulers.values())
        if not readers and stated:
            readers = _bundled_schedulers()
        read_id = partial(_read_id, readers)
        claimed = list(filter(None, map(read_id, stated)))
        bare = list(filter(None, takewhile(bool, map(read_id, reversed(lines)))))[::-1]  # as of sbatch --parsable
        was_refused = 0 < written["returncode"] < SSH_FAILED and not bare  # its own error says that
        is_suspected = bool(written.get("may_submit")) and not (claimed or was_refused)
        if written.get("may_submit") and not was_refused:  # a script may label each ID, or print text between them
            bare = list(filter(None, (read_id(word) for line in lines for word in line.split()[-1:])))
        began = written.get("began", job.started)
        is_in_doubt = any(_is_unanswered(reader, line) for reader in readers for line in lines)
        ended = written.get("ended", began + written["duration_s"]) + (ARRIVAL_S if is_in_doubt else 0)
        submitter = Submitter(began, ended, written.get("pid", 0), tuple(dict.fromkeys(claimed + bare)))
        is_for_clusters = claimed or (is_suspected and bare)  # any other number is not worth a login
        unasked = [
            kind
            for kind, scheduler in self._scheduled.schedulers.items()
            if scheduler.has("survey")
            and (is_for_clusters if source.cluster_of(kind) else submitter.session or claimed)
        ]
        is_ssh = bool(written.get("is_ssh"))
        return Search(submitter, tuple(unasked), tuple(dict.fromkeys(claimed)), is_in_doubt, is_suspected, is_ssh)

    async def ask(self, search: Search) -> dict[str, Sequence[JobStatus]]:
        """Return the command's jobs by the kind of each scheduler that has answered in time.

        Clusters come last, since an ID that is confirmed on this machine needs no login.
        """
        answers: dict[str, Sequence[JobStatus]] = {}
        if search.is_in_doubt:  # no answer is final yet
            return answers
        began = trio.current_time()

        async def ask_one(kind: str) -> None:
            nonlocal search
            with trio.move_on_at(began + self._hold_s(kind, search)):
                if (found := await self._scheduled.ask(kind, search.submitter)) is not None:
                    answers[kind], search = found, search.answered(kind, found)
                    if not search.unasked:
                        nursery.cancel_scope.cancel()

        for is_cluster in (False, True):
            async with trio.open_nursery() as nursery:
                for kind in search.unasked:
                    if bool(source.cluster_of(kind)) == is_cluster:
                        nursery.start_soon(ask_one, kind)
        return answers

    def _hold_s(self, kind: str, search: Search) -> float:
        """Return how long to wait for a scheduler.

        A long command may have waited for its own jobs, and should then get a single notice. So it waits for a
        cluster's next round, but no longer than it ran.
        """
        if not source.cluster_of(kind):
            return HOLD_S
        ran_s = search.submitter.ended - search.submitter.began
        return HOLD_S + min(max(0.0, ran_s), self._scheduled.schedulers[kind].interval_s)


def _read_id(readers: Sequence[GuardedScheduler], line: str) -> str:
    """Return the job ID that any scheduler reads in a line of output, or ``""``."""
    for reader in readers:
        with suppress(SotbusError):
            if found := reader.submitted_id(line):
                return found
    return ""


def _is_unanswered(reader: GuardedScheduler, line: str) -> bool:
    """Return whether a line is a submitting program's error, after which a job may exist."""
    program, colon, _ = line.partition(": ")
    return bool(colon) and reader.is_submission([program]) and reader.may_have_submitted(1, line)


@cache
def _bundled_schedulers() -> list[GuardedScheduler]:
    """Load the bundled schedulers for a node that has none, so that it can say that a job was only submitted."""
    try:
        plugins = Plugins.load(bundled_plugins("scheduler"), lambda _: None, if_installed=True)
        return [scheduler for _, scheduler in plugins.schedulers()]
    except SotbusError:
        return []
