"""The rule by which ``sotbus link`` grants the right ``oversee``, and its row in the plan. It does no I/O."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from sotbus.config.peers import Peer, Right
from sotbus.errors import BadRequest
from sotbus.wire.kinds import Role

EFFECT = "read this box's mail, jobs, last words and dialogs, and pause its agents"

BOTH_WAYS = f"new links grant '{Right.OVERSEE}': from each host, you can read the others' mail and pause their agents"
"""The line in the plan of ``sotbus setup``, which links the hosts of a shared home."""


def is_eligible(entry: Peer) -> bool:
    """Check whether ``link`` may grant the right: the box is the user's own, and is not one that only ssh reaches.

    Such a box is usually a cluster, whose administrators should not read the mail of the box that dials. Since a hub
    forwards these requests only for a spoke that has the right, it cannot oversee that box's other spokes either.
    """
    return entry.same_user and not entry.is_dialled_over_ssh


def decide(entry: Peer, old: Peer | None) -> Peer:
    """Return an entry with or without the right. Only a new one gains it, and one that stops being eligible loses it.

    :param old: the entry that it replaces.
    """
    if old is None:
        return entry.with_rights(Right.OVERSEE) if is_eligible(entry) else entry
    is_newly_dialled = entry.is_dialled_over_ssh and not old.is_dialled_over_ssh
    return revoke(entry) if is_newly_dialled or not entry.same_user else entry


def revoke(entry: Peer) -> Peer:
    """Return an entry without the right."""
    if entry.allow is None:
        return entry
    return replace(entry, allow=tuple(right for right in entry.allow if right != Right.OVERSEE))


def not_own(node: str, hint: str) -> BadRequest:
    """Build the error for a grant to an entry without ``same_user``."""
    return BadRequest(
        f"'{Right.OVERSEE}' would let {node} {EFFECT}, so it is only for your own boxes; nothing was changed", hint=hint
    )


def describe(entry: Peer) -> Iterator[tuple[str, str]]:
    """Yield the plan's row for one of the user's own boxes."""
    if not entry.same_user:
        return
    if entry.may(Right.OVERSEE) and entry.targets is None:
        where = f"{entry.host}, or your boxes that oversee it" if entry.role == Role.HUB else entry.host
        yield Right.OVERSEE, f"from {where}, you can {EFFECT}"
        return
    why = "only ssh reaches it" if entry.is_dialled_over_ssh else "its entry keeps its rights"
    yield Right.OVERSEE, f"not granted, since {why}: {entry.host} cannot read this box's mail or pause its agents"
