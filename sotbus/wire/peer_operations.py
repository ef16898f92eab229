"""The address operations that one node requests from another (docs/protocol.md). Unknown fields are ignored.

``sotbus`` holds the fields of :data:`sotbus.wire.message.FIELDS`. Its ``origin`` identifies the original caller.
"""

from typing import Any

from sotbus.wire import results
from sotbus.wire.fields import Request

NOT_LIVE = "not_live"
"""The error code for a ``live_only`` message to a parked session. It is never shown to the sender."""


class PeerSend(Request[results.SendResult], op="send", for_agents=False):
    """A request to file a message. A reply has ``re`` in ``sotbus`` and an empty ``to``.

    :param to: a recipient on the receiving node, or ``recipient@node`` to have the message forwarded.
    :param got: for a reply, the key of the mailbox in which the original message was received.
    :param once: the request may be retried, so the node must record the message's ID.
    """

    to: str
    text: str
    sotbus: dict[str, "Any"]
    got: str = ""
    once: bool = False
    live_only: bool = False


class PeerAck(Request[results.Acknowledged], op="ack", for_agents=False):
    """A request to acknowledge the message ``sotbus.re``, which was received in the mailbox with the key ``got``."""

    sotbus: dict[str, "Any"]
    got: str
    note: str = ""


class PeerMessage(Request[results.Receipt], op="message", for_agents=False):
    """A request for the receipt of the message ``sotbus.id``, on behalf of its sender."""

    sotbus: dict[str, "Any"]


class PeerRecipients(Request[results.Recipients], op="recipients", for_agents=False):
    """A request for a node's own recipients, omitting the first ``skip``. ``to`` selects those with that name or ID.

    ``status`` and ``name`` are a :class:`sotbus.wire.listing.Filter`, and ``states`` asks for each row's
    ``harness`` and ``state``. Older nodes ignore all three.
    """

    skip: int = 0
    to: str = ""
    status: str = ""
    name: str = ""
    states: bool = False
