"""Requests between the user's nodes that share a comm folder. Between two spokes, their hub passes them on."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.config.peers import Right
from sotbus.errors import Refused
from sotbus.links import rights
from sotbus.machine.text import bounded
from sotbus.wire.kinds import Role
from sotbus.wire.resolve.errors import UnknownNode

if TYPE_CHECKING:
    from sotbus.config.peers import Peer
    from sotbus.links.routing import Router
    from sotbus.wire.fields import R, Request


async def call(router: Router, node: str, request: Request[R], bound_s: float) -> R:
    """Send a request towards the node or host that it is for, and never to a colleague. *Errors*: SotbusError."""
    links = router.links
    nodes = router.nodes.select_own(node)
    if nodes == [router.recipients.node]:
        raise UnknownNode(f"{node} is this node")
    peer = nodes[0] if nodes else links.default_route
    if len(nodes) > 1 or peer is None or links.peers[peer].is_colleague:
        raise UnknownNode(f"unknown node {bounded(node)}")
    return await links.call(peer, request, bound_s)


async def relay(router: Router, peer: Peer, node: str, request: Request[R], bound_s: float) -> R | None:
    """Pass a peer's request on to ``node``, or return None if that is this node.

    *Errors*: SotbusError; Refused if the peer cannot share a comm folder with that node.
    """
    _require(peer.same_user and peer.targets is None)
    if (nodes := router.nodes.select_own(node)) == [router.recipients.node]:
        _require(peer.role in (Role.HUB, Role.GUEST))
        return None
    rights.require(peer, Right.FORWARD)
    if len(nodes) != 1:
        raise UnknownNode(f"unknown node {bounded(node)}")
    other = router.links.peers[nodes[0]]
    _require(other.same_user and other.role == peer.role and other is not peer)
    return await router.links.call(other.name, request, bound_s)


def _require(condition: bool) -> None:
    if not condition:
        raise Refused("this request is only for nodes of the same user and comm folder", "op_denied")
