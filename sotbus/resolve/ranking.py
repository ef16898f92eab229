"""Who answers to a name or an ID, and which of them comes first. The same ranking holds on one node and over many."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from sotbus.address import Instance, Name
from sotbus.resolve.directory import Directory, Session

INSTANCE, SERVICE, HANDLE, SUBAGENT = "instance", "service", "handle", "subagent"


class Claim(NamedTuple):
    """A recipient that a node lists. One that is neither live nor parked keeps its name and takes no mail."""

    kind: str
    recipient: Instance | Name
    node: str
    live: bool
    parked: bool = False
    label: str = ""
    harness: str = ""


LIVE, PARKED, FORKS = "a live session", "a parked conversation", "only forks are live"
BY_SERVICE, BY_LABEL = "services come first", "no service or handle has the name, so labels count"
LIVE_HANDLE, PARKED_HANDLE, ENDED_HANDLE = "a live handle", "a parked handle", "a handle without a session"


def rank(wanted: Instance | Name, claims: Iterable[Claim]) -> tuple[str, list[Claim]]:
    """The first rule that any claim meets, and all claims that meet it; ``("", [])`` if none does."""
    tiers: dict[str, Callable[[Claim], bool]]
    if isinstance(wanted, Instance):
        tiers = {
            LIVE: lambda one: one.live and one.recipient == wanted,
            PARKED: lambda one: one.parked and one.recipient == wanted,
            FORKS: lambda one: one.live and wanted.fork == 1 and getattr(one.recipient, "uuid", "") == wanted.uuid,
        }
    else:
        tiers = {
            BY_SERVICE: lambda one: one.kind == SERVICE and str(one.recipient).lower() == wanted.text.lower(),
            LIVE_HANDLE: lambda one: one.kind == HANDLE and one.recipient == wanted and one.live,
            PARKED_HANDLE: lambda one: one.kind == HANDLE and one.recipient == wanted and one.parked,
            ENDED_HANDLE: lambda one: one.kind == HANDLE and one.recipient == wanted,
            BY_LABEL: lambda one: one.kind == INSTANCE and one.label == wanted.text and one.live,
        }
    claims = list(claims)
    for rule, meets in tiers.items():
        if found := list(filter(meets, claims)):
            return rule, sorted(found, key=lambda one: (one.node, one.recipient))
    return "", []


def claims_on(wanted: Instance | Name, directory: Directory) -> list[Claim]:
    """The recipients of one node that may answer to a name or an ID."""
    node = directory.node

    def live(sessions: Iterable[Session], label: str = "") -> list[Claim]:
        running = filter(directory.is_live, sessions)
        return [Claim(INSTANCE, one.instance, node, True, False, label, one.harness) for one in running]

    if isinstance(wanted, Instance):
        found = live(directory.sessions.get(wanted.uuid, ()))
        if not found and is_resumable(wanted, directory):  # a conversation with a live fork is not parked
            return [Claim(INSTANCE, wanted, node, live=False, parked=True)]
        return found
    found = live(directory.labels.get(wanted.text, ()), wanted.text)
    if (service := directory.services.get(wanted.text.lower())) is not None:
        found.append(Claim(SERVICE, Name(service.name), node, service.up))
    if (handle := directory.handles.get(wanted.text)) is not None:
        parked = handle.parked or (handle.dead is not None and is_resumable(handle.dead, directory))
        found.append(Claim(HANDLE, wanted, node, handle.live and handle.dead is None, parked))
    return found


def is_resumable(wanted: Instance, directory: Directory) -> bool:
    """Whether mail for a session that is not running may wait for it."""
    seen = [one for one in directory.sessions.get(wanted.uuid, ()) if one.instance == wanted]
    return bool(seen) and wanted.fork == 1 and not seen[-1].ended and seen[-1].harness in directory.parkable
