"""Support for sending through, and for, the nodes of older releases.

A node of release 0.2.0 rejects the reserved sender ``sotbus``. Nodes up to 0.5.0 tell a node's refusal from an outage
by the first name in an error's text after that of their own hub, so an error that may reach one keeps to that rule.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from sotbus.config.peers import FORWARD, RELAYED
from sotbus.errors import BadRequest, Refused, SotbusError
from sotbus.node.peers import colleagues
from sotbus.node.peers.legacy import find_speaker
from sotbus.node.values import anonymous
from sotbus.resolve.errors import NotFound
from sotbus.resolve.nodes import may_select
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


def reword_outage(error: SotbusError) -> None:
    """Keep a transport's error, which a peer is about to get, from beginning as the refusal of a node does."""
    start, colon, _ = str(error).partition(": ")
    if colon and " " not in start:
        error.args = (f"the link failed: {error}",)


def reword_refusal(links: Links, hub: str, node: str, error: SotbusError) -> None:
    """Reword the error of a request for ``node`` that went to a colleague's hub.

    That hub is left out where it only repeats its spoke, or knows that the spoke has no such thing.
    """
    if not isinstance(error, Refused):
        return
    text = str(error).removeprefix(f"{hub}: ")
    lacks_right = error.code == "no_forward" or text.endswith((f"'{FORWARD}'", f"'{RELAYED}'"))
    if lacks_right and colleagues.is_too_old(links, hub):
        refusal = colleagues.too_old(hub)
        error.args = refusal.args
        error.hint = refusal.hint
    elif text.lower().startswith(f"{node.lower()}: "):
        error.args = (text,)
    elif error.code == NotFound.code:
        error.args = (f"{node}: {text}",)


def is_unanswered(by: str, peer: str, node: str) -> bool:
    """Check whether the entry ``unknown`` of a peer's receipt, which has no ``reason``, is not the word of ``node``."""
    return node != peer and not may_select(node, find_speaker(by))
