"""Support for sending a notice to a node of release 0.2.0, which rejects the reserved sender ``sotbus``."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from sotbus.errors import BadRequest, SotbusError
from sotbus.node.values import anonymous
from sotbus.wire.message import NOTICE_SENDER

if TYPE_CHECKING:
    from sotbus.node.peers.links import Links
    from sotbus.wire.peer_operations import PeerSend
    from sotbus.wire.results import SendResult


async def send_to_peer(links: Links, peer: str, request: PeerSend, deadline: float) -> SendResult:
    """Send a message to a peer. If it rejects a notice, send the text again from the anonymous sender ``sotbus``.

    *Errors*: those of :meth:`Links.call`.
    """
    try:
        return await links.call(peer, request, deadline - trio.current_time())
    except SotbusError as error:
        if "notice" not in request.sotbus or error.code != BadRequest.code or error.outcome_unknown:
            raise
    origin = anonymous(NOTICE_SENDER, request.sotbus["origin"]["node"]).origin()
    plain = request.replace(sotbus={"id": request.sotbus["id"], "origin": origin})
    return await links.call(peer, plain, deadline - trio.current_time())
