"""The grant that lets a link between two people's hubs cover all their boxes (docs/links.md, All boxes).

[link.all_boxes]
"bob.fs" = "..."    # the public key in the peer's entry; "" on a transport without keys
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from sotbus.wire.kinds import Role

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.config.peers import Peer

TABLE = ("link", "all_boxes")


def apply_grants(peers: Sequence[Peer], grants: Mapping[str, str], user: str) -> tuple[Peer, ...]:
    """Return the peers, with ``all_boxes`` set on each whose grant counts. Of two for one user, the first counts.

    :param grants: the public key for each peer's name.
    :param user: the user in this node's name.
    """
    by_name = {peer.name: peer for peer in peers}
    for name, public_key in grants.items():
        peer = by_name.get(name)
        if peer is None or peer.public_key != public_key:
            continue
        if not why_not_granted(peer, list(by_name.values()), user):
            by_name[name] = replace(peer, all_boxes=True)
    return tuple(by_name.values())


def why_not_granted(peer: Peer, peers: Sequence[Peer], user: str) -> str:
    """Return why a peer cannot have the grant, or ``""`` if it can.

    :param peers: this node's entries, after :func:`apply_grants`.
    :param user: the user in this node's name.
    """
    for other in peers:
        if other.role == Role.HUB:
            return f"this box is a spoke of {other.name}, and only a hub can link all boxes"
    if peer.role != Role.PEER or peer.same_user:
        return f"{peer.name} is one of your own boxes"
    if not peer.is_federated:
        return f"the entry for {peer.name} has no 'allow'"
    own_users = [user, *(other.user for other in peers if other.same_user)]
    if peer.user.lower() in map(str.lower, own_users):
        return f"{peer.name} has your own user name, {peer.user}"
    for other in peers:
        if other.all_boxes and other.user.lower() == peer.user.lower() and not other.is_called(peer.name):
            return f"{other.name} already speaks for the boxes of {other.user}"
    return ""


def is_named_for(node: str, user: str) -> bool:
    """Check whether a node's name is ``USER.HOST`` for this user, with no dot in the host.

    With a dot, the hub of ``ann`` could speak for the boxes of ``ann.lee``.
    """
    return node.rpartition(".")[0] == user


def why_not_covered(spoke: Peer, user: str) -> str:
    """Return why a hub's links for all boxes leave out one of its peers, or ``""`` if they cover it.

    :param user: the user in the hub's name.
    """
    if spoke.role not in (Role.LINKED, Role.GUEST):
        return f"{spoke.name} is not a spoke of this hub"
    if not (spoke.same_user and spoke.is_federated):
        return f"the hub's entry for {spoke.name} lacks 'same_user' or 'allow'"
    if not is_named_for(spoke.name, user):
        return f"the name {spoke.name} is not {user}.HOST, with no dot in HOST"
    return ""
