"""Parsed config files, and the settings that result when each is read over the next."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from sotbus.config.schema import validate

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.config.key import Key
    from sotbus.config.table import Lines, Problem
    from sotbus.config.toml_lines import Path


@dataclass(eq=False, repr=False)
class ConfigFile:
    """A parsed config file. It has no ``repr``, since it may hold secrets."""

    path: str
    text: str
    document: dict[str, Any]
    _lines: Lines | None = field(default=None, init=False)

    def get(self, keys: Path) -> Any:
        return value_at(self.document, keys)

    def names(self, keys: Path) -> list[str]:
        """Return the strings in a key's list. An invalid value has none."""
        value = self.get(keys)
        return [name for name in value if isinstance(name, str)] if isinstance(value, list) else []

    def lines(self) -> Lines:
        """Return the line number of each table and key. They are computed on first use, since few callers ask."""
        from sotbus.config.toml_lines import key_lines

        if self._lines is None:
            self._lines = key_lines(self.text)
        return self._lines

    def locate(self, keys: Path) -> tuple[str, int | None]:
        """Return this file's path and a key's line."""
        from sotbus.config.toml_lines import find_line

        return self.path, find_line(keys, self.lines())


def value_at(document: Any, keys: Path) -> Any:
    """Return the value of a nested key in a parsed file, or None if it is not set."""
    for key in keys:
        document = document.get(key) if isinstance(document, dict) else None
    return document


def merge(
    files: Sequence[ConfigFile], keys: Sequence[Key], default_plugins: Sequence[str]
) -> tuple[dict[str, Any], list[Problem]]:
    """Validate files, of which an earlier one wins key by key. Return the values by attribute name, and all problems.

    The ``extra_plugins`` of all files add up, and are appended to ``plugins``. A common file may have the table of a
    plugin that it enables and a host's file does not. Such a table is left out.
    """
    listing = next((file for file in files if file.get(("plugins",)) is not None), None)
    listed = listing.names(("plugins",)) if listing else default_plugins
    extra = [name for file in reversed(files) for name in file.names(("extra_plugins",))]
    merged: dict[str, Any] = {}
    problems = []
    for file in files:
        may_have_table = [*listed, *extra, *file.names(("plugins",))]
        values, found = validate(file.path, file.document, file.lines, keys, may_have_table)
        merged = _overlaid(merged, values)
        problems += found
    if "extra_plugins" in merged:
        merged["extra_plugins"] = tuple(dict.fromkeys(extra))
        merged["plugins"] = tuple(dict.fromkeys((*merged.get("plugins", default_plugins), *extra)))
    overridden = {name for file in files for name in file.names(("plugins",))}.difference(listed, extra)
    for name in overridden:
        merged.get("plugin_tables", {}).pop(name, None)
    return merged, problems


def _overlaid(upper: dict[str, Any], lower: dict[str, Any]) -> dict[str, Any]:
    merged = dict(upper)
    for name, value in lower.items():
        if name not in upper:
            merged[name] = value
        elif isinstance(upper[name], dict) and isinstance(value, dict):
            merged[name] = _overlaid(upper[name], value)
    return merged
