"""Compare two versions of a file's data, and apply the differences to its text."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Protocol

Keys = tuple[Any, ...]
"""The keys and list indexes that lead to a value."""

EMPTY: tuple[object, ...] = (None, [], {})


class Syntax(Protocol):
    """A file format. *Errors* of all methods: ValueError."""

    def loads(self, text: str) -> Any:
        """Parse a file's text. Text without data gives an empty dict."""

    def dumps(self, data: Any) -> str:
        """Render data for the user to copy into a file."""

    def add(self, text: str, keys: Keys, value: Any) -> str:
        """Add a key to a table, or append to a list if the last of ``keys`` is the list's length."""

    def remove(self, text: str, keys: Keys) -> str: ...

    def replace(self, text: str, keys: Keys, value: Any) -> str: ...


def patch(syntax: Syntax, text: str, old: Any, new: Any) -> str:
    """Edit ``text``, which parses as ``old``, so that it parses as ``new``. *Errors*: ValueError."""
    try:
        for action, *arguments in _differences(old, new):
            text = getattr(syntax, action)(text, *arguments)
        if not any(_differences(_without_empty(plain(syntax.loads(text))), _without_empty(new))):
            return text
    except (ValueError, LookupError):
        pass
    raise ValueError("editing it would change other settings")


def plain(value: Any) -> Any:
    """Deep-copy data into plain dicts and lists.

    Unlike with ``deepcopy``, a value that YAML aliases share becomes a separate copy in each place.
    """
    if isinstance(value, Mapping):
        return {key: plain(item) for key, item in value.items()}
    return [plain(item) for item in value] if isinstance(value, list | tuple) else value


def added(old: Any, new: Any) -> Any:
    """Return the part of ``new`` that ``old`` lacks."""
    if isinstance(old, list) and isinstance(new, list):
        return [item for item in new if item not in old]
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return new
    changed = {key: added(old.get(key), item) for key, item in new.items() if any(_differences(old.get(key), item))}
    return {key: item for key, item in changed.items() if item not in EMPTY}


def _differences(old: Any, new: Any, keys: Keys = ()) -> Iterator[tuple[Any, ...]]:
    """Yield the edits that turn ``old`` into ``new``, each as the name of a :class:`Syntax` method and its arguments.

    Additions come before removals, because a table can vanish from the text when its last key is removed.
    """
    if isinstance(old, dict) and isinstance(new, dict):
        for key, item in new.items():
            yield from _differences(old[key], item, (*keys, key)) if key in old else [("add", (*keys, key), item)]
        yield from (("remove", (*keys, key)) for key in old if key not in new)
    elif isinstance(old, list) and isinstance(new, list):
        kept, dropped = 0, []
        for index, item in enumerate(old):
            if kept < len(new) and not any(_differences(item, new[kept])):
                kept += 1
            else:
                dropped.append(index)
        if new[kept:] and any(isinstance(old[index], dict) for index in dropped):  # a table was changed or moved
            yield "replace", keys, new
            return
        yield from (("add", (*keys, index), item) for index, item in enumerate(new[kept:], len(old)))
        yield from (("remove", (*keys, index)) for index in reversed(dropped))
    # Treat NaN as equal to itself, and True as different from 1.
    elif (old != new and repr(old) != repr(new)) or isinstance(old, bool) != isinstance(new, bool):
        yield "replace", keys, new


def _without_empty(value: Any) -> Any:
    """Return data without its empty values, so that comparisons ignore them.

    Edits cannot always keep them: a TOML table without a header disappears with its last key, and an emptied YAML block
    becomes null.
    """
    if not isinstance(value, dict):
        return value
    return {key: kept for key, item in value.items() if (kept := _without_empty(item)) not in EMPTY}
