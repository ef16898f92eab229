"""Filtering of the registry's handles by status and name, for ``sotbus list`` and ``Bus.list``."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Any

from sotbus.errors import BadRequest
from sotbus.folder.registry.entry import Entry
from sotbus.machine.text import quoted

if TYPE_CHECKING:
    from collections.abc import Mapping


class HandleStatus(StrEnum):
    """The statuses by which handles can be filtered."""

    LIVE = "live"
    STALE = "stale"
    ALL = "all"


STATUSES = tuple(HandleStatus)


def select(agents: Mapping[str, Any], now_s: float, status: str, name: str) -> tuple[list[str], int]:
    """Return the handles that match a status and a name, live ones first.

    The second result counts the handles that match the name but not the status.

    :param name: a substring of the handle or of its project's name; case is ignored.

    *Errors*: BadRequest for an unknown status.
    """
    if status and status not in STATUSES:
        raise BadRequest(f"unknown status {quoted(status)}", hint=f"use one of: {', '.join(STATUSES)}")
    wanted = name.removeprefix("@").casefold()
    found: dict[str, list[str]] = {HandleStatus.LIVE: [], HandleStatus.STALE: []}
    for handle in agents:
        entry = Entry.find_or_empty(agents, handle)
        if wanted in handle.casefold() or wanted in entry.repo.casefold():
            found[HandleStatus.LIVE if entry.is_live(now_s) else HandleStatus.STALE].append(handle)
    everybody = found[HandleStatus.LIVE] + found[HandleStatus.STALE]
    selected = found.get(status, everybody)
    return selected, len(everybody) - len(selected)
