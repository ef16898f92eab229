"""Separates pasted text from keys in a terminal's input.

Textual's parser turns parts of a bracketed paste into keys if it contains escape sequences, and knows no other kind of
paste. A terminal that does not bracket a paste sends it as a burst: more text at once than anybody types.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

START, END = "\x1b[200~", "\x1b[201~"

BURST_S = 0.005
"""Input with shorter gaps than this is one burst."""

CONTINUED_S = 0.1
"""How long to wait for the rest of an escape sequence or of a long burst."""

BRACKETED_S = 5.0
"""How long to wait for the rest of a bracketed paste. If its end was lost, the keys work again after that."""

LONG_BURST = 1000
"""From this many characters on, a paste may arrive in several pieces."""

MOST_TYPED = 4
"""Maximum number of characters, without Enter, that count as typed when they arrive together, as over a slow link."""

_SEQUENCE = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|O[A-Z])")
_UNFINISHED = re.compile(r"\x1b(?:\[[0-?]*[ -/]*|O)?\Z")
_COLOUR = re.compile(r"\x1b\[[\d;:]*m")
_EDITING_KEY = re.compile("[\x01\x03\x05\x11\x15\x17\x7f]")
_REPORT = re.compile(r"\x1b\[(?:[IO]|\?[\d;]*\$y|48;[\d;:]*t)")
"""Reports of focus, modes and size, which the terminal may send at any time."""


class Piece(NamedTuple):
    text: str
    is_paste: bool


def patience_s(burst: str) -> float:
    """Return how much longer than ``BURST_S`` to wait for more of a burst."""
    if burst.rfind(START) > burst.rfind(END):
        return BRACKETED_S
    return CONTINUED_S if (len(burst) >= LONG_BURST and not burst.endswith(END)) or _UNFINISHED.search(burst) else 0


def split(burst: str) -> Iterator[Piece]:
    """Split a burst into pastes and runs of keys, in order. No piece is empty."""
    before, _, rest = burst.partition(START)
    pasted, _, after = rest.rpartition(END) if END in rest else (rest, "", "")  # the text may contain the markers
    pieces = (*_unbracketed(before), _paste(pasted), *_unbracketed(after))
    return (piece for piece in pieces if piece.text)


def _unbracketed(text: str) -> tuple[Piece, ...]:
    if _is_typed(text):
        return (Piece(text, is_paste=False),)
    return Piece("".join(_REPORT.findall(text)), is_paste=False), _paste(_REPORT.sub("", text))


def _paste(text: str) -> Piece:
    return Piece(text.replace(START, "").replace(END, "").replace("\0", ""), is_paste=True)


def _is_typed(text: str) -> bool:
    if END in text or _COLOUR.search(text):
        return False
    characters = _SEQUENCE.sub("", text)
    if "\r" in characters or "\n" in characters:
        return len(characters.lstrip("\x1b")) == 1  # with Alt, a key follows an escape
    is_held = len(set(characters)) == 1 and len(characters) < LONG_BURST
    return len(characters) <= MOST_TYPED or is_held or bool(_EDITING_KEY.search(characters))
