"""The line that says which subagent a parent's mail was sent to (docs/addressing.md).

``to=<P>/<child> agent_id=<agent_id>`` is the first line of the text. A sender's own text that begins like it gets a
backslash in front, so that nobody can write such a line.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sotbus.resolve.directory import Child

LIKE_HEADER = re.compile(r"[\s\\]*to\s*=.*agent_id\s*=", re.IGNORECASE)
"""A text that a reader could take for the header, with backslashes or without."""


def header_of(child: Child) -> str:
    """The header of mail for a subagent, by its name where it has one."""
    return f"to={child.parent}/{child.name or child.agent_id} agent_id={child.agent_id}"


def for_parent(text: str, header: str = "") -> str:
    """A text as an instance's mailbox has it. :param header: of the subagent that it was sent to."""
    body = f"\\{text}" if LIKE_HEADER.match(text) else text
    return f"{header}\n{body}" if header else body
