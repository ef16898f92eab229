"""The address operations as one node asks them of another (docs/protocol.md). Unknown fields are ignored.

``sotbus`` holds the fields of :data:`sotbus.wire.message.FIELDS`; its ``origin`` says for whom the node asks.
"""

from typing import Any

from sotbus.wire import results
from sotbus.wire.fields import Request

NOT_LIVE = "not_live"
"""The refusal of a ``live_only`` message for a parked session. No sender sees it."""


class PeerSend(Request[results.SendResult], op="send", for_agents=False):
    """A message, or with ``re`` in ``sotbus`` a reply, whose ``to`` is empty.

    :param to: a recipient of that node, or ``recipient@node`` to have the message forwarded.
    :param got: for a reply, the key of the mailbox in which its sender got the message.
    :param once: the message may be repeated, so the node must record its ID.
    """

    to: str
    text: str
    sotbus: dict[str, "Any"]
    got: str = ""
    once: bool = False
    live_only: bool = False


class PeerAck(Request[results.Acknowledged], op="ack", for_agents=False):
    """Acknowledges the message ``re``; ``got`` is as for a reply."""

    sotbus: dict[str, "Any"]
    got: str
    note: str = ""


class PeerMessage(Request[results.Receipt], op="message", for_agents=False):
    """The receipt of the message ``id``, for its sender."""

    sotbus: dict[str, "Any"]


class PeerRecipients(Request[results.Recipients], op="recipients", for_agents=False):
    """The node's own recipients from the ``skip``-th on; with ``to``, only those that answer to this name or ID.

    ``status`` and ``name`` are a :class:`sotbus.wire.listing.Filter`, and ``states`` asks for each row's
    ``harness`` and ``state``. Older nodes ignore all three.
    """

    skip: int = 0
    to: str = ""
    status: str = ""
    name: str = ""
    states: bool = False
