"""Who answers to a name or an ID, and which of them comes first. The same ranking holds on one node and over many."""

from __future__ import annotations

from collections.abc import Iterable

from sotbus.address import Instance, Name
from sotbus.resolve.directory import HANDLE, INSTANCE, SERVICE, Claim, Directory, RegisteredSession

LIVE, PARKED, FORKS = "a live session", "a parked conversation", "only forks are live"
BY_SERVICE, BY_LABEL = "services come first", "a label, since no service or handle matches"
LIVE_HANDLE, PARKED_HANDLE, ENDED_HANDLE = "a live handle", "a parked handle", "a handle without a session"


_RULES = (LIVE, PARKED, FORKS, BY_SERVICE, LIVE_HANDLE, PARKED_HANDLE, ENDED_HANDLE, BY_LABEL)
"""In order of precedence."""


def rank(wanted: Instance | Name, claims: Iterable[Claim]) -> tuple[str, list[Claim]]:
    """The first rule that any claim meets, and all claims that meet it; ``("", [])`` if none does."""
    by_rule: dict[str, list[Claim]] = {}
    for claim in claims:
        by_rule.setdefault(_rule(wanted, claim), []).append(claim)
    for rule in _RULES:
        if found := by_rule.get(rule):
            return rule, sorted(found, key=lambda one: (one.node, one.recipient)) if len(found) > 1 else found
    return "", []


def _rule(wanted: Instance | Name, claim: Claim) -> str:
    """The rule by which a claim answers to a name or an ID; ``""`` if it does not."""
    recipient = claim.recipient
    if isinstance(wanted, Instance):
        if recipient == wanted:
            return LIVE if claim.live else PARKED if claim.parked else ""
        is_fork = isinstance(recipient, Instance) and recipient.uuid == wanted.uuid and wanted.fork == 1
        return FORKS if is_fork and claim.live else ""
    if claim.kind == SERVICE and str(recipient).lower() == wanted.text.lower():
        return BY_SERVICE
    if claim.kind == HANDLE and recipient == wanted:
        return LIVE_HANDLE if claim.live else PARKED_HANDLE if claim.parked else ENDED_HANDLE
    return BY_LABEL if claim.kind == INSTANCE and claim.label == wanted.text and claim.live else ""


def claims_on(wanted: Instance | Name, directory: Directory) -> list[Claim]:
    """The recipients of one node that may answer to a name or an ID."""
    node = directory.node

    def live(sessions: Iterable[RegisteredSession], label: str = "") -> list[Claim]:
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
        is_parked = handle.dead is not None and is_resumable(handle.dead, directory)
        found.append(handle._replace(parked=True) if is_parked else handle)
    return found


def is_resumable(wanted: Instance, directory: Directory) -> bool:
    """Whether mail for a session that is not running may wait for it."""
    seen = [one for one in directory.sessions.get(wanted.uuid, ()) if one.instance == wanted]
    return bool(seen) and wanted.fork == 1 and not seen[-1].ended and seen[-1].harness in directory.parkable
