"""Text that fits a terminal: lines wrapped between words, and columns that allow for wide characters."""

from __future__ import annotations

from unicodedata import category, east_asian_width

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

FEW = 10
"""A list for people includes the entries that are not live only if there are at most this many."""

_WORD = r"\s*(?:'[^']*'\S*|\S+)"
"""A word with the spaces before it; a command in quotes is one, so that it can be copied from one line."""

_HEAD = r" *(?:(?:hint|note|warning): |\S.*? {2,}(?=\S))?"
"""A line's indentation, and its label or first column: wrapped lines are indented as far."""


def cells(text: str) -> int:
    """How many columns of a terminal a text without controls takes."""
    if text.isascii():
        return len(text)
    return sum(
        0 if category(character) in ("Mn", "Me", "Cf") else 2 if east_asian_width(character) in "WF" else 1
        for character in text
    )


def padded(text: str, width: int) -> str:
    """The text with spaces after it, up to ``width`` columns."""
    return text + " " * (width - cells(text))


def columns(rows: Sequence[Sequence[str]], least: Sequence[int] = (0, 0, 0, 0)) -> list[list[str]]:
    """The rows with each cell padded to the widest of its column. :param least: the columns' least widths."""
    widths = [max(width, *map(cells, column)) for width, column in zip(least, zip(*rows, strict=True), strict=False)]
    return [[padded(cell, width) for cell, width in zip(row, widths, strict=True)] for row in rows]


def omitted_note(count: int, status: str) -> str:
    """The last line of a list whose status filter left some entries out."""
    return f"({count} more not {status}: search with --name TEXT, or list all with --status all)"


def wrapped(text: str, width: int) -> str:
    """The text in lines of at most ``width`` columns; wrapped lines begin below the line's text.

    A word that is longer is left whole.
    """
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
