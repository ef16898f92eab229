"""How every table of a TOML file is read: by its declared keys, with one wording of what is wrong, and where.

The config file, the plugins' tables in it and the peers file are read so. Imported only where a file has a key.
"""

from __future__ import annotations

from codecs import BOM_UTF8

from sotbus.config.key import MAX_SHOWN, NAME_CHARACTERS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from typing import Any

    from sotbus.config.document_cache import DocumentCache
    from sotbus.config.key import Key
    from sotbus.config.toml_lines import Path

    Lines = Mapping[Path, int]

SECRET_PARTS = ("secret", "password", "passwd", "passphrase", "token", "credential", "private")
SECRET_ENDINGS = ("key", "_pw")
"""Keys whose values are never printed; ``key_file`` names a file, so it is."""


class Problem:
    """One thing that is wrong with a file.

    :param line: counted from 1, or None where it is not known.
    """

    __slots__ = ("file", "line", "text")

    def __init__(self, file: str, line: int | None, text: str) -> None:
        self.file = file
        self.line = line
        self.text = text

    def __str__(self) -> str:
        return f"{self.file}: {self.text}" if self.line is None else f"{self.file}:{self.line}: {self.text}"


def parse(file: str, data: bytes, cache: DocumentCache | None = None) -> tuple[str, dict[str, Any]] | Problem:
    """The text of a TOML file and its document, or why it has none.

    :param cache: keeps the document for the next command.
    """
    try:
        text = data.removeprefix(BOM_UTF8).decode("utf-8")  # some editors put a byte order mark first
        document = cache.read(data) if cache is not None else None
        if document is None:
            import tomli

            document = tomli.loads(text)
            if cache is not None:
                cache.write(data, document, is_secret)
        return text, document
    except UnicodeDecodeError as error:
        return Problem(file, data.count(b"\n", 0, error.start) + 1, f"invalid UTF-8 at byte {error.start}")
    except (RecursionError, ValueError) as error:
        line = getattr(error, "lineno", None)  # a RecursionError has none
        return Problem(file, line if isinstance(line, int) else None, f"invalid TOML: {error}")


class Reader:
    """Reads the tables of one document, and collects its ``problems``.

    :param lines: the document's lines, asked only for what is wrong.
    :param elsewhere: says in which other table an unknown key belongs; ``""`` for none.
    """

    def __init__(
        self, file: str, lines: Callable[[], Lines], elsewhere: Callable[[str], str] = lambda _name: ""
    ) -> None:
        self._file = file
        self._lines_of = lines
        self._lines: Lines | None = None
        self._elsewhere = elsewhere
        self.problems: list[Problem] = []

    def wrong(self, path: Path, text: str) -> None:
        """Note a problem with the table or key at a path."""
        from sotbus.config.toml_lines import line_of

        if self._lines is None:
            self._lines = self._lines_of()
        self.problems.append(Problem(self._file, line_of(path, self._lines), text))

    def by_line(self) -> list[Problem]:
        """The problems in the order of their lines."""
        return sorted(self.problems, key=lambda problem: (problem.line is None, problem.line or 0))

    def value(self, path: Path, title: str, key: Key, value: object) -> dict[str, Any]:
        """The value by its key's attribute, or nothing where it is wrong. :param title: names the key in a message."""
        try:
            return {key.attribute: key.read(value)}
        except ValueError as error:
            found = "is invalid (value not shown)" if is_secret(key.name) else f"is {shown(value)}"
            self.wrong(path, f"{title} {found}; expected {error}")
            return {}

    def table(self, path: Path, header: str, table: object, keys: Mapping[str, Key]) -> dict[str, Any]:
        """A table's valid values, by their keys' attributes.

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
                self.wrong((*path, name), f"{header} has no key {quoted(name)}{instead}")
        for key in keys.values() if set(table) <= set(keys) else ():  # else a misspelt key would count twice
            if key.required and key.name not in table:
                self.wrong(path, f"{header} is missing the key {key.name!r}; expected {_expected(key)}")
        return values


def _expected(key: Key) -> str:
    """What a key expects, as its reader says of no value."""
    try:
        key.read(None)
    except ValueError as error:
        return str(error)
    return "a value"


def plugin_header(name: str) -> str:
    """The header of a plugin's table as it is written in the file."""
    bare = name and not name.strip(NAME_CHARACTERS.replace(".", ""))
    return f"[plugin.{name}]" if bare else f"[plugin.{quoted(name)}]"


def is_secret(key: object) -> bool:
    """Whether a key's value must not be printed, by its name."""
    word = str(key).lower()
    if word.endswith("_file"):
        return False
    return any(part in word for part in SECRET_PARTS) or word.endswith(SECRET_ENDINGS)


def shown(value: Any, *, inside: bool = True) -> str:
    """A value as a message repeats it, cut where it is long.

    :param inside: whether a list's elements are shown.
    """
    if isinstance(value, dict):
        return "a table"
    if isinstance(value, list):
        if not inside or not value:
            return "a list" if value else "[]"
        return _cut(f"[{', '.join(shown(one, inside=False) for one in value[:MAX_SHOWN])}]")
    if isinstance(value, str):
        return quoted(value)
    if isinstance(value, (bool, int, float)):
        try:
            return _cut(repr(value))
        except ValueError:  # more digits than Python prints (sys.set_int_max_str_digits)
            return "a number with thousands of digits"
    return str(value)


def quoted(text: str) -> str:
    """A text in quotes, cut where it is long."""
    return repr(text) if len(text) <= MAX_SHOWN else f"{text[:MAX_SHOWN]!r}..."


def _cut(text: str) -> str:
    return text if len(text) <= MAX_SHOWN else f"{text[:MAX_SHOWN]}..."


def nearest(word: str, known: Iterable[str]) -> str:
    """The end of a message about an unknown word: the nearest known one, or all of them."""
    from difflib import get_close_matches

    words = sorted(known)
    close = get_close_matches(word[:MAX_SHOWN], words, n=1)
    if close:
        return f"; did you mean {close[0]!r}?"
    return f"; choose from: {', '.join(words)}" if words else "; none are available"
