"""Text from outside this process in an error or an event: quoted, bounded, and safe on a terminal.

An error could otherwise be longer than its frame, or overwrite a terminal with control characters.
"""

from __future__ import annotations

MAX_QUOTED = 64
"""The most characters of a value that an error repeats, with its escapes: as long as the longest handle."""

SEPARATOR = " · "
"""Between a sender's label and its address."""


def quoted(value: object) -> str:
    """A value in double quotes; one that is no string is shown as the JSON that it is, without quotes.

    A longer value ends with ``...`` after its quote. Characters that are not printable (controls, bidi and other format
    characters, line separators, lone surrogates) are shown as escapes, and so are the quote and the backslash.
    """
    if not isinstance(value, str):
        return bounded(_as_json(value))
    shown, whole = _cut(value, '"\\')
    return f'"{shown}"' if whole else f'"{shown}"...'


def bounded(text: str) -> str:
    """A text without quotes, such as another node's own words; a longer one ends with ``...``. Escapes as above."""
    shown, whole = _cut(text, "")
    return shown if whole else f"{shown}..."


def is_control(character: str) -> bool:
    """Whether it is a control character (C0, DEL, C1) or a line or paragraph separator."""
    return character < " " or "\x7f" <= character <= "\x9f" or character in "\u2028\u2029"


def seconds(length_s: float) -> str:
    """A length of time for a person: ``4.6s`` for 4.599983."""
    return f"{round(length_s, 1 if length_s >= 1 else 2):g}s"


def ago(length_s: int) -> str:
    """How long ago something was, for a person."""
    if length_s < 60:
        return "just now"
    if length_s < 3600:
        return f"{length_s // 60}m ago"
    if length_s < 86400:
        return f"{length_s // 3600}h ago"
    return f"{length_s // 86400}d ago"


def _cut(text: str, marked: str) -> tuple[str, bool]:
    """The beginning of a text as ``MAX_QUOTED`` characters at most, and whether it is all of it.

    :param marked: printable characters that get a backslash before them.
    """
    parts: list[str] = []
    left = MAX_QUOTED
    for character in text[: MAX_QUOTED + 1]:
        if character in marked:
            part = f"\\{character}"
        else:
            part = character if character.isprintable() else ascii(character)[1:-1]
        left -= len(part)
        if left < 0:
            return "".join(parts), False
        parts.append(part)
    return "".join(parts), True


def _as_json(value: object) -> str:
    """A value as JSON, or its type where it has no JSON."""
    import json

    try:
        return json.dumps(value, ensure_ascii=False)
    except (TypeError, ValueError, RecursionError):
        return f"a value of type {type(value).__name__}"
