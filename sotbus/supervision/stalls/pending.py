"""The work whose outcome has not reached a session's mailbox yet: jobs, questions and unfiled notices."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection

    from sotbus.state.sessions.successors import Successors
    from sotbus.supervision.expect.table import ExpectationTable
    from sotbus.supervision.jobs.table import JobTable
    from sotbus.supervision.notices import Notices


class PendingWork:
    """A view, by session, of the tables that hold such work. Its methods block."""

    def __init__(self, successors: Successors, jobs: JobTable, expected: ExpectationTable, notices: Notices) -> None:
        self._successors = successors
        self._jobs = jobs
        self._expected = expected
        self._notices = notices

    def count_open(self) -> defaultdict[str, Counter[str]]:
        """Count the unfinished jobs and the open expectations, by session ID and then by noun.

        The work of a replaced conversation counts for its successor.
        """
        jobs = Counter(job.recipient for job in self._jobs.outstanding())
        expectations = list(self._expected.open.values())  # a copy, because another thread changes the table
        # A subagent's ID is "SESSION/AGENT". Its questions count for its session.
        questions = Counter(expectation.asker.partition("/")[0] for expectation in expectations)

        by_session: defaultdict[str, Counter[str]] = defaultdict(Counter)
        for name, count in jobs.items():
            by_session[self._successors.current(name)]["unfinished job"] += count
        for name, count in questions.items():
            by_session[self._successors.current(name)]["open question"] += count
        return by_session

    def awaiting_notice(self) -> Collection[str]:
        """Return the IDs of the sessions for which a notice is stored, but not filed yet. *Errors*: StoreError."""
        return self._notices.pending_targets()
