"""Decoding of people's text, and its formatting for errors and events: quoted, truncated and safe for a terminal.

Otherwise an error could exceed the frame size limit, or overwrite a terminal with control characters.
"""

from __future__ import annotations

MAX_QUOTED = 64
"""Maximum length of a value quoted in an error, including escapes. It fits the longest handle."""

SEPARATOR = " · "
"""The separator between a sender's label and its address."""


def decode_text(data: bytes) -> str:
    """Decode a file or stream that a person wrote: UTF-8, or whatever its byte order mark says, without that mark.

    *Errors*: UnicodeDecodeError.
    """
    import webencodings

    text, _encoding = webencodings.decode(data, "utf-8", errors="strict")
    return text


def quoted(value: object) -> str:
    """Format a string in double quotes, or any other value as JSON.

    A truncated value is followed by ``...``. Quotes, backslashes and non-printable characters (controls, bidi and other
    format characters, line separators, lone surrogates) are escaped.
    """
    if not isinstance(value, str):
        return bounded(_as_json(value))
    shown, whole = _truncate(value, '"\\')
    return f'"{shown}"' if whole else f'"{shown}"...'


def bounded(text: str) -> str:
    """Truncate text and escape its non-printable characters like :func:`quoted`, but without adding quotes."""
    shown, whole = _truncate(text, "")
    return shown if whole else f"{shown}..."


def is_control(character: str) -> bool:
    """Return whether a character is a control character (C0, DEL, C1) or a line or paragraph separator."""
    return character < " " or "\x7f" <= character <= "\x9f" or character in "\u2028\u2029"


def counted(number: int, noun: str, plural: str = "") -> str:
    """Format a count with its noun: ``1 inbox``, ``2 inboxes``."""
    return f"{number} {noun if number == 1 else plural or noun + 's'}"


def seconds(length_s: float) -> str:
    """Format a duration for display: ``4.6s`` for 4.599983."""
    return f"{round(length_s, 1 if length_s >= 1 else 2):g}s"


def duration(length_s: float) -> str:
    """Format a duration of any length in at most two units: ``4.6s``, ``2m 5s``, ``3h 20m``, ``2d 1h``."""
    whole = round(length_s)
    if whole < 60:
        return seconds(length_s)
    if whole < 3600:
        return f"{whole // 60}m {whole % 60}s"
    if whole < 86400:
        return f"{whole // 3600}h {whole // 60 % 60}m"
    return f"{whole // 86400}d {whole // 3600 % 24}h"


def clock_difference(ahead_s: float) -> str:
    """Format how another clock differs from this one: ``10m 0s ahead of this box``, ``3s behind this box``."""
    return f"{duration(abs(ahead_s))} {'ahead of' if ahead_s > 0 else 'behind'} this box"


def ago(length_s: int) -> str:
    """Format an age in seconds for display, such as ``5m ago``."""
    if length_s < 60:
        return "just now"
    if length_s < 3600:
        return f"{length_s // 60}m ago"
    if length_s < 86400:
        return f"{length_s // 3600}h ago"
    return f"{length_s // 86400}d ago"


def _truncate(text: str, marked: str) -> tuple[str, bool]:
    """Escape text and truncate it to ``MAX_QUOTED`` characters. Return the result, and True if nothing was cut off.

    Non-printable characters are always escaped.

    :param marked: printable characters to escape as well, by putting a backslash in front.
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
    """Format a value as JSON, or name its type if it cannot be encoded."""
    import json

    try:
        return json.dumps(value, ensure_ascii=False)
    except (TypeError, ValueError, RecursionError):
        return f"a value of type {type(value).__name__}"
