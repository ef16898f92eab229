"""Text layout for terminals: word wrapping, and columns that allow for wide characters."""

from __future__ import annotations

from typing import TYPE_CHECKING
from unicodedata import category, east_asian_width

if TYPE_CHECKING:
    from collections.abc import Sequence

FEW = 10
"""Maximum number of inactive entries that a listing shows by default. If there are more, it prints only their count."""

_WORD = r"\s*(?:'[^']*'\S*|\S+)"
"""Pattern for a word with its leading spaces. A quoted command counts as one word, so that it is never split."""

_HEAD = r" *(?:(?:hint|note|warning): |\S.*? {2,}(?=\S))?"
"""Pattern for the start of a line: its indentation, and its label (such as ``hint:``) or first column.

When the line is wrapped, the continuation lines are indented by the width of this match.
"""


def cells(text: str) -> int:
    """Return the width in terminal columns of a text without control characters."""
    if text.isascii():
        return len(text)
    return sum(
        0 if category(character) in ("Mn", "Me", "Cf") else 2 if east_asian_width(character) in "WF" else 1
        for character in text
    )


def padded(text: str, width: int) -> str:
    """Pad a text with trailing spaces to ``width`` columns."""
    return text + " " * (width - cells(text))


def columns(rows: Sequence[Sequence[str]], least: Sequence[int] = (0, 0, 0, 0)) -> list[list[str]]:
    """Pad each cell to the width of its column's widest cell.

    :param least: the minimum width of each column.
    """
    widths = [max(width, *map(cells, column)) for width, column in zip(least, zip(*rows, strict=True), strict=False)]
    return [[padded(cell, width) for cell, width in zip(row, widths, strict=True)] for row in rows]


def omitted_note(count: int, status: str) -> str:
    """Return the last line of a filtered list, which says that ``count`` entries without ``status`` were left out."""
    return f"({count} more not {status}: search with --name TEXT, or list all with --status all)"


def wrapped(text: str, width: int) -> str:
    """Wrap a text to ``width`` columns, with a hanging indent. A word that is wider than a line is not broken."""
    return "\n".join(line if cells(line) <= width else _broken(line, width) for line in text.split("\n"))


def _broken(line: str, width: int) -> str:
    import re

    head = re.match(_HEAD, line)
    indent = cells(head[0]) if head else 0
    if indent > width // 2:
        indent = len(line) - len(line.lstrip(" ")) + 4
    done: list[str] = []
    taken = 0
    for word in re.findall(_WORD, line):
        size = cells(word)
        if taken and taken + size > width:
            word = "\n" + " " * indent + word.lstrip()
            taken, size = 0, cells(word) - 1
        done.append(word)
        taken += size
    return "".join(done)
