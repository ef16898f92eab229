"""The requests that one node sends to another for mail to addresses (docs/protocol.md). Unknown fields are ignored.

A request's ``sotbus`` field holds the optional message fields (:data:`sotbus.wire.message_fields.FIELDS`). One of them,
``origin``, identifies the session or service on whose behalf the node sends the request.
"""

from typing import Any

from sotbus.wire import results
from sotbus.wire.fields import Request, Result

NOT_LIVE = "not_live"
"""The error code with which a node refuses a ``live_only`` message that it would otherwise have queued.

That happens for a closed conversation that can be resumed. Only the sending node sees the code, never the sender.
"""

LEFT_TO_OTHER = "left_to_other"
"""The error code with which a box leaves an offer to another box of its comm folder. Only the hub sees it."""


class PeerSend(Request[results.SendResult], op="send", for_agents=False, is_mail=True):
    """A request that another node deliver a message.

    For a reply, ``to`` is empty and ``sotbus["re"]`` is the ID of the original message.

    :param to: a recipient on the receiving node, or ``recipient@node`` to have the message forwarded.
    :param got: for a reply, identifies the mailbox that received the original message, for example by a session ID.
    :param once: the request might be retried, so the node must record the message's ID to avoid delivering it twice.
    :param first: with ``once``, no earlier attempt can have filed the message, so the node need not search old mail.
    :param live_only: refuse the message, instead of queueing it, if the recipient is not live.
    :param describe: add the recipient's name and state to the result, if the sending node may list recipients.
    :param asker: for a reply that the node must pass on, the full address of the original's sender. A hub needs it for
        mail that two spokes have exchanged through their own shared folder, since it has no record of that.
    :param all_boxes: the sending hub has linked all boxes with the receiving one.
    """

    to: str
    text: str
    sotbus: dict[str, Any]
    got: str = ""
    once: bool = False
    live_only: bool = False
    describe: bool = False
    first: bool = False
    asker: str = ""
    all_boxes: bool = False


class GuestFile(Request[results.Filed], op="file_for_guest", for_agents=False, is_mail=True):
    """A guest's request that its hub append a message to the inbox of the handle ``to``.

    The guest has resolved an address to that handle, but cannot append. ``sotbus["id"]`` makes a repeat harmless.

    :param name: the message's ``from`` field.
    :param via: the peer that brought the message to the guest, or ``""`` if the sender is on the guest.
    """

    name: str
    to: str
    text: str
    sotbus: dict[str, Any]
    via: str = ""


class PeerMoved(Request[Result], op="moved", for_agents=False, is_mail=True):
    """A request between two nodes of one comm folder, about the conversation ``session`` that has moved between them.

    A hub passes it on if ``node`` is another.

    :param action: ``file``, to its new node, with a mailbox line as ``body``. Or ``send`` or ``ack``, to a former node,
        with the session's request to respond to a message that was filed there; the result is that request's.
    """

    node: str
    session: str
    action: str
    body: dict[str, Any]


class PeerHolder(Request[results.RecipientState], op="holder", for_agents=False):
    """A request for the state of the session that holds a handle on ``node``, which shares the caller's comm folder.

    ``id`` names the message in the handle's inbox that awaits an answer. A hub passes the request on if ``node`` is
    another.
    """

    node: str
    handle: str
    id: str


class PeerAck(Request[results.Acknowledged], op="ack", for_agents=False):
    """A request that tells the node of a message's sender that the recipient has acknowledged the message.

    ``sotbus["re"]`` is the message's ID. ``got`` identifies the mailbox that received it, for example by a session ID.
    ``asker`` is as in :class:`PeerSend`.
    """

    sotbus: dict[str, Any]
    got: str
    note: str = ""
    asker: str = ""


class PeerMessage(Request[results.ReceiptReport], op="message", for_agents=False):
    """A request to another node for a message's delivery state, on behalf of its sender.

    ``sotbus["id"]`` is the message's ID. With ``recipient``, the receipt also says what the recipient is doing, if the
    requesting node may list recipients. With ``withdraw``, a service must no longer begin the message.
    """

    sotbus: dict[str, Any]
    recipient: bool = False
    withdraw: bool = False


class PeerRecipients(Request[results.Recipients], op="recipients", for_agents=False):
    """A request that another node list its own recipients, omitting the first ``skip`` of them.

    If ``to`` is given, only the recipients with that name or ID are listed. A guest leaves its comm folder's handles to
    the folder's owner, unless ``named`` says that the address names this node or that a first search has failed. The
    node then also looks for renamed sessions before it reports no match.

    ``status``, ``name``, ``down`` and ``topic`` filter the list; see :class:`sotbus.wire.listing.Filter`. If
    ``states`` is true, each entry includes its ``harness`` and ``state``, and ``to`` if its label resolves to it.
    Another node of the same user also gets ``project`` and ``summary``. The entry of a service always has its
    ``state``.

    With ``node``, a hub lists that spoke's recipients instead of its own. It is a name from :class:`PeerSpokes`.
    """

    skip: int = 0
    to: str = ""
    status: str = ""
    name: str = ""
    states: bool = False
    node: str = ""
    named: bool = False
    down: bool = False
    topic: str = ""


class PeerAllRecipients(Request[results.Recipients], op="all_recipients", for_agents=False):
    """A request that the colleague's hub ``hub`` list the recipients on all its boxes, or only on ``node``.

    A spoke sends it to its own hub, which passes it on. The rows have their public details, and the result's ``nodes``
    names each box. The other fields are as in :class:`PeerRecipients`.
    """

    hub: str
    node: str = ""
    status: str = ""
    name: str = ""
    skip: int = 0
    down: bool = False
    topic: str = ""


class PeerSpokes(Request[results.Spokes], op="spokes", for_agents=False):
    """A spoke's request that its hub name the user's other spokes."""


class PeerSpokeMatches(Request[results.Recipients], op="spoke_matches", for_agents=False):
    """A spoke's request that its hub ask the user's other spokes for their best matches for the name ``to``.

    In the result, ``nodes`` has each spoke with a match, and each that cannot be asked but was last seen to have the
    name.

    :param last_seen: ask no spoke. The result has only ``nodes``: those that were last seen to have the name.
    """

    to: str
    last_seen: bool = False


class PeerNamesChanged(Request[Result], op="names_changed", for_agents=False):
    """A node's word to another node of its user that its handles or services have changed."""
