"""The invitation text that ``sotbus link --accept`` takes: a node's name, its address and its public key.

Having an invitation gives no access to that node.
"""

from __future__ import annotations

import base64
import re
import unicodedata
from contextlib import suppress
from typing import NamedTuple

from sotbus.errors import BadRequest
from sotbus.link import endpoints
from sotbus.link.facts import Facts

VERSION = "v1"

# Release 0.5.0 refuses a list with any other sentence. So keep their wording, and begin any new line with "#".
SEND = "Send this line to the other person. It contains no secret."
VERIFY = "They will see the key fingerprint {}; verify it over another channel."
CONNECT = "They will connect to {}. If they know this box by another name, invite again with --address."
NEXT = "Then run the line that their 'sotbus link --invite' prints."

MAX_NAMED_LINES = 10

_INVISIBLE = re.compile(r"\x1b\[[0-9;]*[mK]|=$|^\[?root@\S+( \S+\])?#(?= sotbus )", re.MULTILINE)
"""A terminal's colour code, mail's soft line break, or root's prompt, whose ``#`` begins no comment."""

_LINK_LABEL = re.compile(rf"(<[^<>|#]*)\|(?![^<>]*\b{VERSION},)[^<>#]*>")
"""A chat program's ``<ADDRESS|LABEL>``."""

_DECORATION = re.compile(r"[^\S\n]|[<>|'\"`\\\u2018-\u201f\u00ab\u00bb\u2039\u203a\ufffd]")
"""Characters that pasting may add: any space, mail's ``>``, a shell's backslash, quotes, and undecodable bytes."""

_LONE_COMMENT_SIGN = re.compile(rf"(\A|^[^#\n]*\n) *# *\n(?= *{VERSION},)", re.MULTILINE)
"""A ``#`` that wrapping has parted from its invitation. Below another comment, it only ends that comment."""

_COMMAND = "".join(rf"{character} *+\n? *+" for character in "sotbuslink--accept")

_INVITATION = re.compile(
    rf"(?:{_COMMAND})?[vV]\s*1\s*,([^,]*),([^,]*),([^,]*),((?:[\s-]*[A-Za-z2-7]){{64}})(?!,?[a-z0-9])"
)
"""An invitation that may be wrapped anywhere, with its command. The length of the key shows where it ends."""

_SIGNATURE = re.compile(r"\s[A-Z][A-Za-z\s]*\Z")
"""Words that have filled up a truncated key. Lower-case words can do so unnoticed, but then the fingerprint differs."""

_FRAGMENT = re.compile(rf"\b{VERSION},\S|--accept +v\d|\w,tcp://|(?<![^\s,;])[a-z2-7]{{32,}}(?![^\s,.])")
"""A part of an invitation: its beginning, its address, or half of its key."""


class ListedNode(NamedTuple):
    """An invitation and the number of its first line. ``address`` is ``""`` if the node does not listen."""

    line: int
    node: Facts
    address: str


class FoundInvitations(NamedTuple):
    """The invitations in a text, in order. Of several with one name and key, the last counts.

    :param damaged: the numbers of the lines with a part of an invitation.
    :param final: the invitation that ends the text, if any.
    """

    whole: list[ListedNode]
    damaged: list[int]
    final: ListedNode | None

    def require(self, source: str) -> list[ListedNode]:
        """Return the invitations. *Errors*: BadRequest, which names the source, if there is none or one is damaged."""
        if self.damaged:
            raise BadRequest(
                f"{source}, {_name_lines(self.damaged)}: damaged invitation; nothing was changed",
                hint="paste it again, or put # before each of its lines",
            )
        if not self.whole:
            raise BadRequest(
                f"{source} has no invitation; nothing was changed",
                hint="'sotbus link --invite' prints one. Text after a # is ignored",
            )
        return self.whole


def write(box: Facts, address: str) -> str:
    """Format the invitation text that another person passes to ``sotbus link --accept``.

    The public key is re-encoded, because its usual form (Z85) has characters that are special in a shell. It comes
    last, so that a truncated line is invalid.
    """
    key = base64.b32encode(box.public_key.encode()).decode().lower()
    return ",".join((VERSION, box.user, box.host, address, key))


def read(text: str, own_key: str = "") -> tuple[Facts, str]:
    """Return the node that invites in a text, and its address, which is ``""`` if it does not listen.

    An invitation that ends the text counts, whatever is before it. Otherwise there must be only one.

    :param own_key: the public key of the accepting node, whose invitation a reply may quote.

    *Errors*: BadRequest.
    """
    found = find(text)
    if found.final and found.final.node.public_key != own_key:
        return found.final.node, found.final.address
    invitations = found.require("the text")
    others = [listed for listed in invitations if listed.node.public_key != own_key]
    if len(others) > 1:
        raise BadRequest(
            f"the text has several invitations, on {_name_lines([listed.line for listed in others])}; "
            "nothing was changed",
            hint="give only one, or use --accept-file for a list",
        )
    [chosen] = others or invitations[:1]
    return chosen.node, chosen.address


def find(text: str) -> FoundInvitations:
    """Find the invitations in any text, as a mail or chat program has wrapped, quoted and decorated it.

    A ``#`` begins a comment. An invitation whose command or text begins in one is left out, with all its lines.
    """
    plain = _LONE_COMMENT_SIGN.sub(r"\1\n#", _undecorate(text))
    rest = list(re.sub("#.*", lambda comment: " " * len(comment[0]), plain))
    whole: dict[tuple[str, str], ListedNode] = {}
    last = None
    line = 1
    counted_to = position = end = 0
    while match := _INVITATION.search(plain, position):
        line += plain.count("\n", counted_to, match.start())
        counted_to = match.start()
        position = match.start() + 1
        listed = _decode(line, match)
        if listed is None:
            continue
        position = match.end()
        is_comment = rest[match.start()] == " "
        rest[match.start() : position] = re.sub(".", " ", match[0])
        if not is_comment:
            whole[listed.node.name, listed.node.public_key] = listed
            last = listed
            end = position
    lines = "".join(rest).split("\n")
    damaged = [number for number, remainder in enumerate(lines, 1) if _FRAGMENT.search(remainder)]
    is_followed = re.search(r"\w", plain[end:]) is not None
    return FoundInvitations(list(whole.values()), damaged, final=None if is_followed else last)


def _undecorate(text: str) -> str:
    """Remove what is invisible, and replace decoration with spaces. Lines then end with a line feed."""
    text = "".join(character for character in text if unicodedata.category(character) != "Cf")
    text = re.sub(r"\r{0,2}\n|\r", "\n", text)
    text = re.sub("[\u2010\u2011]", "-", text)
    text = _LINK_LABEL.sub(r"\1", _INVISIBLE.sub("", text))
    return _DECORATION.sub(" ", text)


def _decode(line: int, match: re.Match[str]) -> ListedNode | None:
    """Return the invitation in a match, or None if a field is invalid."""
    if _SIGNATURE.search(match[4]) and not match[4].isupper():
        return None
    user, host, address, key = ("".join(field.split()) for field in match.groups())
    if address and not endpoints.can_dial(address):
        return None
    with suppress(ValueError, BadRequest):
        public_key = base64.b32decode(key.replace("-", ""), casefold=True).decode()
        return ListedNode(line, Facts(user, host, public_key), address)
    return None


def _name_lines(numbers: list[int]) -> str:
    named = ", ".join(f"line {number}" for number in numbers[:MAX_NAMED_LINES])
    if len(numbers) > MAX_NAMED_LINES:
        return f"{named} and {len(numbers) - MAX_NAMED_LINES} more"
    return named
