"""The unfinished jobs in the rows of ``sotbus top``."""

from __future__ import annotations

import time
from collections import defaultdict
from functools import cache
from typing import TYPE_CHECKING

from sotbus.supervision.jobs.job import describe
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.results import SessionJob, SessionRow

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from sotbus.supervision.jobs.job import TrackedJob
    from sotbus.wire.resolve.directory import RegisteredSession

LISTED = 3
"""Maximum number of jobs that a row describes. The others are only counted."""


class JobsBySession:
    """A snapshot of the unfinished jobs, by the session that started each and the one that will get its notice.

    :param current: returns the ID of the conversation that now stands for a session, such as after ``/clear``.
    """

    def __init__(self, jobs: Iterable[TrackedJob], current: Callable[[str], str]) -> None:
        current = cache(current)
        self._jobs = list(jobs)
        self._started: defaultdict[str, dict[int, TrackedJob]] = defaultdict(dict)
        self._awaited: defaultdict[str, dict[int, TrackedJob]] = defaultdict(dict)
        for job in self._jobs:
            for by_name, name in ((self._started, job.owner), (self._awaited, job.recipient)):
                if name:
                    by_name[current(name)][job.id] = job

    @property
    def names(self) -> set[str]:
        """The session IDs and addresses that have a job."""
        return {*self._started, *self._awaited}

    def awaited_by(self, session: RegisteredSession, node: str) -> list[str]:
        """Return the numbers and names of the first jobs whose results a session will get."""
        row = SessionRow(kind=RecipientKind.INSTANCE, address=f"{session.instance}@{node}", box="", state="")
        row.update(id=str(session.instance), handle=session.handle)
        self.add_to(row, node)
        return [f"#{job.id} {job.name}" for job in row.jobs if job.awaited]

    def give_rest_to(self, name: str, rows: Iterable[SessionRow], node: str) -> bool:
        """Count the jobs that none of these local rows has as started by ``name``. Return whether there are any."""
        names = {each for row in rows for each in _list_names(row, node)}
        shown: set[int] = set()
        for each in names & self.names:
            shown.update(self._awaited.get(each, ()), self._started.get(each, ()))
        rest = {job.id: job for job in self._jobs if job.id not in shown}
        self._started[name].update(rest)
        return bool(rest)

    def add_to(self, row: SessionRow, node: str, most: int = LISTED) -> None:
        """Add a local row's jobs to it: first those that it awaits, and otherwise the oldest first."""
        names = _list_names(row, node)
        awaited, started = (
            {number: job for name in names for number, job in by_name.get(name, {}).items()}
            for by_name in (self._awaited, self._started)
        )
        if jobs := awaited | started:
            first = sorted(jobs, key=lambda number: (number not in awaited, number))[:most]
            row["jobs"] = [_summary(jobs[number], number in awaited) for number in first]
            row.update(job_count=len(jobs), awaited_count=len(awaited))


def _list_names(row: SessionRow, node: str) -> tuple[str, ...]:
    """Return the names under which a job may have a local row as its owner or recipient."""
    return (row.id, row.address, *((f"@{row.handle}", f"{row.handle}@{node}") if row.handle else ()))


def _summary(job: TrackedJob, is_awaited: bool) -> SessionJob:
    found, age_s = describe(job), max(0, int(time.time() - job.started))
    return SessionJob(
        id=job.id, name=found.name, source=found.source, state=found.state, age_s=age_s, awaited=is_awaited
    )
