"""The schedule of further attempts after a turn has failed at a usage limit or an outage (``[wake] retry``).

An attempt is an ordinary wake. :mod:`sotbus.supervision.failed_turns` begins it, and the wake loop learns of that from
the session's status.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from sotbus.client.session.states import FailureKind
from sotbus.wire.activity import Activity

if TYPE_CHECKING:
    from sotbus.client.session.status import Facts, TurnFailure
    from sotbus.state.store.store import Store

DELAYS_S = (120.0, 240.0, 480.0, 960.0, 1800.0)
"""Seconds from a failed turn to the next attempt, by the number of attempts so far. The last delay repeats."""

AFTER_RESET_S = 120.0
"""Seconds from the reset of a limit to the attempt. The service's clock may be behind this box's."""

GIVE_UP_S = 12 * 3600.0
"""Seconds after the first failed turn from which no attempt begins."""

STAGGER_S = 4.0
"""Minimum seconds between the attempts of two sessions. They usually share an account, and so fail together."""

CAUSES = {FailureKind.LIMIT: "a usage limit", FailureKind.OUTAGE: "an outage of the model's service"}
"""The kinds of failure that may pass by themselves."""


class RetryRun(NamedTuple):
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


class RetryAttempts:
    """The stored :class:`RetryRun` of each session, by its wake key, and the schedule of its attempts.

    :param is_on: the config's ``wake.retry``.
    """

    def __init__(self, is_on: bool) -> None:
        self.is_on = is_on
        self.runs: dict[str, RetryRun] = {}

    def load(self, store: Store) -> None:
        """Load the runs. *Errors*: StoreError."""
        rows = store.read(f"SELECT session, {', '.join(RetryRun._fields)} FROM failed_turns")
        self.runs = {key: RetryRun(*values) for key, *values in rows}

    def find(self, key: str, failure: TurnFailure) -> RetryRun:
        """Return the stored run to which a session's failure belongs, or else a new run, which is not stored."""
        run = self.runs.get(key)
        if run is not None and run.since == failure.since:
            return run
        return RetryRun(since=failure.since)

    def due_at(self, key: str, facts: Facts, now: float) -> float:
        """Return the time from which the next attempt may begin, or 0 if there will be none. No I/O."""
        failure = facts.failure
        if failure is None or not self._may_retry(failure, facts):
            return 0.0
        run = self.find(key, failure)
        last_tried_at = max(failure.at, run.attempted_at)
        after_reset_at = failure.resets_at + AFTER_RESET_S
        awaits_reset = bool(failure.resets_at) and after_reset_at > last_tried_at
        if awaits_reset:
            due_at = after_reset_at
        else:
            delay_s = DELAYS_S[min(run.attempts, len(DELAYS_S) - 1)]
            due_at = last_tried_at + delay_s
        give_up_at = failure.since + GIVE_UP_S
        if max(due_at, now) < give_up_at:
            return due_at
        return 0.0

    def retry_at(self, key: str, facts: Facts, now: float) -> float:
        """Return ``Facts.retry_at``: when the current attempt began, or else when the next will, or 0. No I/O.

        The time is in the past only once the node has begun the attempt, so that nothing else can.
        """
        failure = facts.failure
        if failure is None or not self._may_retry(failure, facts):
            return 0.0
        due_at = self.due_at(key, facts, now)
        attempted_at = self.find(key, failure).attempted_at
        has_begun = attempted_at > failure.at
        # The last attempt has no successor, and stays current for the longest delay.
        is_current = bool(due_at) or now < attempted_at + DELAYS_S[-1]
        if has_begun and is_current:
            return attempted_at
        if not due_at:
            return 0.0
        return max(due_at, now + STAGGER_S)

    def _may_retry(self, failure: TurnFailure, facts: Facts) -> bool:
        """Check whether the config, the kind of failure and the session's state allow further attempts."""
        if not self.is_on or failure.kind not in CAUSES:
            return False
        record = facts.record
        if record is None or not record.interactive:
            return False
        if failure.continues or failure.is_cancelled:
            return False
        has_dialog = facts.has_dialog
        if has_dialog is None:  # the agent program's own files do not say
            has_dialog = record.turn.activity == Activity.BLOCKED
        if has_dialog:
            return False
        return not record.budget.pause_reason(facts.budget)
