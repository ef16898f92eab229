"""The mailbox that the person's commands read (docs/inbox.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.autostart import make_node_client
from sotbus.errors import ConfigError
from sotbus.wire.operations import InboxRequest

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.wire.results import InboxPage


def find_inbox(client: Client) -> InboxPage:
    """Ask the node for the inbox's address, and for the person's mailbox on this box.

    *Errors*: NeedsNode; ConfigError if there is no such mailbox.
    """
    inbox = make_node_client(client).call(InboxRequest())
    if not inbox.mailbox:
        why = inbox.trouble or f"your inbox is {inbox.address}, and a service has its name on this box"
        raise ConfigError(why, hint=inbox.hint or "run 'sotbus service' to list the services")
    return inbox
