"""Message IDs as a user types them: whole, or as the ending that ``sotbus human feed`` shows."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.autostart import make_node_client
from sotbus.errors import Refused
from sotbus.wire.id_endings import may_be_ending

if TYPE_CHECKING:
    from sotbus.client.session.client import Client


def whole_id(client: Client, typed: str) -> str:
    """Return the ID that a typed text stands for, among the messages that the caller may see.

    Any other text is returned as it is, so that the command's own request reports what is wrong.

    *Errors*: NeedsNode, NoResponse; Refused if several IDs have that ending.
    """
    if not may_be_ending(typed):
        return typed
    from sotbus.wire.history import WholeIdRequest

    try:
        return make_node_client(client).call(WholeIdRequest(typed)).id
    except Refused as error:
        if error.code == "ambiguous":
            raise
        return typed
