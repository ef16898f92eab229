"""The ``status`` field of results, which names a session's obstacle (docs/why-no-answer.md)."""

from __future__ import annotations

from sotbus.client.session.status import OBSTACLES, Status
from sotbus.wire.results import SessionStatus

LATEST_S = 4e9
"""The latest time that is accepted from another node, in seconds since the epoch. Later ones cannot be formatted."""


def add_status(result: dict[str, object], status: Status, name: str = "") -> None:
    """Set a result's ``status`` field if the session has an obstacle.

    :param name: the session's name in the commands of this box, for the remedy; ``""`` to give none.
    """
    if not status.obstacle:
        return
    found = SessionStatus(obstacle=status.obstacle, text=status.sentence())
    times = {"since": status.since, "resets_at": status.resets_at, "retry_at": status.retry_at}
    times["sleeps_until"] = status.sleeps_until
    found.update({key: at for key, at in times.items() if at})
    if name:
        found["remedy"] = status.remedy(name)
    if status.has_menu:
        found["menu"] = True
    if status.needs_terminal:
        found["needs_terminal"] = True
    result["status"] = found


def read_status(doing: str, found: SessionStatus | None) -> Status:
    """Rebuild a status from a result that may come from another node. Its texts and unknown obstacles are ignored."""
    if found is None or found.obstacle not in OBSTACLES:
        return Status(doing)
    status = Status(doing, found.obstacle, _valid_time(found.since))
    status.resets_at = _valid_time(found.resets_at)
    status.retry_at = _valid_time(found.retry_at)
    status.sleeps_until = _valid_time(found.sleeps_until)
    status.has_menu = found.menu
    if found.needs_terminal:
        status.person_wakes = False
    return status


def _valid_time(at: float) -> float:
    return at if 0 < at < LATEST_S else 0.0
