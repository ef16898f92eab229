"""Insert and delete whole lines of text.

The text keeps its line endings (LF or CRLF). If it does not end with a newline, none is added.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

_LINE_END = re.compile(r"\r?\n|\Z")


def newline(text: str) -> str:
    """Return the line ending, LF or CRLF, of the text's first line."""
    found = _LINE_END.search(text)
    return (found and found[0]) or "\n"


def start(text: str, position: int) -> int:
    return text.rfind("\n", 0, position) + 1


def end(text: str, position: int) -> int:
    """Return the position of the next line end, or the length of the text."""
    found = _LINE_END.search(text, position)
    return found.start() if found else len(text)


def indentation(text: str, position: int) -> str:
    line = text[start(text, position) : position]
    return line.removesuffix(line.lstrip(" \t"))


def insert(text: str, position: int, lines: Iterable[str]) -> str:
    """Return the text with new lines inserted below the line that contains the offset ``position``."""
    at = end(text, position)
    return text[:at] + "".join(newline(text) + line for line in lines) + text[at:]


def prepend(text: str, lines: Iterable[str]) -> str:
    return "".join(line + newline(text) for line in lines) + text


def append(text: str, lines: Iterable[str]) -> str:
    return insert(text, len(_without_line_end(text)), lines) if text else prepend(text, lines)


def delete(text: str, first: int, last: int) -> str:
    """Return the text without the whole lines that the offsets ``first`` to ``last`` touch."""
    before, after = text[: start(text, first)], text[end(text, last) :]
    return _without_line_end(before) + after if before else after.partition("\n")[2]


def _without_line_end(text: str) -> str:
    return text[:-2] if text.endswith("\r\n") else text.removesuffix("\n")
