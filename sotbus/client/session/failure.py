"""Runs of failed turns: how one begins, continues and ends. This module does no I/O.

A session's record holds its run as of ``turns_at``. Some events fire no hook, so the node adds the later ones from the
agent program's transcript, and the next hook stores them.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import TYPE_CHECKING

from sotbus.client.session.states import FailureKind, OwnRetry
from sotbus.client.session.status import FAILURES, TurnFailure
from sotbus.wire.activity import Activity

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.client.session.record import Record
    from sotbus.client.session.record_parts import FailedTurnRun


class Recovery(StrEnum):
    """The kinds of event that end a run of failed turns."""

    OUTPUT = "output"
    ENDED = "ended"


ERRORS = {
    "limit": FailureKind.LIMIT,
    "outage": FailureKind.OUTAGE,
    "login": FailureKind.LOGIN,
    "other": FailureKind.FAILED,
}
"""The obstacle for each kind of error that a plugin may report."""

RECOVERIES = tuple(Recovery)

KINDS = (*ERRORS, *RECOVERIES, OwnRetry.WAITING, OwnRetry.CANCELLED, OwnRetry.STOPPED)

OVERDUE_S = 600.0
"""Seconds after a limit's reset from which an agent program is no longer expected to continue by itself."""

MAX_RESET_S = 400 * 86_400
"""A reset further away than this is taken for a wrong value, such as one in milliseconds."""

MAX_TIME = 1e11
"""No valid time is later. A record may come from a container, and so hold any number."""


@dataclass(unsafe_hash=True, slots=True)
class TurnEvent:
    """An event in a conversation's transcript. It holds no text, because an error's text may contain a key.

    :param kind: ``output`` for a response of the model; ``ended`` for a turn that ended without an error, also by an
        interrupt; ``limit``, ``outage``, ``login`` (also billing) or ``other`` for one that failed. ``waiting`` if the
        agent program has begun to wait for a limit's reset in order to continue by itself, ``cancelled`` if the person
        has ended that wait, and ``stopped`` if the program has. The node does not retry the turn after ``waiting`` or
        ``cancelled``.
    :param at: the time of the event, in seconds since the epoch.
    :param resets_at: for ``limit``, when it resets; 0 if that is unknown.

    *Errors*: ValueError for any other kind; TypeError if a time is not a number.
    """

    kind: str
    at: float
    resets_at: float = 0.0

    def __post_init__(self) -> None:
        if self.kind not in KINDS:
            raise ValueError(f"the kind of a TurnEvent must be one of {', '.join(KINDS)}")
        self.at += 0.0  # unlike float(), this refuses a string
        self.resets_at += 0.0


def recorded_failure(record: Record | None) -> TurnFailure | None:
    """Return the run of failed turns in a session's record, or None if there is none."""
    if record is None:
        return None
    run = record.failure
    if run.kind not in FAILURES or not 0 < run.since <= run.at < MAX_TIME:
        return None
    resets_at = run.resets_at if 0 < run.resets_at - run.at < MAX_RESET_S else 0.0
    failure = TurnFailure(run.kind, run.since, run.at, resets_at)
    failure.had_output = run.has_work
    failure.continues = run.own_retry == OwnRetry.WAITING
    failure.is_cancelled = run.own_retry == OwnRetry.CANCELLED
    return failure


def find_failure(
    record: Record, events: Iterable[TurnEvent], now: float, *, is_busy: bool | None
) -> TurnFailure | None:
    """Return a session's run of failed turns, or None if there is none.

    :param events: those of its transcript, newest first. Only the new ones are read.
    :param is_busy: whether the agent program's own files showed a turn, after the record was read.
    """
    record = replace(record, failure=replace(record.failure))  # the caller's record stays as it is
    catch_up(record.failure, events)
    if (failure := recorded_failure(record)) is None or (is_busy is False and is_in_attempt(record)):
        return None  # the attempt has ended without an error or a hook, as by Esc
    failure.continues &= now < (failure.resets_at or failure.at) + OVERDUE_S
    return failure


def is_in_attempt(record: Record) -> bool:
    """Check whether a turn has begun since the last failed one, and nothing has reported its end."""
    return record.turn.activity == Activity.WORKING and record.turn.active_at > record.failure.at


def catch_up(run: FailedTurnRun, events: Iterable[TurnEvent]) -> bool:
    """Add a transcript's new events to a run, and return whether a turn has failed among them.

    :param events: newest first. None is read beyond the first that ends a run.
    """
    new = []
    for event in events:
        if not run.turns_at < event.at < MAX_TIME:
            break
        new.append(event)
        if event.kind in RECOVERIES:
            break
    for event in reversed(new):
        add_event(run, event)
    return any(event.kind in ERRORS for event in new)


def add_event(run: FailedTurnRun, event: TurnEvent) -> None:
    """Update a run of failed turns with one event."""
    if event.kind in RECOVERIES:
        run.end(event.at, has_work=event.kind == Recovery.OUTPUT)
    elif event.kind in ERRORS:
        run.add_error(ERRORS[event.kind], event.at, event.resets_at)
    else:
        run.note_own_retry(OwnRetry(event.kind), event.at)
