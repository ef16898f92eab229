"""Message IDs: ULIDs, which sort by time, with 48 bits of milliseconds, 60 random bits and a 20-bit checksum.

The checksum ties an ID to the name of the node that generated it. Nodes verify it on messages from other nodes, so that
no node can use up an ID that belongs to another.
"""

from __future__ import annotations

import os
import re
from hashlib import blake2s
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

ULID = re.compile(r"[0-7][0-9A-HJKMNP-TV-Z]{25}", re.ASCII | re.IGNORECASE)

ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
"""Crockford's base 32."""

_PAIRS = tuple(first + second for first in ALPHABET for second in ALPHABET)
"""All pairs of base 32 digits. Encoding two digits at a time is five times faster."""


def new_ulid(now_s: float, node: str) -> str:
    """Generate a 26-character message ID for a node. ``now_s`` is the time in seconds since the epoch."""
    return _checked(int(now_s * 1000) << 60 | int.from_bytes(os.urandom(8), "big") >> 4, node)


def is_made_by(message_id: str, node: str) -> bool:
    """Return whether an ID is a ULID whose checksum matches the given node."""
    return ULID.fullmatch(message_id) is not None and message_id[-4:] == _check(message_id[:-4], node)


def id_on_links(message_id: str, node: str) -> str:
    """Return the ID under which other nodes know a message from ``node``.

    An ID that the node generated is used as it is. An ID that the sender chose is hashed into a valid ULID.
    """
    if is_made_by(message_id, node):
        return message_id
    digest = blake2s(f"{node.lower()} {message_id}".encode(errors="replace"), digest_size=13).digest()
    return _checked(int.from_bytes(digest, "big"), node)


def _checked(number: int, node: str) -> str:
    head = "".join([_PAIRS[number >> shift & 1023] for shift in range(100, -1, -10)])
    return head + _check(head, node)


def _check(head: str, node: str) -> str:
    number = int.from_bytes(blake2s(f"{node.lower()} {head}".encode(), digest_size=3).digest(), "big")
    return _PAIRS[number >> 10 & 1023] + _PAIRS[number & 1023]


def canonical_id(typed: str, exists: Callable[[str], bool]) -> str:
    """Convert a typed ULID to upper case, if only the upper-case spelling identifies a message.

    ULIDs are case-insensitive, but a sender may have chosen the lower-case spelling as its own ID.

    :param exists: returns whether a message with this ID exists; called only for a ULID with lower-case letters.
    """
    upper = typed.upper()
    return upper if typed != upper and ULID.fullmatch(typed) and not exists(typed) and exists(upper) else typed
