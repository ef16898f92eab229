"""A record of the empty values in a settings file before sotbus edits it, so that undoing the edit restores them.

Without it, they would look like leftovers of sotbus's own entries.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from sotbus.config.syntax import lines
from sotbus.config.syntax.patch import EMPTY, Keys, plain


@dataclass
class Baseline:
    """The state of one file before sotbus added to it. It holds none of the user's values.

    :param empty: the original value (``{}``, ``[]`` or None) of each key that was filled, by key path as a JSON array.
    :param file: ``"blank"`` for a file without data, ``"empty"`` for one with an empty table, otherwise ``""``.
    """

    empty: dict[str, Any] = field(default_factory=dict)
    file: str = ""

    @classmethod
    def restore(cls, saved: object) -> Baseline:
        """Rebuild a baseline from its ``asdict``. Anything else gives an empty one."""
        match saved:
            case {"empty": dict(empty), "file": str(file)}:
                return cls(dict(empty), file)
        return cls()

    def keep(self, old: Any, new: Any) -> None:
        """Record the empty values of ``old`` that ``new`` fills, and restore recorded ones that ``new`` deletes."""
        for keys, value in _values(old):
            name = json.dumps(keys, default=str)
            if value in EMPTY and _get(new, keys) not in EMPTY:
                self.empty[name] = value
            elif name in self.empty and _get(new, keys) is None:
                table = new
                for key in keys[:-1]:
                    table[key] = table.get(key) or {}
                    table = table[key]
                table[keys[-1]] = plain(self.empty[name])

    def note_file(self, text: str) -> None:
        """Note that the file exists, although its ``text`` has no data."""
        self.file = "empty" if re.search(r"^\s*{", text, re.MULTILINE) else "blank"

    def restore_file(self, text: str) -> str | None:
        """Return the final text of a file that has no data left, or None if the file was not there before."""
        if self.file == "blank" and (braces := re.search(r"^{}\s*\Z", text, re.MULTILINE)):
            return lines.delete(text, braces.start(), braces.start())
        return text if self.file or text.strip() not in ("", "{}") else None


def _values(table: Any, keys: Keys = ()) -> Iterator[tuple[Keys, Any]]:
    for key, value in table.items() if isinstance(table, dict) else ():
        yield (*keys, key), value
        yield from _values(value, (*keys, key))


def _get(table: Any, keys: Keys) -> Any:
    for key in keys:
        table = table.get(key) if isinstance(table, dict) else None
    return table
