"""The endings of message IDs, which stand for whole IDs on the command line (docs/conversations.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.errors import Refused
from sotbus.machine.text import bounded

if TYPE_CHECKING:
    from collections.abc import Iterable

SHOWN_ENDING = 7
"""Number of characters of an ID that the feed shows."""

MIN_ENDING = 4
"""Minimum length of an ending. A shorter one could easily be a word that was typed in place of an ID."""

WHOLE_LENGTH = 26
"""Length of a generated ID."""

LISTED = 5


def may_be_ending(typed: str) -> bool:
    return MIN_ENDING <= len(typed) < WHOLE_LENGTH


def shorten(message_id: str) -> str:
    """Return the ending of a generated ID. One that its sender chose is usually shorter, and stays whole."""
    return message_id[-SHOWN_ENDING:] if len(message_id) == WHOLE_LENGTH else message_id


def has_ending(message_id: str, typed: str) -> bool:
    """Check whether a typed text is this ID or its ending. Only a generated ID may be typed in lower case."""
    spellings = (typed, typed.upper()) if len(message_id) == WHOLE_LENGTH else (typed,)
    if may_be_ending(typed):
        return message_id.endswith(spellings)
    return message_id in spellings


def choose_id(typed: str, message_ids: Iterable[str]) -> str:
    """Return the ID that a typed text stands for, or the text itself if it matches none.

    *Errors*: Refused with the code ``ambiguous`` if several IDs have that ending.
    """
    matches = sorted({message_id for message_id in message_ids if has_ending(message_id, typed)})
    if typed in matches or not matches:
        return typed
    if len(matches) > 1:
        hint = f"give more of the ID: {', '.join(map(bounded, matches[-LISTED:]))}"
        raise Refused(f"{len(matches)} message IDs end with {bounded(typed)}", "ambiguous", hint=hint)
    return matches[0]
