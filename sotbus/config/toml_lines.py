"""The line of each key of a TOML text, for messages; the parser returns values only.

Keys are read by TOML's rules (https://toml.io, Keys and Table), values are skipped. The parser has accepted the text,
so nothing is validated here.
"""

from __future__ import annotations

import re

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

    Path = tuple[str, ...]
    """The keys from the top to a value."""

_PART = r"""[A-Za-z0-9_-]+|"(?:[^"\\\n]|\\.)*"|'[^'\n]*'"""
_KEY = re.compile(_PART)
_STATEMENT = re.compile(rf"[ \t]*(\[?\[?)[ \t]*((?:{_PART})(?:[ \t]*\.[ \t]*(?:{_PART}))*)")
_TOKEN = re.compile(
    r'''"""(?:\\.|[^\\])*?"""(?:"{0,2})|\'\'\'.*?\'\'\'(?:'{0,2})|"(?:[^"\\\n]|\\.)*"|'[^'\n]*'|#[^\n]*|[\[\]{}\n]''',
    re.DOTALL,
)
"""Whatever may contain or end a line: strings, comments, brackets, line feeds."""


def lines_of(text: str) -> dict[Path, int]:
    """The line, counted from 1, of each table and of each key that is not in an inline table.

    A table's line is that of its own header, or else of the first key or header that makes it.
    """
    text = text.replace("\r\n", "\n")
    lines: dict[Path, int] = {}
    table: Path = ()
    at, line = 0, 1
    while at < len(text):
        statement = _STATEMENT.match(text, at)
        if statement is not None:
            brackets, keys = statement.groups()
            path = () if brackets else table
            for part in _KEY.findall(keys):
                path += (_unquoted(part),)
                lines.setdefault(path, line)
            if brackets:
                table = path
            if brackets == "[":
                lines[path] = line  # also where a header further up made the table in passing
            at = text.find("]", statement.end()) + 1 if brackets else statement.end()
        at, passed = _end_of_statement(text, at)
        line += passed
    return lines


def _end_of_statement(text: str, at: int) -> tuple[int, int]:
    """The position after the line feed that ends a statement, and the number of line feeds up to there."""
    begin, depth = at, 0
    for token in _TOKEN.finditer(text, at):
        if token[0] in ("[", "{"):
            depth += 1
        elif token[0] in ("]", "}"):
            depth -= 1
        elif token[0] == "\n" and depth <= 0:
            return token.end(), text.count("\n", begin, token.end())
    return len(text), 0


def line_of(path: Path, lines: Mapping[Path, int]) -> int | None:
    """The line of a key, also of one in an inline table, which is on its table's line."""
    while path and path not in lines:
        path = path[:-1]
    return lines.get(path)


def _unquoted(part: str) -> str:
    """One part of a key without its quotes."""
    if part.startswith('"') and "\\" in part:
        import tomli

        return str(tomli.loads(f"key = {part}")["key"])
    return part[1:-1] if part[0] in "\"'" else part
