"""The check of whether a reply to a message can get back to its sender.

Each node on a message's way checks its own links, and adds the finding to its response. It reports only what is
certain, because ``ask`` then stops waiting.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.config.peers import Right
from sotbus.folder.registry.entry import Entry
from sotbus.machine.text import bounded
from sotbus.wire.kinds import RecipientKind, Role
from sotbus.wire.resolve.local import HERE

if TYPE_CHECKING:
    from sotbus.links.routing import Router
    from sotbus.state.values import Dispatch, Outgoing


def why_no_reply(router: Router, new: Outgoing, sent: Dispatch) -> str:
    """Return why no reply to a message that was just sent can return, or ``""`` if one may. This does no I/O."""
    links, here, snapshot = router.links, router.recipients.node, router.view.last
    peer = new.hop.peer
    if peer in links.peers:
        if not isinstance(origin := new.fields.get("origin"), dict):
            return f"{here} does not grant {peer} the right '{Right.RELAYED}'"
        if links.way_back(peer, origin["node"]) is None:
            return f"{here} exchanges only mail for handles with {peer}"
    holder = Entry.find_or_empty(
        snapshot.agents if snapshot and sent.kind == RecipientKind.HANDLE else {}, sent.mailbox
    )
    if holder.host:
        is_here = holder.is_on(router.host) or router.recipients.instances.knows(holder.instance)  # a renamed host
        if is_here or _takes_replies(router, holder):
            return ""
        return f"@{sent.mailbox} runs on {bounded(holder.host)}, and no link carries replies from there to {here}"
    if daemon := links.linked_daemons().get(taker := sent.taken_by or sent.node):
        return f"@{sent.mailbox} is on {bounded(daemon.host or taker)}, which runs sot-comm and drops message IDs"
    if taker != HERE and not links.may(taker, Right.REPLY):
        if taker in links.federated:
            return f"{here} does not grant {taker} the right '{Right.REPLY}'"
        return f"{here} exchanges only mail for handles with {bounded(taker)}"
    return sent.no_reply


def _takes_replies(router: Router, holder: Entry) -> bool:
    """Check whether this node may get replies from a session on another box of its comm folder."""
    if router.links.awaits_peers:  # that box may have enrolled a moment ago
        return True
    return any(
        peer.role in (Role.HUB, Role.GUEST)
        and peer.may(Right.REPLY)
        and (holder.is_on(peer.host) or peer.may(Right.RELAYED))
        for peer in router.links.peers.values()
    )
