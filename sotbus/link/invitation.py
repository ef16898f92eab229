"""The invitation text that ``sotbus link --accept`` takes: a node's name, its address and its public key.

Having an invitation gives no access to that node.
"""

from __future__ import annotations

import base64
import re
import unicodedata
from contextlib import suppress

from sotbus.errors import BadRequest
from sotbus.link import endpoints
from sotbus.link.facts import Facts

VERSION = "v1"

SEND = "Send this line to the other person. It contains no secret."
VERIFY = "They will see the key fingerprint {}; verify it over another channel."
CONNECT = "They will connect to {}. If they know this box by another name, invite again with --address."
NEXT = "Then run the line that their 'sotbus link --invite' prints."

EXPLANATIONS = (SEND, VERIFY, CONNECT, NEXT)
"""The sentences around an invitation. Lists contain them, so keep their wording, and begin any new line with ``#``."""

_LINK_LABEL = re.compile(r"(<[^<>|]*)\|[^<>]*>")
"""A chat program's ``<ADDRESS|LABEL>``."""

_DECORATION = re.compile(r"[\s<>'\"`\\\u2018-\u201f\u00ab\u00bb\u2039\u203a]")
"""Characters that pasting may add: white space, mail's ``>``, a shell's backslash, and all kinds of quotes."""

_FIELDS = re.compile(rf"(?i:{VERSION}),([^,]*),([^,]*),([^,]*),([A-Za-z2-7-]*)\W*\Z")
"""An invitation at the end of a text, with any punctuation after it. The key has hyphens if it was hyphenated."""


def write(box: Facts, address: str) -> str:
    """Format the invitation text that another person passes to ``sotbus link --accept``.

    The public key is re-encoded, because its usual form (Z85) has characters that are special in a shell. It comes
    last, so that a truncated line is invalid.
    """
    key = base64.b32encode(box.public_key.encode()).decode().lower()
    return ",".join((VERSION, box.user, box.host, address, key))


def has_beginning(text: str) -> bool:
    """Check whether an invitation begins anywhere in a text."""
    return f"{VERSION}," in text.lower()


def read(text: str, *, is_alone: bool = False) -> tuple[Facts, str]:
    """Parse an invitation, and return the inviting node's description and the address at which to connect to it.

    The address is ``""`` if that node does not listen. The text may be the whole command, as a mail or chat program
    has wrapped and decorated it. *Errors*: BadRequest.

    :param is_alone: refuse a text that has another invitation, or a part of one, before the last.
    """
    visible = "".join(character for character in text if unicodedata.category(character) != "Cf")
    plain = _DECORATION.sub("", _LINK_LABEL.sub(r"\1", re.sub("[\u2010\u2011]", "-", visible)))
    found = _FIELDS.search(plain)
    if found and not (is_alone and has_beginning(plain[: found.start()])):
        user, host, address, key = found.groups()
        with suppress(ValueError, BadRequest):
            if not address or endpoints.can_dial(address):
                return Facts(user, host, base64.b32decode(key.replace("-", ""), casefold=True).decode()), address
    raise BadRequest(
        "invalid invitation; nothing was changed", hint="paste the whole line that 'sotbus link --invite' printed"
    )
