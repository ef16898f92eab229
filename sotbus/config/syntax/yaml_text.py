"""Edits to YAML text. An entry is deleted with the comment on its line; lines that hold only a comment stay."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import yaml  # type: ignore[import-untyped, unused-ignore]

from sotbus.config.syntax import lines
from sotbus.config.syntax.brackets import Brackets
from sotbus.config.syntax.patch import Keys

_TOKENS = re.compile(r"""(?P<comment>#[^\r\n]*)|"(?:[^"\\]|\\.)*+"|'[^']*'|[\[\]{},:]|[^\s\[\]{},:]+""", re.DOTALL)


@dataclass
class _YamlValue:
    """The position of a value in YAML text.

    PyYAML's node objects cannot be used for this. They report an alias (``*name``) at the position of its anchor
    (``&name``), and a value's range includes the comments that follow it.

    :param entry: the offset of the value's key. A list item has no key, so there it equals ``start``.
    :param opening: the offset of the opening bracket, if the value is written as ``[...]`` or ``{...}``.
    """

    entry: int
    start: int
    end: int
    opening: int | None = None
    children: dict[Any, _YamlValue] = field(default_factory=dict)

    @property
    def is_block(self) -> bool:
        return self.opening is None and bool(self.children)


class YamlSyntax:
    def loads(self, text: str) -> Any:
        try:
            data = yaml.safe_load(text)
        except yaml.YAMLError as error:
            # The error's own text quotes the line, which may hold an API key.
            mark = getattr(error, "problem_mark", None)
            where = f" (line {mark.line + 1}, column {mark.column + 1})" if mark else ""
            raise ValueError(f"invalid YAML{where}") from None
        return {} if data is None else data

    def dumps(self, data: Any) -> str:
        return str(yaml.safe_dump(data, sort_keys=False, allow_unicode=True, width=sys.maxsize))

    def add(self, text: str, keys: Keys, value: Any) -> str:
        parent = _find(text, keys[:-1])
        entry = [value] if isinstance(keys[-1], int) else {keys[-1]: value}
        if parent.opening is not None:
            return Brackets(text, parent.opening, _TOKENS).append(_flow(entry)[1:-1])
        first = next(iter(parent.children.values()), parent)
        block = self._block(entry, lines.indentation(text, first.entry))
        if len(keys) == 1 and not re.search(r"^\.\.\.", text, re.MULTILINE):
            return lines.append(text, block)  # below the comments, which may be examples for the last key
        return lines.insert(text, parent.end, block)

    def remove(self, text: str, keys: Keys) -> str:
        parent = _find(text, keys[:-1])
        if parent.opening is not None:
            return Brackets(text, parent.opening, _TOKENS).remove(list(parent.children).index(keys[-1]))
        node = parent.children[keys[-1]]
        first = lines.start(text, node.entry)
        for line in reversed(list(re.finditer(r"^[ \t]*[^#\s]", text[first : node.end], re.MULTILINE))):
            text = lines.delete(text, first + line.start(), first + line.start())
        return text

    def replace(self, text: str, keys: Keys, value: Any) -> str:
        node = _find(text, keys)
        if node.start == node.end and isinstance(value, dict | list) and value:
            return lines.insert(text, node.end, self._block(value, lines.indentation(text, node.entry) + "  "))
        for key in reversed(node.children) if node.is_block else ():
            text = self.remove(text, (*keys, key))
        if node.is_block:
            return text if value is None else self.replace(text, keys, value)
        return text[: node.start] + " " * (node.start == node.end) + _flow([value])[1:-1] + text[node.end :]

    def _block(self, value: Any, margin: str) -> list[str]:
        return [margin + line for line in self.dumps(value).splitlines()]


def _flow(value: Any) -> str:
    return str(yaml.safe_dump(value, default_flow_style=True, sort_keys=False, width=sys.maxsize)).strip()


def _find(text: str, keys: Keys) -> _YamlValue:
    try:
        events = iter(list(yaml.parse(text, yaml.SafeLoader)))
    except yaml.YAMLError as error:
        raise ValueError(error) from error
    first = next((event for event in events if isinstance(event, yaml.NodeEvent)), None)
    node = _read(text, first, events) if first else _YamlValue(0, 0, 0)
    for key in keys:
        node = node.children[key]
    return node


def _read(text: str, event: Any, events: Iterator[Any]) -> _YamlValue:
    """Build the node for the YAML value that begins with the parser event ``event``, consuming its other events."""
    start, end = event.start_mark.index, event.end_mark.index
    node = _YamlValue(start, start, start + len(text[start:end].rstrip()))
    if not isinstance(event, yaml.CollectionStartEvent):
        return node
    while not isinstance(inner := next(events), yaml.CollectionEndEvent):
        key, child = len(node.children), _read(text, inner, events)
        if isinstance(event, yaml.MappingStartEvent):
            key, child = getattr(inner, "value", key), _read(text, next(events), events)
            child.entry = inner.start_mark.index
        node.children[key], node.end = child, child.end
    if event.flow_style:
        node.opening, node.end = end - 1, inner.end_mark.index
    return node
