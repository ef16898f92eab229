"""The invitation text that ``sotbus link --accept`` takes: a node's name, its address and its public key.

    v1,USER,HOST,ADDRESS,KEY           for the default transport
    v2,USER,HOST,PLUGIN+ADDRESS,KEY    for any other; the address is percent-encoded

Having an invitation gives no access to that node.
"""

from __future__ import annotations

import base64
import re
import unicodedata
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import quote, unquote

from sotbus.admin.link import endpoints
from sotbus.admin.link.facts import LinkFacts
from sotbus.config.config_edit import DEFAULT
from sotbus.config.key import is_dotted
from sotbus.config.peers import is_address
from sotbus.errors import BadRequest

SEND = "Send this line to the other person. It contains no secret."
VERIFY = "They will see the key fingerprint {}; verify it over another channel."
CONNECT = "They will connect to {}. If they know this box by another name, invite again with --address."
NEXT = "Then run the line that their 'sotbus link --invite' prints."

MAX_NAMED_LINES = 10

_INVISIBLE = re.compile(r"\x1b\[[0-9;]*[mK]|=$|#.*", re.MULTILINE)
"""A terminal's colour code, mail's soft line break, or a comment."""

_LINK_LABEL = re.compile(r"(<[^<>|]*)\|(?![^<>]*\bv[12],)[^<>]*>")
"""A chat program's ``<ADDRESS|LABEL>``."""

_DECORATION = re.compile(r"[^\S\n]|[<>|'\"`\\\u2018-\u201f\u00ab\u00bb\u2039\u203a\ufffd]")
"""Characters that pasting may add: any space, mail's ``>``, a shell's backslash, quotes, and undecodable bytes."""

_INVITATION = re.compile(r"[vV]\s*([12])\s*,([^,]*),([^,]*),([^,]*),((?:[\s-]*[A-Za-z2-7]){64})(?!,?[a-z0-9])")
"""An invitation that may be wrapped anywhere. The length of the key shows where it ends."""

_FRAGMENT = re.compile(r"\bv1,\S|\bv2,[\w.-]+,\S|--accept +v\d|\w,tcp://|(?<![^\s,;])[a-z2-7]{32,}(?![^\s,.])")
"""A part of an invitation: its beginning, its address, or half of its key."""


class ListedNode(NamedTuple):
    """An invitation and the number of its first line. ``address`` is ``""`` if the node does not listen.

    ``via`` is the transport plugin.
    """

    line: int
    node: LinkFacts
    address: str
    via: str = DEFAULT


def write(box: LinkFacts, address: str, via: str = DEFAULT) -> str:
    """Format the invitation text that another person passes to ``sotbus link --accept``.

    The public key is re-encoded, because its usual form (Z85) has characters that are special in a shell. It comes
    last, so that a truncated line is invalid.
    """
    key = base64.b32encode(box.public_key.encode()).decode().lower()
    if via == DEFAULT:
        return ",".join(("v1", box.user, box.host, address, key))
    return ",".join(("v2", box.user, box.host, f"{via}+{quote(address, safe=':/@')}", key))


def read(text: str, own_key: str = "") -> ListedNode:
    """Return the one invitation in a text.

    :param own_key: the public key of the accepting node, whose invitation a reply may quote.

    *Errors*: BadRequest.
    """
    invitations = find(text, "the text")
    others = [listed for listed in invitations if listed.node.public_key != own_key]
    if len(others) > 1:
        lines = _name_lines([listed.line for listed in others])
        hint = "give only one, or use --accept-file for a list"
        raise BadRequest(f"the text has several invitations, on {lines}; nothing was changed", hint=hint)
    return (others or invitations)[0]


def find(text: str, source: str) -> list[ListedNode]:
    """Find the invitations in any text, also if a mail or chat program has wrapped, quoted or decorated it.

    A ``#`` begins a comment. Of several invitations with one name and key, the last counts.

    *Errors*: BadRequest, which names ``source``, if there is none or one is damaged.
    """
    found: dict[tuple[str, str], ListedNode] = {}

    def take_out(match: re.Match[str]) -> str:
        listed = _decode(match)
        if listed is None:
            return match[0]
        found[listed.node.name, listed.node.public_key] = listed
        return "\n" * match[0].count("\n")

    rest = _INVITATION.sub(take_out, _undecorate(text))
    damaged = [number for number, line in enumerate(rest.split("\n"), 1) if _FRAGMENT.search(line)]
    if damaged:
        hint = "paste it again, or put # before each of its lines"
        raise BadRequest(f"{source}, {_name_lines(damaged)}: damaged invitation; nothing was changed", hint=hint)
    if not found:
        hint = "'sotbus link --invite' prints one. Text after a # is ignored"
        raise BadRequest(f"{source} has no invitation; nothing was changed", hint=hint)
    return list(found.values())


def _undecorate(text: str) -> str:
    """Remove comments and what is invisible, and replace decoration with spaces. Lines then end with a line feed."""
    text = "".join(character for character in text if unicodedata.category(character) != "Cf")
    text = re.sub(r"\r{0,2}\n|\r", "\n", text)
    text = re.sub("[\u2010\u2011]", "-", text)
    text = _INVISIBLE.sub("", text)
    text = _LINK_LABEL.sub(r"\1", text)
    return _DECORATION.sub(" ", text)


def _decode(match: re.Match[str]) -> ListedNode | None:
    """Return the invitation in a match, or None if a field is invalid."""
    version, user, host, address, key = ("".join(field.split()) for field in match.groups())
    via = DEFAULT
    if version == "2":
        via, _, address = unquote(address).partition("+")
    is_valid_address = endpoints.can_dial if via == DEFAULT else is_address
    has_signature = not (key[1:].islower() or key.isupper())  # a name or greeting has filled up a truncated key
    if has_signature or not is_dotted(via) or (address and not is_valid_address(address)):
        return None
    line = match.string.count("\n", 0, match.start()) + 1
    with suppress(ValueError, BadRequest):
        public_key = base64.b32decode(key.replace("-", ""), casefold=True).decode()
        return ListedNode(line, LinkFacts(user, host, public_key), address, via)
    return None


def _name_lines(numbers: list[int]) -> str:
    named = ", ".join(f"line {number}" for number in numbers[:MAX_NAMED_LINES])
    if len(numbers) > MAX_NAMED_LINES:
        return f"{named} and {len(numbers) - MAX_NAMED_LINES} more"
    return named
