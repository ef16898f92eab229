"""The rules for mail on a link that covers all boxes of two people (docs/links.md, All boxes). They do no I/O.

The longest way is spoke, hub, hub, spoke. The spokes need not know that: to them it is mail that their hub forwards.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.config.all_boxes import why_not_covered
from sotbus.config.peers import Right
from sotbus.errors import Refused
from sotbus.links import rights
from sotbus.machine.text import bounded
from sotbus.wire.address import parse, without_subagent
from sotbus.wire.resolve.errors import NotFound, UnknownNode

if TYPE_CHECKING:
    from sotbus.config.peers import Peer
    from sotbus.links.links import Links
    from sotbus.wire.address import Address
    from sotbus.wire.peer_operations import PeerSend


def missing_grant(hub: str, other: str) -> Refused:
    """Build the refusal that names the hub that has not linked all boxes with the other."""
    hint = f"on {hub}, accept the lab's list or the invitation of {other} again, with --all-boxes"
    return Refused(f"{hub} has not linked all boxes with {other}", "op_denied", hint=hint)


def admit(links: Links, peer: Peer, origin: str, request: PeerSend) -> bool:
    """Check that a peer may bring a new message from the node ``origin``. Return whether the grant covers it.

    *Errors*: Refused if the message needs the grant, because ``relayed`` and ``forward`` do not allow it.
    """
    is_relayed = origin != peer.name
    if not (peer.all_boxes or request.all_boxes):
        if is_relayed:
            rights.require(peer, Right.RELAYED)
        return False
    refusal = _check_grant(links, peer, origin, request)
    if refusal is None:
        return True
    if is_relayed and not peer.may(Right.RELAYED):
        raise refusal
    is_for_other_node = bool(parse(request.to).node)
    if is_for_other_node and (is_relayed or not peer.may(Right.FORWARD)):
        raise refusal
    return False


def _check_grant(links: Links, peer: Peer, origin: str, request: PeerSend) -> Refused | None:
    """Return the reason why the grant does not cover a message, or None if it does."""
    if not peer.all_boxes:
        return missing_grant(links.here, peer.name)
    if not request.all_boxes:
        return missing_grant(peer.name, links.here)
    if origin == peer.name:
        return None
    if not links.speaks_for(peer, origin):
        hint = f"a box behind it must be named {peer.user}.HOST, with no dot in HOST; see [node] user in its config"
        return Refused(f"{peer.name} does not speak for {origin}", "op_denied", hint=hint)
    if request.sotbus.get("same_user") is not True:  # a stranger with that user name, to whom it grants 'forward'
        return not_own_box(peer.name, origin)
    return None


def not_own_box(hub: str, node: str) -> Refused:
    """Build the refusal for a node that wants to use the links of a hub that is not marked as its user's."""
    hint = f"if both boxes are yours, run 'sotbus keys trust {node} --same-user' on {hub}"
    return Refused(f"{hub} does not count {node} as a box of its user", "op_denied", hint=hint)


def covered_spokes(links: Links, user: str) -> list[Peer]:
    """Return the spokes of this hub that colleagues may reach. ``user`` is the user in this node's name."""
    return [peer for _, peer in sorted(links.peers.items()) if not why_not_covered(peer, user)]


def open_spokes(links: Links, user: str, colleague: Peer) -> list[Peer]:
    """Return the spokes of this hub on which a colleague's ``targets`` leave it any recipient."""
    spokes = covered_spokes(links, user)
    if colleague.targets is None:
        return spokes
    return [spoke for spoke in spokes if rights.list_targets_on(colleague, rights.as_known(spoke))]


def is_open_to(colleague: Peer, spoke: Peer, recipient: str) -> bool:
    """Check whether a colleague's ``targets`` let it write to ``recipient`` on a spoke.

    The spoke does not know the targets, and the hub does not know its other names. So the spelling must be the same.
    """
    if colleague.targets is None:
        return True
    return without_subagent(recipient) in rights.list_targets_on(colleague, rights.as_known(spoke))


def find_spoke(links: Links, user: str, colleague: Peer, address: Address) -> str:
    """Return the spoke of this hub to which a colleague's message goes. *Errors*: Refused, NotFound, UnknownNode."""
    rights.require(colleague, Right.SEND)
    for spoke in covered_spokes(links, user):
        if spoke.is_called(address.node) and is_open_to(colleague, spoke, str(address.recipient)):
            return spoke.name
    if colleague.targets is not None:
        raise NotFound(f"unknown recipient {bounded(str(address))}")
    raise UnknownNode(f"unknown node {address.node}", hint="run 'sotbus recipients' to list addresses")


def choose_carrier(links: Links, node: str) -> str:
    """Return the peer through which a spoke's mail reaches the peer ``node``.

    An earlier link with one of a colleague's spokes takes only this hub's own mail, unless it grants ``relayed``.
    """
    hub = links.colleague_for(node)
    granted = links.hellos.get(node, {}).get("allow")
    if hub is None or (isinstance(granted, list) and Right.RELAYED in granted):
        return node
    return hub.name
