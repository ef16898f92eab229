"""The invitation text that ``sotbus link --accept`` takes: a node's name, its address and its public key.

Having an invitation gives no access to that node.
"""

from __future__ import annotations

import base64

from sotbus.errors import BadRequest
from sotbus.link import endpoints
from sotbus.link.facts import Facts

VERSION = "v1"


def write(box: Facts, address: str) -> str:
    """Format the invitation text that another person passes to ``sotbus link --accept``.

    The public key is re-encoded, because its usual form (Z85) has characters that are special in a shell. It comes
    last, so that a truncated line is invalid.
    """
    key = base64.b32encode(box.public_key.encode()).decode().lower()
    return ",".join((VERSION, box.user, box.host, address, key))


def read(text: str) -> tuple[Facts, str]:
    """Parse an invitation, and return the inviting node's description and the address at which to connect to it.

    The address is ``""`` if that node does not listen. *Errors*: BadRequest.
    """
    try:
        version, user, host, address, key = text.split(",")
        if version == VERSION and (not address or endpoints.can_dial(address)):
            return Facts(user, host, base64.b32decode(key, casefold=True).decode()), address
    except (ValueError, BadRequest):
        pass
    raise BadRequest(
        "invalid invitation; nothing was changed", hint="paste the whole line that 'sotbus link --invite' printed"
    )
