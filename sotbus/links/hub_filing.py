"""Mail for an address on a guest that cannot append, which the folder's hub files for it (docs/adr/0013-federation.md).

The guest resolves and admits the message, and answers for it afterwards. The hub only writes the line that the guest
would have written.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from sotbus.errors import Busy, FilingFailed
from sotbus.links.remote import hub_failure
from sotbus.protocols import NotSentError, OutcomeUnknownError
from sotbus.wire.peer_operations import GuestFile

if TYPE_CHECKING:
    from sotbus.links.links import Links
    from sotbus.state.values import Dispatch, Outgoing


async def file_by_hub(links: Links, new: Outgoing, sent: Dispatch) -> bool:
    """Have the hub append a message to a handle's inbox. Return False if the caller must try ``comm.file`` instead.

    That is so for a hub that does not give this box the role ``guest``, and for a link plugin that carries only mail
    for handles. ``comm.file`` drops the origin of forwarded mail, so that fails instead.

    *Errors*: the hub's; FilingFailed; Busy if the hub is unreachable, so that the sender's node holds the message.
    """
    hub = sent.node
    request = GuestFile(sent.name, sent.mailbox, new.text, {**new.fields, "id": sent.message_id}, new.hop.peer)
    try:
        response = await links.ask(hub, request, new.deadline - trio.current_time())
    except NotSentError as error:
        if new.hop.peer:
            raise Busy(f"it cannot reach its hub, which files its mail: {error}") from error
        return False
    except OutcomeUnknownError as error:
        raise hub_failure(hub, error) from error
    if response.code != "unknown_op":
        response.check()
        return True
    if new.hop.forwarded:
        raise FilingFailed(
            f"this box cannot append to its comm folder, and its hub {hub} does not do that for it; nothing was filed",
            hint=f"check with 'sotbus peers' on {hub} that this box has the role guest",
        )
    return False
