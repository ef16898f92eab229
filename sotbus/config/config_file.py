"""The config file and its supplement once they are parsed, and the merging of their settings.

This module is imported only if a file has a key, so that a command without settings starts faster.
"""

from __future__ import annotations

import os

from sotbus.config.schema import validate
from sotbus.config.table import Problem, parse

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

    from sotbus.config.key import Key
    from sotbus.config.table import Lines
    from sotbus.config.toml_lines import Path


class ConfigFile:
    """A parsed config file or supplement."""

    def __init__(self, path: str, text: str, document: dict[str, Any]) -> None:
        self.path, self._text, self.document = path, text, document
        self._lines: Lines | None = None

    def get(self, keys: Path) -> Any:
        return value_at(self.document, keys)

    def lines(self) -> Lines:
        """Return the line number of each table and key. They are computed on first use, since few callers ask."""
        from sotbus.config.toml_lines import key_lines

        if self._lines is None:
            self._lines = key_lines(self._text)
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


def parse_files(contents: Mapping[str, bytes], cache: str | None) -> tuple[list[ConfigFile], list[Problem]]:
    """Parse files, given by their paths. Return the valid ones, and a problem for each of the others."""
    files, problems = [], []
    for path, data in contents.items():
        kept = None
        if cache is not None:
            from sotbus.config.document_cache import DocumentCache

            kept = DocumentCache(cache, os.path.basename(path))
        if isinstance(parsed := parse(path, data, kept), Problem):
            problems.append(parsed)
        else:
            files.append(ConfigFile(path, *parsed))
    return files, problems


def merge(
    files: Sequence[ConfigFile], supplement: str | None, keys: Sequence[Key], default_plugins: Sequence[str]
) -> tuple[dict[str, Any], list[Problem]]:
    """Validate the config file and then its supplement. Return the values by attribute name, and all problems.

    The config file wins, key by key, except that the supplement's plugins are appended.
    """
    lists = {file.path == supplement: names for file in files if isinstance(names := file.get(("plugins",)), list)}
    enabled = [name for name in (*lists.get(False, default_plugins), *lists.get(True, ())) if isinstance(name, str)]
    merged: dict[str, Any] = {}
    problems = []
    for file in files:
        values, found = validate(file.path, file.document, file.lines, keys, enabled)
        if file.path == supplement and "plugins" in values:
            merged["plugins"] = tuple(dict.fromkeys((*merged.get("plugins", default_plugins), *values["plugins"])))
        merged = _overlaid(merged, values)
        problems += found
    return merged, problems


def _overlaid(upper: dict[str, Any], lower: dict[str, Any]) -> dict[str, Any]:
    merged = dict(upper)
    for name, value in lower.items():
        if name not in upper:
            merged[name] = value
        elif isinstance(upper[name], dict) and isinstance(value, dict):
            merged[name] = _overlaid(upper[name], value)
    return merged
