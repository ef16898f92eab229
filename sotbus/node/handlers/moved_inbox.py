"""The responses to a peer that has written to the person at this hub, while the inbox is on a spoke.

The sender's nodes take this hub for the message's destination. The responses must fit that view.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.errors import Busy
from sotbus.wire import subcodes
from sotbus.wire.address import Address, parse
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.message import HELD_FOR
from sotbus.wire.resolve.errors import ServiceDown, Unavailable
from sotbus.wire.resolve.local import HERE

if TYPE_CHECKING:
    from sotbus.errors import SotbusError
    from sotbus.links.routing import Router
    from sotbus.state.values import Dispatch, Outgoing


def is_addressed(router: Router, new: Outgoing) -> bool:
    """Check whether a peer's message names the inbox at this node, which no longer has it."""
    if new.replied_to is not None or router.recipients.person.name:
        return False
    address = parse(new.to)
    is_for_hub = not address.node or router.nodes.select(address.node, nicknames=False) == [router.recipients.node]
    return is_for_hub and router.recipients.person.has_moved(str(address.recipient))


def as_filed_here(sent: Dispatch, here: str) -> Dispatch:
    """Describe the delivery to the inbox as one to a handle of the node ``here``.

    The sender accepts a result only for the node that it named. It accepts a reply from another of this user's boxes
    only for a handle, whose session may run on any of them.
    """
    if sent.node == HERE or sent.kind != RecipientKind.SERVICE:  # a recipient of this node has taken the name
        return sent
    return sent._replace(kind=RecipientKind.HANDLE, address=str(Address(parse(sent.address).recipient, here)))


def raise_if_away(new: Outgoing, error: SotbusError) -> None:
    """If ``error`` says that the inbox's node is unreachable, raise the error that makes a colleague hold the message.

    Only ``busy`` does that at the first attempt. Later it would delay all mail for this hub, whereas ``unavailable``
    delays only that for one address.
    """
    if not new.hop.all_boxes or error.code != Unavailable.code or isinstance(error, ServiceDown):
        return
    kind = Unavailable if HELD_FOR in new.fields else Busy
    outcome = "the outcome is unknown" if error.outcome_unknown else "nothing was filed"
    away = kind(f"the box with the inbox is unreachable; {outcome}", outcome_unknown=error.outcome_unknown)
    away.subcode = subcodes.INBOX_AWAY
    raise away from error
