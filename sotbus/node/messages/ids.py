"""Message IDs as people type them."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

ULID = re.compile(r"[0-7][0-9A-HJKMNP-TV-Z]{25}", re.ASCII | re.IGNORECASE)


def canonical_id(typed: str, exists: Callable[[str], bool]) -> str:
    """The ID that was meant. A ULID may be typed in any case, but a sender may have chosen that exact spelling.

    :param exists: whether a message has an ID; called only for a ULID with lower-case letters.
    """
    upper = typed.upper()
    return upper if typed != upper and ULID.fullmatch(typed) and not exists(typed) and exists(upper) else typed
