"""The file of invitations that ``sotbus link --accept-file`` reads.

Each line must be recognised, because any other line could be the rest of somebody's invitation.
"""

from __future__ import annotations

import codecs
import re
from typing import NamedTuple

from sotbus.errors import BadRequest
from sotbus.link import invitation
from sotbus.link.facts import Facts

MAX_BYTES = 1 << 20
"""Maximum size of a list: the whole output of ``--invite`` for about two thousand people."""

MAX_LINE_CHARACTERS = 4096

MAX_NAMED_LINES = 10

_EXPLANATION_WORDS = frozenset(" ".join(invitation.EXPLANATIONS).split())

_FILLER = re.compile(r"[0-9a-f]{4};?|tcp://[^,]+\.|\W+")
"""A word in an explanation that is part of a fingerprint, an address, or decoration."""

_TERMINAL_LINE = re.compile(r"^(sotbus: )?(warning|note|hint): |sotbus link --invite(\s|$)")
"""A diagnostic of ``--invite``, or that command after a shell's prompt."""


_MARKUP = re.compile(r"\ufeff|\x1b\[[0-9;]*[mK]|^```\w*$")
"""A BOM, of which joined files have several; a terminal's colour code; or a Markdown fence."""


class ListedNode(NamedTuple):
    """An invitation and the number of its line. ``address`` is ``""`` if the node does not listen."""

    line: int
    node: Facts
    address: str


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
    """Return the invitations in a list. Of several with one name and key, the last counts. *Errors*: BadRequest."""
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = data.decode("utf-16" if is_utf16 else "utf-8", errors="replace")
    found: dict[tuple[str, str], ListedNode] = {}
    damaged = []
    for number, line in enumerate(re.split(r"\r*\n|\r", text), 1):
        try:
            listed = _parse_line(number, line)
        except BadRequest:
            damaged.append(number)
            continue
        if listed:
            found[listed.node.name, listed.node.public_key] = listed
    if damaged:
        raise BadRequest(
            f"{path}, {_name_lines(damaged)}: damaged invitation, or other text; nothing was changed",
            hint="each invitation must be whole and on a line of its own. Begin a comment with #",
        )
    if not found:
        raise BadRequest(
            f"{path} has no invitation; nothing was changed",
            hint="each person adds the output of 'sotbus link --invite' to it",
        )
    return list(found.values())


def _parse_line(number: int, line: str) -> ListedNode | None:
    """Return the invitation on a line, or None for a line that never had one. *Errors*: BadRequest."""
    whole = _MARKUP.sub("", line)
    text = whole.partition("#")[0]
    if len(text) > MAX_LINE_CHARACTERS:
        raise BadRequest("the line is too long")
    if invitation.has_beginning(text):
        node, address = invitation.read(text, is_alone=True)
        if f",{node.user},{node.host}," not in text:  # reading drops spaces and quotes, which would make another name
            raise BadRequest("the name is damaged")
        return ListedNode(number, node, address)
    is_explanation = all(word in _EXPLANATION_WORDS or _FILLER.fullmatch(word) for word in text.split())
    if is_explanation or _TERMINAL_LINE.search(whole):  # root's prompt ends with #
        return None
    raise BadRequest("unknown text")


def _name_lines(numbers: list[int]) -> str:
    named = ", ".join(f"line {number}" for number in numbers[:MAX_NAMED_LINES])
    if len(numbers) > MAX_NAMED_LINES:
        return f"{named} and {len(numbers) - MAX_NAMED_LINES} more"
    return named
