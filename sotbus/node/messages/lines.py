"""The parsing of mailbox lines into rows of the message index."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Any

from sotbus.resolve.local import SUBAGENT
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

MARK = b'"origin":{'
"""The bytes that mark a line as worth indexing. Only lines with an origin, added by a node, can be replied to."""


def rows_of(kind: str, stem: str, block: bytes, number: int, at: int) -> list[Sequence[object]]:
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
    """Yield the index row for a line, or nothing if it is not a message with an ID and an origin."""
    value: dict[str, Any] = message.parse(line) or {}
    more = value.get("sotbus")
    origin = more.get("origin") if isinstance(more, dict) else None
    if not isinstance(more, dict) or not isinstance(origin, dict):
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
        ts if isinstance(ts, str) else "", moved, text["via"],
    )  # fmt: skip


def moved_id(mailbox: str, line: bytes) -> str:
    """Compute the ID that a subagent's unread message gets when it is handed over to the session."""
    return hashlib.sha256(f"{mailbox}\n".encode() + line).hexdigest()
