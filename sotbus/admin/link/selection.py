"""The choice of the peer that the argument of ``sotbus unlink`` or ``sotbus on`` means."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from sotbus.admin.link import endpoints
from sotbus.config.peers import Peer
from sotbus.errors import BadRequest
from sotbus.machine.text import did_you_mean, quoted
from sotbus.wire.kinds import Role
from sotbus.wire.resolve.nodes import KnownNode, may_select, similar_nodes


def select(peers: Sequence[Peer], node: str, ssh: Mapping[str, Sequence[str]], new_names: Mapping[str, str]) -> Peer:
    """Find the one peer that ``node`` means; see :func:`matching`. *Errors*: BadRequest."""
    found = matching(peers, node, ssh, new_names)
    if len(found) == 1:
        return found[0]
    names = ", ".join(peer.name for peer in found or peers)
    problem = "matches several nodes" if found else "is not linked with this box"
    hint = f"choose one of: {names}" if names else ""
    for peer in peers:
        if peer.role == Role.HUB and not found:
            hint += f"; to remove another spoke or a colleague, run this on the hub {peer.name}"
    if not found:
        known = [KnownNode(peer.user, peer.host, peer.nickname or "") for peer in peers]
        hint = did_you_mean(similar_nodes(node, known), hint)
    raise BadRequest(f"{quoted(node)} {problem}", hint=hint)


def matching(
    peers: Sequence[Peer], node: str, ssh: Mapping[str, Sequence[str]], new_names: Mapping[str, str]
) -> list[Peer]:
    """Return the peers that ``node`` may mean.

    The first kind of match decides: by name, by nickname, by host, by the way to reach the peer, by its new name.

    :param ssh: the ssh destination and remote command with which each peer was linked.
    :param new_names: the names under which renamed peers answer.
    """
    word = node.lower()
    return (
        [peer for peer in peers if peer.is_called(node)]
        or [peer for peer in peers if peer.nickname and peer.nickname.lower() == word]
        or [peer for peer in peers if word in _spellings(peer, peer.host)]
        or [peer for peer in peers if word in _ways(peer, ssh.get(peer.name, ()))]
        or [peer for peer in peers if peer.name in new_names and may_select(node, new_names[peer.name])]
    )


def _ways(peer: Peer, ssh: Sequence[str]) -> set[str]:
    """Return the spellings of a peer's ssh destination, and of the host at which it is dialled."""
    found = {ssh[0].lower(), *_spellings(peer, ssh[0].rpartition("@")[2])} if ssh else set()
    if peer.address and endpoints.can_dial(peer.address):
        found |= _spellings(peer, endpoints.split(peer.address)[0])
    return found


def _spellings(peer: Peer, host: str) -> set[str]:
    return {host.lower(), f"{peer.user}@{host}".lower()}
