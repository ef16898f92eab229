"""The node's own description of a session, which knows more than the comm folder tells."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.node_presence import NodePresence
from sotbus.errors import SotbusError

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.wire.sending import RecipientNote

ASK_S = 1.0
"""Seconds for which a command waits for the node's word on a session."""


def ask_node(client: Client, host: str, instance: str) -> RecipientNote | None:
    """Ask this box's node about a session of ``host``. Return None if it cannot tell at once. This starts no node."""
    if not instance or host.lower() != client.box.declared_host.lower() or not NodePresence(client, host).runs:
        return None
    from sotbus.client.session.autostart import make_node_client
    from sotbus.wire.sending import DescribeRequest

    try:
        return make_node_client(client, starts=False).call(DescribeRequest(instance), ASK_S)
    except SotbusError:
        return None
