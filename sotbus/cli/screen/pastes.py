"""Separation of pasted text from key presses in a terminal's input.

Most terminals put markers around a paste ("bracketed paste"). Textual's parser turns parts of such a paste into keys if
it contains escape sequences, and does not recognize a paste without markers. Such a paste is detected here as a burst:
more text at once than anybody types.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

START, END = "\x1b[200~", "\x1b[201~"

BURST_S = 0.005
"""Maximum gap in seconds between pieces of terminal input that count as arriving together (one burst)."""

CONTINUED_S = 0.1
"""How long to wait for the rest of an escape sequence or of a long burst."""

BRACKETED_S = 5.0
"""How long to wait for the end marker of a bracketed paste. If the marker was lost, keys work again after this time."""

LONG_BURST = 1000
"""Number of characters from which a burst of input may be a paste that the terminal delivers in several pieces."""

MOST_TYPED = 4
"""Maximum number of characters that count as typing, not as a paste, when they arrive together without Enter.

Typed characters can arrive together over a slow connection.
"""

_SEQUENCE = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|O[A-Z])")
_UNFINISHED = re.compile(r"\x1b(?:\[[0-?]*[ -/]*|O)?\Z")
_COLOUR = re.compile(r"\x1b\[[\d;:]*m")
_EDITING_KEY = re.compile("[\x01\x03\x05\x11\x15\x17\x7f]")
_REPORT = re.compile(r"\x1b\[(?:[IO]|\?[\d;]*\$y|48;[\d;:]*t)")
"""Pattern for the escape sequences that report focus, modes and window size. A terminal may send them at any time."""


class Piece(NamedTuple):
    text: str
    is_paste: bool


def patience_s(burst: str) -> float:
    """Return how many seconds to wait for more terminal input before treating ``burst`` as complete.

    ``burst`` is the input so far. The result is 0 unless a paste or an escape sequence in it might be unfinished. The
    caller always waits at least ``BURST_S``, even if the result is 0.
    """
    if burst.rfind(START) > burst.rfind(END):
        return BRACKETED_S
    return CONTINUED_S if (len(burst) >= LONG_BURST and not burst.endswith(END)) or _UNFINISHED.search(burst) else 0


def split(burst: str) -> Iterator[Piece]:
    """Split terminal input that arrived together into pasted text and runs of key presses, in order.

    No piece is empty.
    """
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
