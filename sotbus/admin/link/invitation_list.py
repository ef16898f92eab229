"""The file of invitations that ``sotbus link --accept-file`` reads."""

from __future__ import annotations

from sotbus.admin.link import invitation
from sotbus.admin.link.invitation import ListedNode
from sotbus.errors import BadRequest
from sotbus.machine.text import UndecodableTextError, decode_text

MAX_BYTES = 1 << 20
"""Maximum size of a list: the whole output of ``--invite`` for about two thousand people."""


def read(path: str) -> list[ListedNode]:
    """Read a list; see :func:`parse`. *Errors*: BadRequest."""
    try:
        with open(path, "rb") as file:
            data = file.read(MAX_BYTES + 1)
    except OSError as error:
        raise BadRequest(f"cannot read {path}: {error.strerror}; nothing was changed") from error
    if len(data) > MAX_BYTES:
        raise BadRequest(f"{path} is too large for a list of invitations; nothing was changed")
    return parse(path, data)


def parse(path: str, data: bytes) -> list[ListedNode]:
    """Decode a list, and return its invitations. *Errors*: BadRequest."""
    try:
        text = decode_text(data)
    except UndecodableTextError as error:
        raise BadRequest(f"{path}: {error}; nothing was changed") from None
    return invitation.find(text, path)
