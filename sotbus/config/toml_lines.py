"""The line numbers of the keys in a TOML text, for error messages. The parser returns only values.

Keys are read by TOML's rules (https://toml.io, Keys and Table) and values are skipped. The parser has already accepted
the text, so nothing is validated here.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

Path = tuple[str, ...]
"""The sequence of keys from the top level to a value."""


_PART = r"""[A-Za-z0-9_-]+|"(?:[^"\\\n]|\\.)*"|'[^'\n]*'"""
_KEY = re.compile(_PART)
_STATEMENT = re.compile(rf"[ \t]*(\[?\[?)[ \t]*((?:{_PART})(?:[ \t]*\.[ \t]*(?:{_PART}))*)")
_TOKEN = re.compile(
    r'''"""(?:\\.|[^\\])*?"""(?:"{0,2})|\'\'\'.*?\'\'\'(?:'{0,2})|"(?:[^"\\\n]|\\.)*"|'[^'\n]*'|#[^\n]*|[\[\]{}\n]''',
    re.DOTALL,
)
"""The tokens that determine where a statement ends: strings, comments, brackets and line feeds."""


def key_lines(text: str) -> dict[Path, int]:
    """Return the line number, starting at 1, of each table and of each key outside inline tables.

    A table's line is that of its own header, or else of the first key or header that implicitly creates it.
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
                lines[path] = line  # overrides an earlier header that created the table implicitly
            at = text.find("]", statement.end()) + 1 if brackets else statement.end()
        at, passed = _end_of_statement(text, at)
        line += passed
    return lines


def _end_of_statement(text: str, at: int) -> tuple[int, int]:
    """Return the position after the line feed that ends a statement, and the number of line feeds passed."""
    begin, depth = at, 0
    for token in _TOKEN.finditer(text, at):
        if token[0] in ("[", "{"):
            depth += 1
        elif token[0] in ("]", "}"):
            depth -= 1
        elif token[0] == "\n" and depth <= 0:
            return token.end(), text.count("\n", begin, token.end())
    return len(text), 0


def find_line(path: Path, lines: Mapping[Path, int]) -> int | None:
    """Return a key's line number. A key in an inline table gets the line of that table."""
    while path and path not in lines:
        path = path[:-1]
    return lines.get(path)


def _unquoted(part: str) -> str:
    """Remove the quotes from one part of a dotted key."""
    if part.startswith('"') and "\\" in part:
        import tomli

        return str(tomli.loads(f"key = {part}")["key"])
    return part[1:-1] if part[0] in "\"'" else part
