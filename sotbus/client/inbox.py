"""The client of the person's inbox, which ``sotbus human`` and ``sotbus top`` share."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.wire.operations import InboxRequest, SendRequest

if TYPE_CHECKING:
    from sotbus.client.node import NodeClient
    from sotbus.wire.results import InboxMessage, InboxPage, SendResult

PAGE = 100
"""Default number of messages to ask for. A page holds fewer if they are long."""


class InboxClient:
    """A blocking, thread-safe client of the person's inbox on this box's node.

    *Errors* of all methods: those of :meth:`NodeClient.call`. Those that read mail are refused, with the remedy, if
    the inbox is not on this node.
    """

    def __init__(self, node: NodeClient) -> None:
        self._node = node.as_person()

    def status(self) -> InboxPage:
        """Return the inbox's address, whether it is on this node, and its unread count, without any messages."""
        return self._node.call(InboxRequest())

    def unread(self, count: int = PAGE) -> InboxPage:
        """Return the oldest unread messages. They stay unread until :meth:`mark_read`."""
        return self._node.call(InboxRequest(count))

    def latest(self, count: int = PAGE) -> InboxPage:
        """Return the latest messages, read or not, oldest first."""
        return self._node.call(InboxRequest(count, latest=True))

    def mark_read(self, number: int) -> InboxPage:
        """Mark the messages up to this number as read, after showing them."""
        return self._node.call(InboxRequest(read_to=number))

    def find(self, number: int) -> InboxMessage:
        """Return the message with this number."""
        return self._node.call(InboxRequest(number=number)).messages[0]

    def send(self, to: str, text: str) -> SendResult:
        """Send a message as the person to an address or an ``@handle``."""
        return self._node.call(SendRequest(to, text, describe=True))

    def reply(self, message_id: str, text: str) -> SendResult:
        """Reply as the person to a message in the inbox."""
        return self._node.call(SendRequest("", text, re=message_id, describe=True))
