"""Message IDs, and the fields of a mailbox line that the node indexes.

A message ID is a ULID, which sorts by time: 48 bits of milliseconds, 60 random bits and a 20-bit checksum.
The checksum ties an ID to the name of the node that generated it. Nodes verify it on messages from other nodes, so that
no node can use up an ID that belongs to another.
"""

from __future__ import annotations

import os
import re
from hashlib import blake2s
from typing import TYPE_CHECKING, Any

from sotbus.client.state_folder import moved_id
from sotbus.wire import message
from sotbus.wire.label import clean
from sotbus.wire.resolve.local import SUBAGENT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence


ULID = re.compile(r"[0-7][0-9A-HJKMNP-TV-Z]{25}", re.ASCII | re.IGNORECASE)

ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
"""Crockford's base 32."""

_PAIRS = tuple(first + second for first in ALPHABET for second in ALPHABET)
"""All pairs of base 32 digits. Encoding two digits at a time is five times faster."""

MARK = b'"origin":{'
"""The bytes that a mailbox line must contain to be indexed.

They begin the ``origin`` field, in which a node names the sender. Only such messages can be replied to.
"""

ID_ENDS_WITH = "substr(message_id, -length(?1)) = ?1 COLLATE NOCASE"
"""The SQL condition that a row's message ID ends with the first parameter."""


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


def index_rows(kind: str, stem: str, block: bytes, number: int, at: int) -> list[Sequence[object]]:
    """Parse a block of complete mailbox lines into index rows, with the fields of :class:`Indexed`.

    :param stem: the mailbox's file name without its extension.
    :param number: the number of lines before the block.
    :param at: the block's byte offset in the file.
    """
    rows: list[Sequence[object]] = []
    for line in block[:-1].split(b"\n") if MARK in block else ():
        number += 1
        if MARK in line:
            rows.extend(_row(kind, stem, line, number, at))
        at += len(line) + 1
    return rows


def _row(kind: str, stem: str, line: bytes, number: int, offset: int) -> Iterator[Sequence[object]]:
    """Yield the index row for a mailbox line.

    Yield nothing unless the line is a message with an ID and an ``origin`` field (the sender's ID and node), and
    is not a copy that was passed on.
    """
    value: dict[str, Any] = message.parse(line) or {}
    more = value.get("sotbus")
    origin = more.get("origin") if isinstance(more, dict) else None
    if not isinstance(more, dict) or not isinstance(origin, dict) or message.PASSED in more:
        return
    keys = ("id", "thread", "re", "exp", "via")
    text = {key: found if isinstance(found := more.get(key), str) else "" for key in keys}
    sender, node, to, ts = origin.get("id"), origin.get("node"), value.get("to"), value.get("ts")
    if not (text["id"] and isinstance(sender, str) and isinstance(node, str) and isinstance(to, str)):
        return
    mailbox = to if kind == SUBAGENT else stem  # a subagent's file name is only a hash of its address
    moved = moved_id(mailbox, line) if kind == SUBAGENT else ""
    thread = text["thread"] or text["id"]
    yield (
        text["id"], kind, mailbox, number, offset, thread, text["re"], sender, node, text["exp"],
        ts if isinstance(ts, str) else "", moved, text["via"], clean(origin.get("label")) or "",
    )  # fmt: skip
