"""A record of the empty values that a settings file had before sotbus edited it.

Undoing an edit deletes the tables and lists that become empty. This record lets it keep those that the user's file
already had.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from sotbus.config.syntax import lines
from sotbus.config.syntax.patch import EMPTY, Keys, plain


class EmptyFile(StrEnum):
    """The way in which a settings file had no data."""

    BLANK = "blank"
    BRACES = "empty"
    """It held only ``{}``."""


@dataclass
class Baseline:
    """The parts of a settings file that were empty before sotbus added to it. It holds none of the user's data.

    :param empty: the original empty value (``{}``, ``[]`` or None) of each key that sotbus filled. It is indexed by the
        key's path, written as a JSON array.
    :param file: how the file was empty, if it existed without data, and otherwise ``""``.
    """

    empty: dict[str, Any] = field(default_factory=dict)
    file: EmptyFile | str = ""

    @classmethod
    def restore(cls, saved: object) -> Baseline:
        """Rebuild a baseline from the dict that ``dataclasses.asdict`` made. Other values give an empty baseline."""
        match saved:
            case {"empty": dict(empty), "file": str(file)}:
                return cls(dict(empty), file)
        return cls()

    def keep(self, old: Any, new: Any) -> None:
        """Track a settings file's empty values (``{}``, ``[]``, None) during an edit, so that an undo restores them.

        ``old`` and ``new`` are the file's data before and after the edit. If the edit fills an empty value, remember
        that value. If it deletes a key whose empty value was remembered earlier, put that value back into ``new``.
        """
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
        """Record that the settings file already exists without data, so that undoing the edit does not delete it."""
        self.file = EmptyFile.BRACES if re.search(r"^\s*{", text, re.MULTILINE) else EmptyFile.BLANK

    def restore_file(self, text: str) -> str | None:
        """Return the text to write after an undo has removed all data from a settings file.

        Return None if the file should be deleted, because it did not exist before sotbus edited it.
        """
        if self.file == EmptyFile.BLANK and (braces := re.search(r"^{}\s*\Z", text, re.MULTILINE)):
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
