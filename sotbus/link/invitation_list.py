"""The file of invitations that ``sotbus link --accept-file`` reads."""

from __future__ import annotations

import codecs

from sotbus.errors import BadRequest
from sotbus.link import invitation
from sotbus.link.invitation import ListedNode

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
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = data.decode("utf-16" if is_utf16 else "utf-8", errors="replace")
    return invitation.find(text, path)
