"""Edits to JSON text, with or without the comments and trailing commas of JSONC."""

from __future__ import annotations

import json
import re
from typing import Any

from sotbus.config.syntax import lines
from sotbus.config.syntax.brackets import Brackets
from sotbus.config.syntax.patch import Keys

_STRING = r'"(?:[^"\\]|\\.)*+"'
_TOKENS = re.compile(rf'(?P<comment>//[^\r\n]*|/\*.*?\*/)|{_STRING}|[\[\]{{}},:]|[^\s\[\]{{}},:"/]+', re.DOTALL)
_TRAILING_COMMA = re.compile(rf"{_STRING}|[\[{{]\s*,|(?P<comma>,)(?=\s*[\]}}])")


class JsonSyntax:
    def __init__(self, *, has_comments: bool) -> None:
        self._has_comments = has_comments

    def loads(self, text: str) -> Any:
        if self._has_comments:  # spaces take their place, so that errors name the right line and column
            text = _TOKENS.sub(lambda token: re.sub(r"\S", " ", token[0]) if token["comment"] else token[0], text)
            text = _TRAILING_COMMA.sub(lambda token: " " if token["comma"] else token[0], text)
        return json.loads(text) if text.strip() else {}

    def dumps(self, data: Any) -> str:
        return json.dumps(data, indent=2, ensure_ascii=False) + "\n"

    def add(self, text: str, keys: Keys, value: Any) -> str:
        if _root(text) is None:
            text = lines.append(text, ["{}"])
        parent = _brackets(text, keys[:-1])
        found = re.search(r'^([ \t]+)"', text, re.MULTILINE)
        indent = found[1] if found else "  "
        label = f"{json.dumps(str(keys[-1]), ensure_ascii=False)}: " if text[parent.opening] == "{" else ""
        inline, block = (label + json.dumps(value, indent=each, ensure_ascii=False) for each in (None, indent))
        return parent.append(inline, block.split("\n"), indent)

    def remove(self, text: str, keys: Keys) -> str:
        parent = _brackets(text, keys[:-1])
        return parent.remove(_index(parent, keys[-1]))

    def replace(self, text: str, keys: Keys, value: Any) -> str:
        parent = _brackets(text, keys[:-1])
        member = parent.members[_index(parent, keys[-1])]
        return text[: member.value] + json.dumps(value, ensure_ascii=False) + text[member.end :]


def _root(text: str) -> int | None:
    return next((token.start() for token in _TOKENS.finditer(text) if not token["comment"]), None)


def _brackets(text: str, keys: Keys) -> Brackets:
    found = Brackets(text, _root(text) or 0, _TOKENS)
    for key in keys:
        found = Brackets(text, found.members[_index(found, key)].value, _TOKENS)
    return found


def _index(parent: Brackets, key: str | int) -> int:
    """Return the index of the member with this key or list index.

    If a key is repeated, its last member is used, as parsers do.
    """
    if isinstance(key, int):
        return key
    return {json.loads(parent.text[member.start : member.key_end]): at for at, member in enumerate(parent.members)}[key]
