"""Planning, describing and saving the grant of ``sotbus link --all-boxes`` (:mod:`sotbus.config.all_boxes`)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from sotbus.admin.link.facts import LinkFacts, is_same_node
from sotbus.config.all_boxes import TABLE, apply_grants, why_not_covered, why_not_granted
from sotbus.config.editing import ConfigEdit
from sotbus.config.peers import Peer
from sotbus.errors import BadRequest
from sotbus.wire.kinds import Role
from sotbus.wire.results import PeerStatus


def granted_keys(entries: Iterable[Peer]) -> dict[str, str]:
    """Return the value of ``[link] all_boxes`` for these entries."""
    return {peer.name: peer.public_key for peer in entries if peer.all_boxes}


def save(entries: Iterable[Peer], config: ConfigEdit) -> None:
    """Write the grants of these entries, and delete all others, which a later link could otherwise revive."""
    if keys := granted_keys(entries):
        config.set(TABLE, keys)
    else:
        config.discard(TABLE)


def is_inherited(old: Peer, new: Peer) -> bool:
    """Check whether an entry gets the grant of the one that it replaces. A new key or user needs new consent."""
    return old.all_boxes and old.public_key == new.public_key and old.user == new.user


def with_entries(before: Sequence[Peer], entries: Iterable[Peer], user: str) -> tuple[Peer, ...]:
    """Return a box's peers after it has added these entries, with the grants that count then.

    An entry keeps the roaming mark of the one that it replaces, also under a new name or key.

    :param user: the user in that box's name.
    """
    after = list(before)
    for entry in entries:
        replaced = [old for old in after if is_same_node(old, entry)]
        is_granted = entry.all_boxes or any(is_inherited(old, entry) for old in replaced)
        is_marked = entry.is_colleague and any(old.marked_roaming for old in replaced)
        after = [old for old in after if old not in replaced]
        after.append(replace(entry, all_boxes=is_granted, marked_roaming=is_marked))
    plain = [replace(peer, all_boxes=False) for peer in after]
    return apply_grants(plain, granted_keys(after), user)


def grant(box: LinkFacts, entry: Peer) -> Peer:
    """Return a planned entry of ``box`` with the grant. *Errors*: BadRequest if it cannot have it."""
    others = [peer for peer in box.peers if not is_same_node(peer, entry)]
    if reason := why_not_granted(entry, others, box.user):
        raise BadRequest(
            f"cannot link all boxes on {box.name}: {reason}; nothing was changed",
            hint=_refusal_remedy(box, entry, others),
        )
    return replace(entry, all_boxes=True)


def _refusal_remedy(box: LinkFacts, entry: Peer, others: Sequence[Peer]) -> str:
    if box.hub_entry:
        return f"run this on the hub {box.hub_entry.name} instead, with its own invitation; that covers this box too"
    if not entry.is_colleague:
        return f"if it is another person's, first run 'sotbus unlink {entry.name}'"
    if not entry.is_federated:
        return "run 'sotbus link --accept' with its invitation, and name its rights with --allow"
    for other in others:
        if other.all_boxes and other.user.lower() == entry.user.lower():
            return f"use only the hub of {entry.user}; if {other.name} is linked but is not that hub, unlink it first"
    return "if it is another person's, one of you must set another name as 'user' under [node] in each box's config"


def can_offer(box: LinkFacts, entries: Iterable[Peer]) -> bool:
    """Check whether ``box`` could give the grant to all these entries."""
    for entry in entries:
        try:
            granted = grant(box, entry)
        except BadRequest:
            return False
        box = replace(box, peers=with_entries(box.peers, [granted], box.user))
    return True


def describe(box: LinkFacts, entries: Sequence[Peer]) -> Iterator[tuple[str, str]]:
    """Yield the rows of a plan that say what these entries of ``box`` mean for its links of all boxes."""
    after = with_entries(box.peers, entries, box.user)
    granted = [entry for entry in entries if entry.all_boxes]
    if granted:
        whose = f"{granted[0].user}'s" if len(granted) == 1 else "their"
        covered = [box.host, *(peer.host for peer in after if not why_not_covered(peer, box.user))]
        yield "boxes", f"all {whose} boxes get these rights on all of yours: {', '.join(covered)}, and any added later"
        yield "", "their mail never counts as your own, and cannot go to an @handle"
    yield from _ungranted_rows(box, entries, after)
    for entry in granted:
        if entry.targets is not None:
            yield "", f"{entry.name} has 'targets', so it still reaches only those recipients"
    if granted_keys(after):
        for peer in after if granted else entries:
            yield from _left_out_rows(box, peer)
    for old in box.peers:
        new = next(peer for peer in after if is_same_node(old, peer))
        if old.all_boxes and not new.all_boxes:
            reason = why_not_granted(new, after, box.user) or "its key or user is new; add --all-boxes to keep that"
            yield "revoke", f"the link with {old.name} will no longer cover all boxes: {reason}"


def _ungranted_rows(box: LinkFacts, entries: Sequence[Peer], after: Sequence[Peer]) -> Iterator[tuple[str, str]]:
    """Yield the rows that say which boxes the entries without the grant connect."""
    colleagues = granted_keys(after)
    is_plain = any(entry.is_colleague and entry.name not in colleagues for entry in entries)
    if is_plain and box.hub_entry:
        yield (
            "warning",
            f"this links only this spoke, whose mail for them then no longer goes through {box.hub_entry.name}",
        )
        yield "", "if your hubs are linked for all boxes, you need no link here"
    elif is_plain:
        yield "boxes", "only this box; to join all your boxes with theirs, both of you add --all-boxes"
    for entry in entries:
        if colleagues and not why_not_covered(entry, box.user):
            yield "boxes", f"your colleagues ({', '.join(colleagues)}) will reach {entry.name} too"


def _left_out_rows(box: LinkFacts, peer: Peer) -> Iterator[tuple[str, str]]:
    reason = why_not_covered(peer, box.user)
    if not reason or peer.role not in (Role.LINKED, Role.GUEST):
        return
    yield "left out", f"colleagues will not reach {peer.name}: {reason}"
    steps = [f"run 'sotbus unlink {peer.name}'"]
    if "." in peer.host:
        steps.append("run 'sotbus setup --remove' there, give it a SOT_SELF_HOST without a dot")
    if peer.user != box.user:
        steps.append(f"set user = \"{box.user}\" under [node] in its config, run 'sotbus setup' there")
    yield "", f"to include it, {', '.join(steps)}, and link it again"


def why_one_sided(status: PeerStatus) -> str:
    """Say which hub of a link that is up lacks the grant that the other has given; ``""`` if they agree."""
    if status.all_boxes == bool(status.all_boxes_granted):
        return ""
    if not status.all_boxes:
        return f"{status.node} offers to link all boxes. To accept, link your hub with --all-boxes."
    return f"The link with {status.node} does not cover all boxes yet: its owner must link with --all-boxes too."
