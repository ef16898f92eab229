"""The check of the person's inbox."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.admin.doctor.check import Check, NotChecked, fault, ok, warning
from sotbus.client.connection import RESTART_HINT
from sotbus.client.inbox import InboxClient
from sotbus.errors import NeedsNode
from sotbus.machine.text import counted
from sotbus.wire.message import shown
from sotbus.wire.operations import ResolveRequest

if TYPE_CHECKING:
    from sotbus.admin.doctor.place import Place


def person_inbox(place: Place) -> Check:
    """Check that mail can reach the inbox that the config names, and count its unread messages."""
    configured = place.config.human_inbox
    if place.node.problem or place.node.status is None or not place.node.serves(place.folder.root):
        raise NotChecked(f"no working node serves {configured} (see node)")
    try:
        return _ask_node(place, configured)
    except NeedsNode as error:
        raise NotChecked("the node stopped during the checks") from error


def _ask_node(place: Place, configured: str) -> Check:
    inbox = InboxClient(place.node_client).status()
    if inbox.configured != configured:
        return fault(f"the node was started before the config named the inbox {configured}", RESTART_HINT)
    if inbox.trouble:
        return fault(shown(inbox.trouble), shown(inbox.hint))
    if inbox.is_here:
        count = counted(inbox.unread, "unread message")
        if inbox.unread >= place.config.max_unread:
            return warning(shown(f"{inbox.address} has {count}, and refuses more"), "run 'sotbus poll' to read them")
        advice = "; run 'sotbus poll' to read" if inbox.unread else ""
        return ok(shown(f"{inbox.address}: {count}{advice}"))
    if (found := place.node_client.call(ResolveRequest(inbox.address)).resolution).error:
        remedy = "run 'sotbus peers' to check the link, or correct [human] inbox in the config"
        return warning(shown(f"{inbox.address} cannot be reached: {found.detail}"), remedy)
    return ok(shown(f"{inbox.address}, on another node"))
