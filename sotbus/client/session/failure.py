"""Runs of failed turns: how one begins, continues and ends. This module does no I/O.

A session's record holds its run as of ``turns_at``. Some events fire no hook, so the node adds the later ones from the
agent program's transcript, and the next hook stores them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.record import WORKING
from sotbus.client.session.status import FAILED, FAILURES, LIMIT, LOGIN, OUTAGE, Failure

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.client.session.record import Record

ERRORS = {"limit": LIMIT, "outage": OUTAGE, "login": LOGIN, "other": FAILED}
"""The obstacle for each kind of error that a plugin may report."""

OUTPUT, ENDED = "output", "ended"
WAITING, CANCELLED, STOPPED = WAITS = ("waiting", "cancelled", "stopped")

KINDS = (*ERRORS, OUTPUT, ENDED, *WAITS)

OVERDUE_S = 600.0
"""Seconds after a limit's reset from which an agent program is no longer expected to continue by itself."""

MAX_RESET_S = 400 * 86_400
"""A reset further away than this is taken for a wrong value, such as one in milliseconds."""

MAX_TIME = 1e11
"""No valid time is later. A record may come from a container, and so hold any number."""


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

    __slots__ = ("at", "kind", "resets_at")

    def __init__(self, kind: str, at: float, resets_at: float = 0.0) -> None:
        if kind not in KINDS:
            raise ValueError(f"the kind of a TurnEvent must be one of {', '.join(KINDS)}")
        self.kind, self.at, self.resets_at = kind, at + 0.0, resets_at + 0.0

    def __repr__(self) -> str:
        return f"TurnEvent({self.kind!r}, {self.at}, {self.resets_at})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TurnEvent) and repr(self) == repr(other)

    def __hash__(self) -> int:
        return hash(repr(self))


def recorded_failure(record: Record | None) -> Failure | None:
    """Return the run of failed turns in a session's record, or None if there is none."""
    if record is None or record.failure not in FAILURES or not 0 < record.failed_since <= record.failed_at < MAX_TIME:
        return None
    resets_at = record.resets_at if 0 < record.resets_at - record.failed_at < MAX_RESET_S else 0.0
    failure = Failure(record.failure, record.failed_since, record.failed_at, resets_at)
    failure.had_output = record.has_work
    failure.continues, failure.is_cancelled = record.own_retry == WAITING, record.own_retry == CANCELLED
    return failure


def find_failure(record: Record, events: Iterable[TurnEvent], now: float, *, is_busy: bool | None) -> Failure | None:
    """Return a session's run of failed turns, or None if there is none.

    :param events: those of its transcript, newest first. Only the new ones are read.
    :param is_busy: whether the agent program's own files showed a turn, after the record was read.
    """
    record = record.copy()
    catch_up(record, events)
    if (failure := recorded_failure(record)) is None or (is_busy is False and is_in_attempt(record)):
        return None  # the attempt has ended without an error or a hook, as by Esc
    failure.continues &= now < (failure.resets_at or failure.at) + OVERDUE_S
    return failure


def is_in_attempt(record: Record) -> bool:
    """Check whether a turn has begun since the last failed one, and nothing has reported its end."""
    return record.activity == WORKING and record.active_at > record.failed_at


def catch_up(record: Record, events: Iterable[TurnEvent]) -> bool:
    """Add a transcript's new events to a record, and return whether a turn has failed among them.

    :param events: newest first. None is read beyond the first that ends a run.
    """
    new = []
    for event in events:
        if not record.turns_at < event.at < MAX_TIME:
            break
        new.append(event)
        if event.kind in (OUTPUT, ENDED):
            break
    for event in reversed(new):
        add_event(record, event)
    return any(event.kind in ERRORS for event in new)


def add_event(record: Record, event: TurnEvent) -> None:
    """Update the run of failed turns in a record."""
    if event.kind in (OUTPUT, ENDED):
        record.end_failure(event.at, has_work=event.kind == OUTPUT)
    elif event.kind in ERRORS:
        # If the clock was set back, the run must keep its beginning, and each failure still needs a time of its own.
        at = max(event.at, record.failed_at + 0.001) if record.failure else event.at
        record.failed_since = min(record.failed_since, at) if record.failure else at
        record.failure, record.failed_at = ERRORS[event.kind], at
        record.resets_at = event.resets_at if record.failure == LIMIT else 0.0
        if record.own_retry == WAITING and not record.resets_at:  # at another limit it goes on waiting, silently
            record.own_retry = ""
    elif record.failure and (event.kind, record.own_retry) != (STOPPED, CANCELLED):
        record.own_retry = event.kind
    record.turns_at = event.at
