"""Edits to TOML text. A statement is deleted with the comment on its line; lines that hold only a comment stay."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from difflib import SequenceMatcher
from functools import reduce
from operator import getitem
from typing import Any

import tomli
import tomlkit

from sotbus.config.syntax import lines
from sotbus.config.syntax.brackets import Brackets, Member
from sotbus.config.syntax.patch import Keys

_TOKENS = re.compile(
    r'(?P<comment>#[^\r\n]*)|"""(?:\\.|[^\\])*?"{3,5}|"(?:[^"\\\n]|\\.)*+"'
    r"|'''.*?'{3,5}|'[^'\n]*'"
    r"""|[\[\]{},=\n]|[^\s\[\]{},="'#]+""",
    re.DOTALL,
)


@dataclass
class _Statement:
    """One TOML statement: a ``[header]`` or a ``key = value``.

    :param table: the key path of the table that the statement opens or is in. An array of tables adds an index.
    :param keys: the full key path of a value, or the same as ``table`` for a header.
    :param value: the text offset of the value; 0 for a header.
    """

    table: Keys
    keys: Keys
    start: int
    value: int
    end: int


class TomlSyntax:
    def loads(self, text: str) -> Any:
        return tomli.loads(text)

    def dumps(self, data: Any) -> str:
        has_bare_keys = not all(isinstance(value, dict) for value in data.values())
        return "# A key without a [table] goes above the file's first table.\n" * has_bare_keys + tomlkit.dumps(data)

    def add(self, text: str, keys: Keys, value: Any) -> str:
        statements, parent = list(_statements(text)), keys[:-1]
        if inline := _inline(text, statements, keys):
            brackets, rest = inline
            return brackets.append(_render(value) if isinstance(rest[0], int) else _pair(rest, value))
        if isinstance(keys[-1], int):
            return _add_table(text, [f"[[{_dotted(parent)}]]", *(_pair((key,), item) for key, item in value.items())])
        if isinstance(value, dict):
            for key, item in value.items():
                text = self.add(text, (*keys, key), item)
            return text if value else _add_table(text, [f"[{_dotted(keys)}]"])
        for stmt in reversed(statements):  # the table has a header, or consists of dotted keys
            if _is_within(parent, stmt.table) and _is_within(stmt.keys, parent):
                line = lines.indentation(text, stmt.start) + _pair(keys[len(stmt.table) :], value)
                end = min((later.start for later in statements if later.start > stmt.start), default=len(text))
                commented = re.compile(rf"^# {re.escape(line.partition('=')[0])}=[^\r\n]*", re.MULTILINE)
                default = commented.search(text, stmt.end, end)  # a template explains the key there
                return lines.insert(text, default.end() if default else stmt.end, [line])
        if parent:
            return _add_table(text, [f"[{_dotted(parent)}]", _pair(keys[-1:], value)])
        return lines.prepend(text, [_pair(keys, value)])

    def remove(self, text: str, keys: Keys) -> str:
        statements = list(_statements(text))
        if _inline(text, statements, keys):
            return _remove_inline(text, keys)
        deleted = [stmt for stmt in statements if _is_within(stmt.keys, keys)]
        rest = [stmt for stmt in statements if _is_within(stmt.keys, keys[:-1]) and not _is_within(stmt.keys, keys)]
        own = [stmt for stmt in rest if stmt.table == keys[:-1]]
        if len(own) == 1 < len(rest) and not own[0].value and any(stmt.table == keys[:-1] for stmt in deleted):
            deleted += own  # the header has lost its last key, and the subtables do not need it
        for stmt in sorted(deleted, key=lambda stmt: -stmt.start):
            line = lines.start(text, stmt.start)
            above = lines.start(text, max(line - 1, 0))
            has_gap = not stmt.value and text[above:line].isspace()
            text = lines.delete(text, above if has_gap else line, stmt.end)
        return text

    def replace(self, text: str, keys: Keys, value: Any) -> str:
        statements = list(_statements(text))
        found: list[_Statement | Member] = [stmt for stmt in statements if stmt.value and stmt.keys == keys]
        if inline := _inline(text, statements, keys):
            found += [member for own, member in _members(inline[0]) if own == inline[1]]
        if found:
            return text[: found[0].value] + _render(value) + text[found[0].end :]
        if isinstance(value, list) and any(stmt.table == (*keys, 0) for stmt in statements):  # an array of tables
            document = tomlkit.parse(text)
            _update(reduce(getitem, keys, document), value)
            return tomlkit.dumps(document)
        return self.add(self.remove(text, keys), keys, value)


def _update(node: Any, value: Any) -> None:
    """Make tomlkit's table or array equal to ``value``, keeping the items that stay, with their comments."""
    old = node.unwrap()
    if isinstance(old, dict):
        pairs = {key: item for key, item in value.items() if key in old}
        for key in old.keys() - value.keys():
            del node[key]
        node.update({key: item for key, item in value.items() if key not in old})
    elif len(old) == len(value):
        pairs = dict(enumerate(value))
    else:
        pairs, matcher = {}, SequenceMatcher(None, [*map(repr, old)], [*map(repr, value)], autojunk=False)
        for action, start, end, new_start, new_end in reversed(matcher.get_opcodes()):
            if action != "equal":
                for index in reversed(range(start, end)):
                    del node[index]
                for item in reversed(value[new_start:new_end]):
                    node.insert(start, item)
    for key, item in pairs.items():
        if isinstance(item, dict | list) and type(old[key]) is type(item):
            _update(node[key], item)
        elif old[key] != item:
            node[key] = item


def _statements(text: str) -> Iterator[_Statement]:
    table: Keys = ()
    last_index: dict[Keys, int] = {}
    for tokens in _logical_lines(text):
        start, end = tokens[0].start(), tokens[-1].end()
        if tokens[0][0] != "[":
            equals = [token[0] for token in tokens].index("=")
            keys = (*table, *_parse_keys(text[start : tokens[equals].start()]))
            yield _Statement(table, keys, start, tokens[equals + 1].start(), end)
            continue
        names, table = _parse_keys(text[start:end].strip("[]")), ()
        for number, name in enumerate(names, 1):
            table += (name,)
            if number == len(names) and tokens[1][0] == "[":
                last_index[table] = last_index.get(table, -1) + 1
            if table in last_index:
                table += (last_index[table],)
        yield _Statement(table, table, start, 0, end)


def _logical_lines(text: str) -> Iterator[list[re.Match[str]]]:
    """Yield the tokens of each statement, without comments."""
    depth, tokens = 0, []
    for token in _TOKENS.finditer(text + "\n"):
        if token[0] != "\n" and not token["comment"]:
            tokens.append(token)
            depth += (token[0] in ("[", "{")) - (token[0] in ("]", "}"))
        elif tokens and not depth:
            yield tokens
            tokens = []


def _inline(text: str, statements: list[_Statement], keys: Keys) -> tuple[Brackets, Keys] | None:
    """Find the innermost TOML array or inline table that contains the key path ``keys``.

    Return its brackets and the rest of the path inside it, or None if there is no such array or table.
    """
    found, rest = None, keys
    values = [(stmt.keys, stmt.value) for stmt in statements if stmt.value]
    while step := next(((own, value) for own, value in values if _is_within(rest[:-1], own)), None):
        brackets, rest = Brackets(text, step[1], _TOKENS), rest[len(step[0]) :]
        found, values = (brackets, rest), [(own, member.value) for own, member in _members(brackets)]
    return found


def _members(brackets: Brackets) -> list[tuple[Keys, Member]]:
    text = brackets.text
    if text[brackets.opening] == "[":
        return [((index,), member) for index, member in enumerate(brackets.members)]
    return [(_parse_keys(text[member.start : member.key_end]), member) for member in brackets.members]


def _remove_inline(text: str, keys: Keys) -> str:
    """Return the TOML text without the value at ``keys``, which is inside an array or an inline table.

    Dotted keys can spread the value over several members, as in ``{a.x = 1, a.y = 2}``. All of them are removed.
    """
    while inline := _inline(text, list(_statements(text)), keys):
        brackets, rest = inline
        matches = [index for index, (own, _) in enumerate(_members(brackets)) if _is_within(own, rest)]
        text = brackets.remove(matches.pop())
        if not matches:
            break
    return text


def _add_table(text: str, table: list[str]) -> str:
    return lines.append(text, ["", *table] if text else table)


def _is_within(keys: Keys, outer: Keys) -> bool:
    return keys[: len(outer)] == outer


def _parse_keys(dotted: str) -> Keys:
    keys, table = [], tomli.loads(f"{dotted} = 0")
    while table:
        ((key, table),) = table.items()
        keys.append(key)
    return tuple(keys)


def _dotted(keys: Keys) -> str:
    return ".".join(tomlkit.key(key).as_string() for key in keys)


def _pair(keys: Keys, value: Any) -> str:
    return f"{_dotted(keys)} = {_render(value)}"


def _render(value: Any) -> str:
    if isinstance(value, dict):
        return f"{{ {', '.join(_pair((key,), item) for key, item in value.items())} }}" if value else "{}"
    if isinstance(value, list):
        return f"[{', '.join(map(_render, value))}]"
    return str(tomlkit.item(value).as_string())
