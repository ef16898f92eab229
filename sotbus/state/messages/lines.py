"""Message IDs, and the fields of a mailbox line that the node indexes.

A message ID is a ULID, which sorts by time: 48 bits of milliseconds, 60 random bits and a 20-bit checksum.
The checksum ties an ID to the name of the node that generated it. Nodes verify it on messages from other nodes, so that
no node can use up an ID that belongs to another.
"""

from __future__ import annotations

import os
import re
import time
from hashlib import blake2s
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from sotbus.bus.feed.entry import parse_filed
from sotbus.client.state_folder import moved_id
from sotbus.state.values import Indexed
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

T = TypeVar("T")

ULID = re.compile(r"[0-7][0-9A-HJKMNP-TV-Z]{25}", re.ASCII | re.IGNORECASE)

ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
"""Crockford's base 32."""

_PAIRS = tuple(first + second for first in ALPHABET for second in ALPHABET)
"""All pairs of base 32 digits. Encoding two digits at a time is five times faster."""

MARK = b'"origin":{'
"""The bytes that a mailbox line must contain to be indexed.

They begin the ``origin`` field, in which a node names the sender. Only such messages can be replied to.
"""

_MAY_HAVE_ID = re.compile(rb'"origin"|"thread"|\\u|\0')

LINES_IN_TURN = 16
"""Number of lines that background work parses before other threads get the GIL. A send needs it dozens of times."""

ID_ENDS_WITH = "substr(message_id, -length(?1)) = ?1 COLLATE NOCASE"
"""The SQL condition that a row's message ID ends with the first parameter."""


def new_ulid(now_s: float, node: str) -> str:
    """Generate a 26-character message ID for a node. ``now_s`` is the time in seconds since the epoch."""
    return _checked(int(now_s * 1000) << 60 | int.from_bytes(os.urandom(8), "big") >> 4, node)


def is_made_by(message_id: str, node: str) -> bool:
    """Return whether an ID is a ULID whose checksum matches the given node."""
    return ULID.fullmatch(message_id) is not None and message_id[-4:] == _check(message_id[:-4], node)


def find_birth(message_id: str, node: str) -> float:
    """Return when a node has generated an ID, in seconds since the epoch, or 0 if it has not."""
    if not (message_id.isupper() and is_made_by(message_id, node)):
        return 0
    made_ms = sum(ALPHABET.index(digit) << 5 * place for place, digit in enumerate(reversed(message_id[:10])))
    return made_ms / 1000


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


class Unlisted(NamedTuple):
    """A line that has an ID or a thread, but no row of its own: a copy, a reused ID, or mail without an origin."""

    offset: int
    message_id: str
    thread: str


def index_lines(
    kind: RecipientKind, stem: str, lines: Iterable[tuple[int, int, bytes]]
) -> tuple[list[Indexed], list[Unlisted]]:
    """Parse mailbox lines, each given with its number and offset, into the rows of the index.

    :param stem: the mailbox's file name without its extension.
    """
    rows, unlisted = [], []
    for number, offset, line in lines:
        if MARK in line and (row := _row(kind, stem, line, number, offset)) is not None:
            rows.append(row)
        elif _MAY_HAVE_ID.search(line) and (entry := parse_filed(line, kind, stem, offset)) and entry.thread:
            unlisted.append(Unlisted(offset, entry.id, entry.thread))
    return rows, unlisted


def number_lines(block: bytes, number: int, offset: int) -> Iterator[tuple[int, int, bytes]]:
    """Yield the number, offset and text of a block's lines that are not blank.

    :param number: the number of lines before the block.
    :param offset: the block's byte offset in the file.
    """
    for line in block[:-1].split(b"\n") if block.lstrip(b"\n") else ():
        number += 1
        if line:
            yield number, offset, line
        offset += len(line) + 1


def giving_way(lines: Iterable[T]) -> Iterator[T]:
    """Yield lines, and let other threads run in between. Python itself would make each of them wait for 5 ms."""
    for count, line in enumerate(lines, 1):
        if count % LINES_IN_TURN == 0:
            time.sleep(0)
        yield line


def _row(kind: RecipientKind, stem: str, line: bytes, number: int, offset: int) -> Indexed | None:
    """Return the index row for a mailbox line.

    Return None unless the line is a message with an ID and an ``origin`` field (the sender's ID and node), and
    is not a copy that was passed on.
    """
    stored = StoredMessage.parse_or_empty(line)
    message_id = stored.id
    origin = stored.origin
    if not (message_id and origin.id and origin.node) or stored.is_passed_on:
        return None
    mailbox = stored.to if kind == RecipientKind.SUBAGENT else stem  # a subagent's file is named by a hash
    moved = moved_id(mailbox, line) if kind == RecipientKind.SUBAGENT else ""
    thread = stored.thread or message_id
    return Indexed(
        message_id, kind, mailbox, number, offset, thread, stored.re, origin.id, origin.node, stored.expiry,
        stored.ts, moved, stored.via, origin.clean_label,
    )  # fmt: skip
