"""Message IDs. A node makes ULIDs, which sort by time: 48 bits of milliseconds, 60 random bits, and a 20-bit check.

The check ties an ID to the name of the node that made it. A node accepts only such IDs from other nodes, so none of
them can take an ID that another sender has used or will use.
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
"""Two digits at a time take a fifth of the time."""


def new_ulid(now_s: float, node: str) -> str:
    """A new ID of 26 characters. :param now_s: seconds since the epoch."""
    return _checked(int(now_s * 1000) << 60 | int.from_bytes(os.urandom(8), "big") >> 4, node)


def is_made_by(message_id: str, node: str) -> bool:
    """Whether an ID is a ULID with this node's check."""
    return ULID.fullmatch(message_id) is not None and message_id[-4:] == _check(message_id[:-4], node)


def id_on_links(message_id: str, node: str) -> str:
    """The ID under which other nodes know a message from this node: its own, unless its sender chose that."""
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
    """The ID that was meant. A ULID may be typed in any case, but a sender may have chosen that exact spelling.

    :param exists: whether a message has an ID; called only for a ULID with lower-case letters.
    """
    upper = typed.upper()
    return upper if typed != upper and ULID.fullmatch(typed) and not exists(typed) and exists(upper) else typed
