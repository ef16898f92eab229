"""The mark that makes a program's handle a service (docs/adr/0025-services.md).

The mark is part of the handle's registry entry, so all boxes of a comm folder see it. A program's next run under that
name keeps it. Any other join replaces the entry, and so removes it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sotbus.client.session.status import ServiceRun
from sotbus.errors import Conflict
from sotbus.folder.registry.entry import Entry, age_s
from sotbus.package import __version__
from sotbus.wire.message import shown, stamp

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Mapping

    from sotbus.client.session.client import Client
    from sotbus.folder.registry.entry import Observer


def service_subject(name: str) -> str:
    """Return the subject of the stalls of a service, whether it is marked or registered."""
    return f"service {name.lower()}"


def is_marked(client: Client, handle: str) -> bool:
    """Check whether a handle is a service. *Errors*: RegistryUnreadable."""
    entry = client.registry.find(handle)
    return entry is not None and entry.is_service


def is_up(entry: Entry, observer: Observer, now_s: float | None = None) -> bool:
    """Check whether a marked handle is being served. If its process cannot be seen from here, ``last_seen`` decides."""
    if entry.service_ended:
        return False
    is_alive = entry.is_alive(observer)
    return entry.is_live(now_s) if is_alive is None else is_alive


def read_run(entry: Entry, observer: Observer, now_s: float) -> ServiceRun | None:
    """Return what a handle's entry says about its service, or None if it is not marked."""
    if not entry.is_service:
        return None
    runs = is_up(entry, observer, now_s)
    age = age_s(entry.joined if runs else entry.service_ended or entry.last_seen, now_s)
    return ServiceRun(
        is_up=runs, changed_at=0.0 if age is None else now_s // 1 - max(0, age), is_paused=entry.is_paused
    )


def is_served_elsewhere(entry: Entry, host: str) -> bool:
    """Check whether a handle is being served on another host of the comm folder."""
    return entry.is_service and not entry.is_on(host) and not entry.service_ended and entry.is_live()


def inherit(client: Client, earlier: Entry, now: str) -> dict[str, Any]:
    """Return the fields of a named program's new entry, given the one that it replaces.

    A service is down until the program serves, unless another bus of the same process is serving it. It stays paused.
    """
    entry = Entry({"release": __version__})
    is_same_run = client.session.recorded_by(earlier)
    entry.is_paused = earlier.is_paused and (earlier.is_service or is_same_run)
    if earlier.is_service:
        entry.fields["service"] = True
        if earlier.service_ended or not is_same_run:
            entry.service_ended = earlier.service_ended or now
    return entry.fields


def update(client: Client, handle: str, is_serving: Callable[[], bool]) -> None:
    """Mark the caller's handle as a service that is up, or record that it is no longer served.

    :param is_serving: is asked again under the registry's lock, since another bus of this process may write too.

    *Errors*: RegistryUnreadable, RegistryWriteFailed.
    """
    now = stamp(client.clock())

    def change(entry: Entry) -> bool:
        is_marked_up = entry.is_service and not entry.service_ended
        if not client.session.recorded_by(entry) or is_serving() == is_marked_up:
            return False
        if is_marked_up:
            entry.last_seen = now
            entry.service_ended = now
        else:
            entry.fields["service"] = True
            entry.remove("service_ended")
        return True

    entry = client.registry.find(handle)
    if entry is not None and change(entry.copy()):
        client.registry.edit(handle, change, client.settings.lock_wait_s)


def find_dead(agents: Mapping[str, Any], observer: Observer) -> frozenset[str]:
    """Return the services of the observer's box that have exited without recording their end."""
    unended = ((handle, entry) for handle, entry in Entry.items(agents) if entry.is_service and not entry.service_ended)
    return frozenset(handle for handle, entry in unended if entry.is_alive(observer) is False)


def record_deaths(client: Client, observer: Observer, just_seen: Container[str], bound_s: float) -> None:
    """Record the end of the services that :func:`find_dead` finds. *Errors*: RegistryWriteFailed.

    :param just_seen: the handles that were running a moment ago. The others have ended when they were last seen.
    """
    now = stamp(client.clock())

    def change(document: dict[str, Any]) -> bool:
        dead = find_dead(document["agents"], observer)
        for handle in dead:
            entry = Entry.find_or_empty(document["agents"], handle)
            if handle in just_seen or not entry.last_seen:
                entry.last_seen = now
            entry.service_ended = entry.last_seen
        return bool(dead)

    client.registry.update(change, bound_s)


def release(client: Client, handle: str) -> bool:
    """Remove a handle's mark, and return whether it had one.

    *Errors*: Conflict if the service is running; RegistryWriteFailed.
    """

    def change(entry: Entry) -> bool:
        if not entry.is_service:
            return False
        if is_up(entry, client.session, client.clock()):
            raise Conflict(
                f"the service {handle} is still running ({entry.describe_process()} on {shown(entry.host)})",
                hint="stop that process first",
            )
        entry.remove("service", "service_ended")
        entry.is_paused = False
        return True

    return is_marked(client, handle) and client.registry.edit(handle, change, client.settings.lock_wait_s)
