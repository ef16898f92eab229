"""Validation of TOML tables against their declared keys, with uniform error messages and line numbers.

It serves the config file, its plugin tables and the peers file.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import tomli

from sotbus.config.key import MAX_SHOWN, NAME_CHARACTERS
from sotbus.machine.text import UndecodableTextError, decode_text, lookalike_note, similar_names, syntax_error

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from sotbus.config.key import Key
    from sotbus.config.toml_lines import Path

    Lines = Mapping[Path, int]

SECRET_PARTS = ("secret", "password", "passwd", "passphrase", "token", "credential", "private")
SECRET_ENDINGS = ("key", "_pw", "urls")
"""Parts and endings of key names whose values are never printed. A key that ends in ``_file`` is exempt."""


class Problem(NamedTuple):
    """One error in a file.

    :param line: the line number, starting at 1, or None if it is unknown.
    :param keys: the table or key that it is about, if any.
    :param is_unknown: whether that table or key has no meaning, as opposed to an invalid value.
    """

    file: str
    line: int | None
    text: str
    keys: Path = ()
    is_unknown: bool = False

    def position(self) -> tuple[bool, str, int]:
        """Return a key that sorts problems by file and line. Those without a line come last."""
        return self.line is None, self.file, self.line or 0

    def __str__(self) -> str:
        return f"{self.file}: {self.text}" if self.line is None else f"{self.file}:{self.line}: {self.text}"


def parse(file: str, data: bytes) -> tuple[str, dict[str, Any]] | Problem:
    """Parse a TOML file. Return its text and its document, or a :class:`Problem` if it is invalid."""
    try:
        text = decode_text(data)
        return text, tomli.loads(text)
    except UndecodableTextError as error:
        return Problem(file, error.line, str(error))
    except (RecursionError, ValueError) as error:
        line = getattr(error, "lineno", None)  # a RecursionError has none
        return Problem(file, line if isinstance(line, int) else None, f"invalid TOML: {syntax_error(error)}")


class TableReader:
    """A validator for the tables of one TOML file. It collects the errors that it finds in ``problems``.

    :param lines: a function that returns the line number of each key. It is called only if there is an error.
    :param elsewhere: a function that takes an unknown key's name, and returns a hint if the key belongs in another
        table, or else ``""``.
    """

    def __init__(
        self, file: str, lines: Callable[[], Lines], elsewhere: Callable[[str], str] = lambda _name: ""
    ) -> None:
        self._file = file
        self._lines_of = lines
        self._lines: Lines | None = None
        self._elsewhere = elsewhere
        self.problems: list[Problem] = []

    def wrong(self, path: Path, text: str, *, is_unknown: bool = False) -> None:
        """Record a problem with the table or key at ``path``."""
        from sotbus.config.toml_lines import find_line

        if self._lines is None:
            self._lines = self._lines_of()
        self.problems.append(Problem(self._file, find_line(path, self._lines), text, path, is_unknown))

    def by_line(self) -> list[Problem]:
        """Return the problems, sorted by line."""
        return sorted(self.problems, key=Problem.position)

    def value(self, path: Path, title: str, key: Key, value: object) -> dict[str, Any]:
        """Validate one value. Return ``{attribute: value}``, or record a problem and return ``{}``.

        :param title: the key's name in error messages.
        """
        try:
            return {key.attribute: key.read(value)}
        except ValueError as error:
            found = "is invalid (value not shown)" if is_secret(key.name) else f"is {shown(value)}"
            self.wrong(path, f"{title} {found}; expected {error}{lookalike_note(_strings(value))}")
            return {}

    def table(self, path: Path, header: str, table: object, keys: Mapping[str, Key]) -> dict[str, Any]:
        """Validate a table, and return its valid values by attribute name.

        :param header: the table's header, for messages.
        """
        if not isinstance(table, dict):
            self.wrong(path, f"{header} must be a table, not a {'list' if isinstance(table, list) else 'single value'}")
            return {}
        values: dict[str, Any] = {}
        for name, value in table.items():
            if name in keys:
                values |= self.value((*path, name), f"{header} {name}", keys[name], value)
            else:
                instead = self._elsewhere(name) or nearest(name, keys)
                self.wrong(
                    (*path, name), f"{header} has no key {quoted(name)}{lookalike_note(name)}{instead}", is_unknown=True
                )
        # Report missing keys only if no key is unknown, or a misspelt key would be reported twice.
        for key in keys.values() if set(table) <= set(keys) else ():
            if key.required and key.name not in table:
                self.wrong(path, f"{header} is missing the key {key.name!r}; expected {expected_value(key)}")
        return values


def _strings(value: object) -> str:
    """Return the text of a string, or of the strings in a list."""
    items = value if isinstance(value, list) else [value]
    return "".join(item for item in items if isinstance(item, str))


def expected_value(key: Key) -> str:
    """Describe the values that a config key accepts. The text is the error that its validator raises for None."""
    try:
        key.read(None)
    except ValueError as error:
        return str(error)
    return "a value"


def plugin_header(name: str) -> str:
    """Return the header of a plugin's table, as it is written in the file."""
    bare = name and not name.strip(NAME_CHARACTERS.replace(".", ""))
    return f"[plugin.{name}]" if bare else f"[plugin.{quoted(name)}]"


def is_secret(key: object) -> bool:
    """Return whether a key's name suggests a secret value, which must not be printed."""
    word = str(key).lower()
    if word.endswith("_file"):
        return False
    return any(part in word for part in SECRET_PARTS) or word.endswith(SECRET_ENDINGS)


def shown(value: Any, *, inside: bool = True) -> str:
    """Format a value for an error message, truncated if it is long.

    :param inside: true to show the elements of a list; false to write just "a list".
    """
    if isinstance(value, dict):
        return "a table"
    if isinstance(value, list):
        if not inside or not value:
            return "a list" if value else "[]"
        return _truncate(f"[{', '.join(shown(item, inside=False) for item in value[:MAX_SHOWN])}]")
    if isinstance(value, str):
        return quoted(value)
    if isinstance(value, (bool, int, float)):
        try:
            return _truncate(repr(value))
        except ValueError:  # more digits than Python prints (sys.set_int_max_str_digits)
            return "a number with thousands of digits"
    return str(value)


def quoted(text: str) -> str:
    """Quote text, truncated if it is long."""
    return repr(text) if len(text) <= MAX_SHOWN else f"{text[:MAX_SHOWN]!r}..."


def _truncate(text: str) -> str:
    return text if len(text) <= MAX_SHOWN else f"{text[:MAX_SHOWN]}..."


def similar_name(word: str, known: Iterable[str]) -> str:
    """Return the known word that was probably meant by a misspelt one, or ``""`` if none is similar."""
    return "".join(similar_names(word, known, similarity=0.6)[:1])


def nearest(word: str, known: Iterable[str]) -> str:
    """Return a suggestion to append to an error about an unknown word.

    It names the most similar known word, or lists all known words if none is similar.
    """
    words = sorted(known)
    if close := similar_name(word, words):
        return f"; did you mean {close!r}?"
    return f"; choose from: {', '.join(words)}" if words else "; none are available"
