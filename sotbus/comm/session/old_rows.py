"""Registry rows that nobody has used for days: which ones they are, and their removal."""

from __future__ import annotations

from sotbus.comm.registry.entry import Entry, age_s

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

    from sotbus.comm.session.client import Client

    Finder = Callable[[Client, Mapping[str, Any], float], dict[str, int]]


def find(client: Client, agents: Mapping[str, Any], older_s: float) -> dict[str, int]:
    """The rows not seen for ``older_s`` seconds, each with its age in seconds.

    Without this session's own row, those whose session still runs on this box, and those without a readable time.
    """
    now, session = client.clock(), client.session
    found = {}
    for handle, entry in Entry.items(agents):
        age = age_s(entry.last_seen, now)
        if age is None or age < older_s or entry.is_live(now):
            continue
        if not session.recorded_by(entry) and not session.taken_by_another(entry):
            found[handle] = age
    return found


def remove(client: Client, older_s: float, find: Finder = find) -> dict[str, int]:
    """Remove in one registry write what ``find`` finds then; mailboxes and cursors stay.

    *Errors*: the registry's; nothing was removed.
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
