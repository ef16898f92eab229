"""A session's wake budget and pause, which stop agents from waking each other for ever. This module does no I/O.

Each wake, extended turn, and text shown during a turn costs one unit. Hooks extend turns even while no node runs,
so the budget is kept in the session's record file, where both the hooks and the node change it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.wire.message import is_from_node, is_from_person

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.client.session.record import Record

REFILL_S = 180.0
"""Seconds after which one spent unit comes back."""

SPENT, MANUAL = "budget", "manual"
"""The reasons for a pause: the budget has run out, or the person ran ``sotbus pause``."""

PAUSE_REASONS = {SPENT: "paused, because its wake budget ran out", MANUAL: "paused by its user"}


def how_to_resume(name: str) -> str:
    """Return the remedy for a pause, for the person."""
    return f"type into it, or run 'sotbus resume {name}'"


def pause_reason(record: Record | None, size: int) -> str:
    """Return ``SPENT`` or ``MANUAL`` if a session is paused, and otherwise ``""``.

    :param size: the config's ``wake.budget``. Turning the budget off ends the pauses that it caused.
    """
    return "" if record is None or (record.paused == SPENT and not size) else record.paused


def spend(record: Record, size: int, now_s: float) -> None:
    """Spend one unit of a session's budget, and pause the session if no whole unit is left.

    Nothing is spent if ``size`` is 0, if the session is paused already, or if its hooks cannot tell when the person
    types, since the pause could then never end by itself.
    """
    if not size or record.paused or not record.sees_person:
        return
    refilled = max(0.0, now_s - record.spent_at) / REFILL_S
    record.spent, record.spent_at = max(0.0, record.spent - refilled) + 1, now_s
    if record.spent > size - 1:
        record.paused, record.paused_at = SPENT, now_s


def refund(record: Record, woken_at: float) -> None:
    """Give back the unit of the wake at this time, which the model never answered, and end a pause that it caused."""
    if record.spent_at >= woken_at:  # otherwise that wake was not charged
        record.spent = max(0.0, record.spent - 1)
        if record.paused == SPENT:
            record.paused, record.paused_at = "", 0.0


def pause(record: Record, now_s: float) -> None:
    """Pause a session at the person's request."""
    if record.paused != MANUAL:
        record.paused, record.paused_at = MANUAL, now_s


def resume(record: Record) -> None:
    """End a session's pause and restore its whole budget, because the person typed into it or resumed it."""
    record.paused, record.paused_at, record.spent, record.spent_at = "", 0.0, 0.0, 0.0


def passes_pause(fields: Mapping[str, object], reason: str) -> bool:
    """Check whether a message may wake a session that is paused for this reason.

    The person's mail always may. Unless the pause is manual, so may the notice of a job that the session itself started
    at least ``REFILL_S`` earlier. A quicker job has not earned its wake, and could be run again for ever.

    :param fields: the message's ``sotbus`` object.
    """
    notice = fields.get("notice")
    if reason == SPENT and is_from_node(fields) and "via" not in fields and isinstance(notice, dict):
        took_s = notice.get("tracked_s")
        return notice.get("own") is True and isinstance(took_s, (int, float)) and took_s >= REFILL_S
    return is_from_person(fields)
