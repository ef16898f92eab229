"""The facts about an agent session that has stopped running, from its last record and its agent program's files."""

from __future__ import annotations

from sotbus.comm.session.record import BLOCKED, WORKING
from sotbus.comm.session.status import CLOSED, DIED, ENDED, Ending
from sotbus.machine import harnesses

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.session.record import Record


def find_ending(record: Record, found_at: float, *, is_local: bool) -> Ending:
    """Work out how the session of a record ended. The caller knows that it is not running.

    :param found_at: when that was found out. It is the time of an ending that no hook reported.
    :param is_local: false for a session of a container or another box, whose paths are not opened.
    """
    at = min(record.since, found_at) if record.ended else found_at
    is_in_turn = record.activity in (WORKING, BLOCKED)
    if record.closed or (not record.interactive and (record.ended or not is_in_turn)):
        return Ending(CLOSED, at)
    kind = harnesses.named(record.harness)
    if is_in_turn and is_local and kind is not None and record.transcript:  # no hook reports Esc in some agents
        is_in_turn = kind.harness.was_busy(record.transcript, record.pid) is not False
    has_died = not record.ended and bool(record.activity) and kind is not None and kind.harness.reports_exit
    return Ending(DIED if has_died else ENDED, at, was_in_turn=is_in_turn, was_woken=is_in_turn and record.woken)


def can_resume(harness: str) -> bool:
    """Check whether ``sotbus spawn --resume`` supports an agent program."""
    kind = harnesses.named(harness)
    return kind is not None and kind.harness.can_resume
