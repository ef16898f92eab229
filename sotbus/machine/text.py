"""Decoding of people's text, and its formatting for errors and events: quoted, truncated and safe for a terminal.

Otherwise an error could exceed the frame size limit, or overwrite a terminal with control characters.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

MAX_QUOTED = 64
"""Maximum length of a value quoted in an error, including escapes. It fits the longest handle."""

MAX_TYPED = 256
"""Maximum length of the part of a mistyped name that is compared, which bounds the time."""

MIN_MISTYPED = 3
"""Minimum length of a name that is still recognised with one wrong letter."""

SUGGESTED = 3

SIMILARITY = 0.8
"""The least similarity of a suggested name. The handles of one box all end alike, so a lower one suggests any."""

SEPARATOR = " · "
"""The separator between a sender's label and its address."""

LOOKALIKE_CATEGORIES = ("Cf", "Pd", "Pe", "Pf", "Pi", "Po", "Ps", "Sk", "Sm", "Zl", "Zp", "Zs")
"""The Unicode categories of invisible characters, dashes, quotes, other punctuation, signs and spaces."""

BINARY_BYTES = frozenset([*range(0x07), *range(0x0E, 0x1B), *range(0x1C, 0x20)])
"""The control bytes that no text has, not even a terminal's output."""

CONTINUATION_BYTES = bytes(range(0x80, 0xC0))
"""The bytes that follow the first one of a character in UTF-8."""

CUT_REASONS = ("unexpected end of data", "truncated data")
"""The reasons that Python's decoders give for input that ends inside a character."""


class UndecodableTextError(UnicodeDecodeError):
    """Bytes that are not text in their encoding. The message names the cause and the remedy, and quotes no content."""

    @property
    def line(self) -> int:
        """Return the number of the line with the first invalid byte, starting at 1."""
        return self.object[: self.start].decode(self.encoding).count("\n") + 1

    @property
    def is_binary(self) -> bool:
        return self.encoding == "utf-8" and not BINARY_BYTES.isdisjoint(self.object)

    @property
    def is_cut(self) -> bool:
        """Return whether the only fault is a part of a character at the start or at the end."""
        rest = self.object.lstrip(CONTINUATION_BYTES) if self.encoding == "utf-8" else self.object
        if self.is_binary or len(self.object) - len(rest) > 3:
            return False
        try:
            rest.decode(self.encoding)
        except UnicodeDecodeError as error:
            return error.reason in CUT_REASONS
        return True

    def __str__(self) -> str:
        if self.is_binary:
            return "it is binary data, and not UTF-8 text"
        if self.is_cut:
            return self._describe_cut()
        if self.encoding != "utf-8":
            return f"line {self.line} is not valid UTF-16; save it as UTF-8"
        valid, invalid = self._count_non_ascii()
        if valid > invalid:
            return (
                f"line {self.line} is not valid UTF-8, though most of the text is: a character there is cut or in "
                "another encoding; correct it, or drop it with 'iconv -c -f UTF-8 -t UTF-8'"
            )
        return f"line {self.line} is not valid UTF-8, and may be Windows-1252 (ANSI); save it as UTF-8"

    def _describe_cut(self) -> str:
        is_cut_at_end = self.reason in CUT_REASONS
        verb = "ends" if is_cut_at_end else "begins"
        tool = "head" if is_cut_at_end else "tail"
        cause = f"it {verb} inside a character, as after '{tool} -c'"
        remedy = f"cut between lines instead, with '{tool} -n'"
        may_be_whole = self.encoding == "utf-8" and self._count_non_ascii() == (0, 1)  # like the last byte of "café"
        if may_be_whole:
            other = "it is Windows-1252 (ANSI), and must be saved as UTF-8"
            return f"line {self.line} is not valid UTF-8: either {cause} ({remedy}), or {other}"
        return f"{cause}; {remedy}"

    def _count_non_ascii(self) -> tuple[int, int]:
        """Count the characters beyond ASCII that are valid UTF-8, and the invalid bytes."""
        text = self.object.decode(errors="ignore")
        valid = len(text) - len(text.encode("ascii", "ignore"))
        return valid, len(self.object) - len(text.encode())


def decode_text(data: bytes) -> str:
    """Decode a file or stream that a person wrote: UTF-8, or whatever its byte order mark says, without that mark.

    *Errors*: UndecodableTextError.
    """
    return _decode(data)[0]


def encode_like(original: bytes, text: str) -> bytes:
    """Encode the edited text of a file with the encoding and the byte order mark of its ``original`` content."""
    old_text, encoding = _decode(original)
    mark = original.removesuffix(old_text.encode(encoding))
    return mark + text.encode(encoding)


def _decode(data: bytes) -> tuple[str, str]:
    """Decode as :func:`decode_text` does, and also return the name of the codec."""
    import webencodings

    try:
        text, encoding = webencodings.decode(data, "utf-8", errors="strict")
    except UnicodeDecodeError as error:
        raise UndecodableTextError(*error.args) from None
    return text, encoding.codec_info.name


def lookalike_note(text: str) -> str:
    """Name the first character that only looks like ASCII, or cannot be seen, as a clause to append to an error.

    Word processors and web pages put in such quotes, spaces and dashes. Return ``""`` if the text has none.
    """
    import unicodedata

    for character in text:
        if not character.isascii() and unicodedata.category(character) in LOOKALIKE_CATEGORIES:
            name = unicodedata.name(character).lower()
            return f"; it contains {quoted(character)} (U+{ord(character):04X}, {name}), which is not plain ASCII"
    return ""


def syntax_error(error: Exception) -> str:
    """Format the error of a TOML or JSON parser, and name a character on its line that only looks like ASCII."""
    document: str = getattr(error, "doc", "")
    position: int = getattr(error, "pos", 0)
    line = document.split("\n")[document.count("\n", 0, position)]
    at_fault = document[position : position + 1]
    return f"{error}{lookalike_note(at_fault + line)}"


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


def similar_names(typed: str, known: Iterable[str], similarity: float = SIMILARITY) -> list[str]:
    """Return the few known names that a mistyped one may mean, the likeliest first. Case is ignored.

    :param similarity: the least :meth:`difflib.SequenceMatcher.ratio` of a result.
    """
    from difflib import get_close_matches

    by_key = {name.lower(): name for name in sorted(known) if name != typed}
    key = typed[:MAX_TYPED].lower()
    swapped = [other for other in by_key if sorted(other) == sorted(key)]  # in a short name, that is no close match
    close = swapped or get_close_matches(key, by_key, SUGGESTED, similarity)
    if not close and len(key) >= MIN_MISTYPED:  # nor is one wrong letter
        close = [other for other in by_key if len(other) == len(key) and sum(map(str.__ne__, other, key)) == 1]
    return [by_key[other] for other in close[:SUGGESTED]]


def did_you_mean(names: Sequence[str], otherwise: str) -> str:
    """Return a hint that suggests these names, if there are any, before the advice ``otherwise``."""
    if not names:
        return otherwise
    question = f"did you mean {' or '.join(map(bounded, names[:SUGGESTED]))}?"
    return f"{question} If not, {otherwise}" if otherwise else question


def suggest(typed: str, known: Iterable[str], otherwise: str = "") -> str:
    """Return the hint for an unknown name. ``known`` must have only names that the reader may list."""
    return did_you_mean(similar_names(typed, known), otherwise)
