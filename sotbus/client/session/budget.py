"""The words for a pause, and the mail that passes one. This module does no I/O.

A session's budget and pause are in its record; see :class:`~sotbus.client.session.record_parts.WakeBudget`.
"""

from __future__ import annotations

from sotbus.client.session.record_parts import REFILL_S
from sotbus.client.session.states import PauseReason
from sotbus.wire.stored_message import StoredMessage

PAUSE_REASONS: dict[str, str] = {
    PauseReason.SPENT: "paused, because its wake budget ran out",
    PauseReason.MANUAL: "paused by its user",
}


def how_to_resume(name: str) -> str:
    """Return the remedy for a pause, for the person."""
    return f"type into it, or run 'sotbus resume {name}'"


def passes_pause(stored: StoredMessage, reason: PauseReason | str) -> bool:
    """Check whether a message may wake a session that is paused for this reason.

    The person's mail always may. Unless the pause is manual, so may the notice of a job that the session itself started
    at least ``REFILL_S`` earlier. A quicker job has not earned its wake, and could be run again for ever.
    """
    notice = stored.notice
    if reason == PauseReason.SPENT and notice is not None and not stored.is_forwarded:
        took_s = notice.get("tracked_s")
        return notice.get("own") is True and isinstance(took_s, (int, float)) and took_s >= REFILL_S
    return stored.is_from_person
