"""The schedule of further attempts after a turn has failed at a usage limit or an outage (``[wake] retry``).

An attempt is an ordinary wake. :mod:`sotbus.node.failed_turns` begins it, and the wake loop learns of that from the
session's status.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from sotbus.comm.session.budget import pause_reason
from sotbus.comm.session.record import BLOCKED
from sotbus.comm.session.status import LIMIT, OUTAGE

if TYPE_CHECKING:
    from sotbus.comm.session.status import Facts, Failure
    from sotbus.node.store.store import Store

DELAYS_S = (120.0, 240.0, 480.0, 960.0, 1800.0)
"""Seconds from a failed turn to the next attempt, by the number of attempts so far. The last delay repeats."""

AFTER_RESET_S = 120.0
"""Seconds from the reset of a limit to the attempt. The service's clock may be behind this box's."""

GIVE_UP_S = 12 * 3600.0
"""Seconds after the first failed turn from which no attempt begins."""

STAGGER_S = 4.0
"""Minimum seconds between the attempts of two sessions. They usually share an account, and so fail together."""

CAUSES = {LIMIT: "a usage limit", OUTAGE: "an outage of the model's service"}
"""The kinds of failure that may pass by themselves."""


class Run(NamedTuple):
    """The node's progress with one session's run of failed turns. Times are in seconds since the epoch.

    :param since: when the first turn failed, which identifies the run.
    :param failed_at: when the last failed turn that the node has seen ended.
    :param attempts: how many attempts have begun, the last one at ``attempted_at``.
    :param notice: the number of the notice for the agent, or 0.
    """

    since: float
    failed_at: float = 0.0
    attempts: int = 0
    attempted_at: float = 0.0
    notice: int = 0


class Attempts:
    """The stored :class:`Run` of each session, by its wake key, and the schedule of its attempts.

    :param is_on: the config's ``wake.retry``.
    """

    def __init__(self, is_on: bool) -> None:
        self.is_on = is_on
        self.runs: dict[str, Run] = {}

    def load(self, store: Store) -> None:
        """Load the runs. *Errors*: StoreError."""
        rows = store.read(f"SELECT session, {', '.join(Run._fields)} FROM failed_turns")
        self.runs = {key: Run(*values) for key, *values in rows}

    def find(self, key: str, failure: Failure) -> Run:
        run = self.runs.get(key)
        return run if run is not None and run.since == failure.since else Run(failure.since)

    def due_at(self, key: str, facts: Facts, now: float) -> float:
        """Return the time from which the next attempt may begin, or 0 if there will be none. No I/O."""
        if (failure := facts.failure) is None or not self._may_retry(failure, facts):
            return 0.0
        run = self.find(key, failure)
        last_at, due_at = max(failure.at, run.attempted_at), failure.resets_at + AFTER_RESET_S
        if not failure.resets_at or due_at <= last_at:
            due_at = last_at + DELAYS_S[min(run.attempts, len(DELAYS_S) - 1)]
        return due_at if max(due_at, now) < failure.since + GIVE_UP_S else 0.0

    def retry_at(self, key: str, facts: Facts, now: float) -> float:
        """Return ``Facts.retry_at``: when the current attempt began, or else when the next will, or 0. No I/O.

        The time is in the past only once the node has begun the attempt, so that nothing else can.
        """
        if (failure := facts.failure) is None or not self._may_retry(failure, facts):
            return 0.0
        due_at, attempted_at = self.due_at(key, facts, now), self.find(key, failure).attempted_at
        if attempted_at > failure.at and (due_at or now < attempted_at + DELAYS_S[-1]):  # the last one has no due_at
            return attempted_at
        return due_at and max(due_at, now + STAGGER_S)

    def _may_retry(self, failure: Failure, facts: Facts) -> bool:
        record = facts.record
        if not self.is_on or failure.kind not in CAUSES or record is None or not record.interactive:
            return False
        has_dialog = record.activity == BLOCKED if facts.has_dialog is None else facts.has_dialog
        return not (failure.continues or failure.is_cancelled or has_dialog or pause_reason(record, facts.budget))
