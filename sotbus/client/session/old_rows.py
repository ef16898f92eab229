"""Finding and removing registry entries that have long been unused, for ``sotbus prune --rows``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sotbus.folder.registry.entry import Entry, age_s

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.client.session.client import Client

    Finder = Callable[[Client, Mapping[str, Any], float], dict[str, int]]


def find(client: Client, agents: Mapping[str, Any], older_s: float, *, services: bool = False) -> dict[str, int]:
    """Return the handles that have not been seen for ``older_s`` seconds, each with its age in seconds.

    Excludes this session's own entry, sessions that still run on this box, and entries without a valid time stamp.

    :param services: include the handles that are marked as services.
    """
    now, session = client.clock(), client.session
    found = {}
    for handle, entry in Entry.items(agents):
        age = age_s(entry.last_seen, now)
        if age is None or age < older_s or entry.is_live(now):
            continue
        if entry.is_service and not services:
            continue
        if not session.recorded_by(entry) and not session.taken_by_another(entry):
            found[handle] = age
    return found


def remove(client: Client, older_s: float, find: Finder = find) -> dict[str, int]:
    """Remove the entries that ``find`` selects under the registry lock, and return them with their ages.

    Mailboxes and cursors are kept.

    *Errors*: registry errors; nothing was removed.
    """
    found: dict[str, int] = {}

    def drop(document: dict[str, Any]) -> bool:
        agents: dict[str, Any] = document["agents"]
        found.update(find(client, agents, older_s))
        for handle in found:
            del agents[handle]
        return bool(found)

    client.registry.update(drop, client.settings.lock_wait_s)
    return found
