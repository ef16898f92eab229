"""Message IDs. A node makes ULIDs: 48 bits of milliseconds and 80 random bits, which sort by time."""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

ULID = re.compile(r"[0-7][0-9A-HJKMNP-TV-Z]{25}", re.ASCII | re.IGNORECASE)

ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
"""Crockford's base 32."""

_PAIRS = tuple(first + second for first in ALPHABET for second in ALPHABET)
"""Two digits at a time take a fifth of the time."""


def new_ulid(now_s: float) -> str:
    """A new ID of 26 characters. :param now_s: seconds since the epoch."""
    number = int(now_s * 1000) << 80 | int.from_bytes(os.urandom(10), "big")
    return "".join([_PAIRS[number >> shift & 1023] for shift in range(120, -1, -10)])


def canonical_id(typed: str, exists: Callable[[str], bool]) -> str:
    """The ID that was meant. A ULID may be typed in any case, but a sender may have chosen that exact spelling.

    :param exists: whether a message has an ID; called only for a ULID with lower-case letters.
    """
    upper = typed.upper()
    return upper if typed != upper and ULID.fullmatch(typed) and not exists(typed) and exists(upper) else typed
