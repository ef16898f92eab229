"""The syntax of addresses (docs/addressing.md).

An address is ``<recipient>[@<node>]``. :func:`parse` reads one, and ``str()`` of the result gives its canonical form.
This module does no I/O and uses only the standard library. :mod:`sotbus.wire.resolve` decides which recipient an
address reaches.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from sotbus.errors import BadRequest
from sotbus.machine.text import SEPARATOR as SEPARATOR
from sotbus.machine.text import is_control, quoted

MAX_SERVICE = 32
"""Maximum length of a service's name, in characters."""

MAX_CHILD_BYTES = 128
"""Maximum size of the subagent part of an address, in bytes of UTF-8."""

MAX_NAME = 1024
"""Maximum length of the recipient part of an address, in characters.

It is far above the 64 characters of a sender's label, or of a name quoted in an error.
"""

RESERVED = frozenset({"anon", "sotbus", "xmsg"})
"""Names that a service cannot have, ignoring case. An anonymous sender is shown as ``anon@node``."""

PREFIXES = frozenset(
    [
        *("agy", "antigravity", "claude", "codex", "hermes", "instance"),
        *("opencode", "pi", "plugin", "service", "session", "svc"),
    ]
)
"""Words that other programs put before a colon to give a recipient's kind, as in ``claude:NAME``.

sotbus rejects such addresses. If they were treated as names, a session could receive their mail by choosing the same
text as its label.
"""

UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}", re.ASCII | re.IGNORECASE)
FORK = re.compile(r"[2-9]|[1-9][0-9]{1,17}", re.ASCII)
"""The number after ``~`` in a session ID, which tells apart the live processes of one conversation.

It is 2, 3, ... in decimal without leading zeros, and has at most 18 digits.
"""
SERVICE = re.compile(rf"[A-Za-z0-9_-]{{1,{MAX_SERVICE}}}", re.ASCII)
UNDASHED_UUID = re.compile(r"[0-9a-f]{32}", re.ASCII | re.IGNORECASE)
NODE = re.compile(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*", re.ASCII)

PROGRAM_MARK = "-8b05-"
"""The third group of a named program's ID. It begins with the UUID version for custom formats, which no agent uses."""


@dataclass(frozen=True, order=True)
class Instance:
    """The ID of an agent session: its conversation's UUID in lower case, and a fork number.

    ``fork`` distinguishes live processes of the same conversation. Fork 1 is written without a suffix.
    """

    uuid: str
    fork: int = 1

    def __str__(self) -> str:
        return self.uuid if self.fork == 1 else f"{self.uuid}~{self.fork}"

    @property
    def is_program(self) -> bool:
        """Whether this is the ID that a named program has in all its runs."""
        return self.fork == 1 and self.uuid[13:19] == PROGRAM_MARK


@dataclass(frozen=True, order=True)
class Subagent:
    """The address of a subagent, written ``parent/child``.

    ``parent`` is the session that started the subagent. ``child`` is the name that the subagent was given, its
    ``agent_id``, or its own session ID.
    """

    parent: Instance
    child: str

    def __str__(self) -> str:
        return f"{self.parent}/{self.child}"


@dataclass(frozen=True, order=True)
class Name:
    """A recipient given by name: a service, a handle or a session's label. The syntax does not show which."""

    text: str

    def __str__(self) -> str:
        return self.text


Recipient = Instance | Subagent | Name


@dataclass(frozen=True)
class Address:
    """A recipient and its node. ``node`` is a canonical name, a nickname or a host, or ``""`` if none is given."""

    recipient: Recipient
    node: str = ""

    def __str__(self) -> str:
        return f"{self.recipient}@{self.node}" if self.node else str(self.recipient)


@dataclass(frozen=True)
class AtHandle:
    """A handle written as ``@name``, which may be on any linked machine.

    Mail to a handle follows the routing rules of the sot-comm specification. This class accepts any name; the name is
    validated when a message is routed.
    """

    name: str

    def __str__(self) -> str:
        return f"@{self.name}"


Target = Address | AtHandle


def parse_target(text: str) -> Target:
    """Parse the destination of a message: ``@name``, an address, or a sender copied as ``label · id@node``.

    *Errors*: BadRequest.
    """
    return parse_handle(text) or parse(without_label(text))


def parse_handle(text: str) -> AtHandle | None:
    """Parse ``@name``. Return None for any other text."""
    return AtHandle(text[1:]) if text.startswith("@") else None


def without_subagent(stored_id: str) -> str:
    """Return the parent's ID for ``PARENT/CHILD``, and any other sender's ID unchanged.

    This is for IDs that come from a mailbox line, which need not be valid. It never raises.
    """
    return stored_id.partition("/")[0]


def without_label(text: str) -> str:
    """Extract the address from a printed sender: ``label · id@node`` becomes ``id@node``.

    Square brackets around the sender are removed too. A text that is not a printed sender is returned unchanged.
    """
    label, separator, address = text.partition(SEPARATOR)
    if not separator and "@" in text and text.startswith("[") and text.endswith("]"):  # a sender without a label
        return text[1:-1].replace("\\]", "]")
    in_childs_name = UUID.match(label) and "/" in label and not UUID.match(address)
    if not separator or in_childs_name:
        return text
    return (address.removesuffix("]") if label.startswith("[") else address).replace("\\]", "]")


def parse(text: str) -> Address:
    """Parse an address. Nothing is trimmed, decoded or normalized, so no text has two interpretations.

    *Errors*: BadRequest, which says what is wrong.
    """
    if text.startswith("@"):
        raise _invalid(
            text,
            "it begins with @",
            "an address is NAME or NAME@NODE; to send to a handle, run 'sotbus send @name TEXT'",
        )
    if text.count("@") > 1:
        raise _invalid(text, "it has more than one @", "an address is NAME, ID, NAME@NODE or ID@NODE")
    name, at, node = text.partition("@")
    if at and not NODE.fullmatch(node):
        raise _invalid(
            text, f"{quoted(node)} is not a valid node name", "a node is <user>.<host>, a host or a nickname"
        )
    return Address(_recipient(text, name), node)


def _recipient(text: str, name: str) -> Recipient:
    if not name.strip():
        raise _invalid(text, "the name is empty")
    if name != name.strip() or has_controls(name):
        raise _invalid(text, "it has leading or trailing whitespace, or control characters")
    if len(name) > MAX_NAME:
        raise _invalid(text, f"it is longer than {MAX_NAME} characters")
    uuid = UUID.match(name)
    if uuid is not None and (uuid.end() == len(name) or name[uuid.end()] in "~/"):
        return _parse_id(text, name)
    kind, colon, _ = name.partition(":")
    if colon and kind.lower() in PREFIXES:
        raise _invalid(text, f"the prefix {kind}: is not allowed", "give the ID or name without a prefix")
    if name.startswith("/"):
        raise _invalid(text, "a subagent's address must begin with its parent's ID")
    return Name(name)


def _parse_id(text: str, name: str) -> Instance | Subagent:
    """Parse a session's ID (``UUID`` or ``UUID~2``) or a subagent's address (``ID/NAME``).

    ``name`` is the recipient part, and must begin with a UUID. ``text`` is the whole address, for error messages.
    """
    parent, slash, child = name.partition("/")
    uuid, tilde, number = parent.partition("~")
    if tilde and not FORK.fullmatch(number):
        raise _invalid(text, f"{quoted(number)} is not a valid fork number", "forks of a session are ID~2, ID~3, ...")
    instance = Instance(uuid.lower(), int(number) if tilde else 1)
    if not slash:
        return instance
    if not is_child(child):
        raise _invalid(text, f"{quoted(child)} is not a valid subagent name or ID", "a subagent's address is ID/NAME")
    return Subagent(instance, child)


def is_child(text: str) -> bool:
    """Return whether text is a valid subagent name: 1 to 128 bytes of UTF-8 without controls, ``/`` or ``@``."""
    if not text or "/" in text or "@" in text or text != text.strip() or has_controls(text):
        return False
    return len(text.encode(errors="surrogatepass")) <= MAX_CHILD_BYTES


def is_service(text: str) -> bool:
    """Return whether text is a valid service name: 1 to 32 of ``A-Za-z0-9_-``, not reserved and not like a UUID."""
    return (
        SERVICE.fullmatch(text) is not None
        and text.lower() not in RESERVED
        and UNDASHED_UUID.fullmatch(text) is None
        and UUID.fullmatch(text) is None
    )


def has_controls(text: str) -> bool:
    """Return whether text contains control characters, line separators or lone surrogates, which no name may have."""
    if text.isascii() and text.isprintable():
        return False
    return any(is_control(character) or "\ud800" <= character <= "\udfff" for character in text)


def _invalid(text: str, why: str, hint: str = "") -> BadRequest:
    return BadRequest(f"not an address: {quoted(text)}: {why}", hint=hint)
