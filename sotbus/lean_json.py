"""JSON encoding and decoding that calls the interpreter's C module ``_json`` directly.

Importing the ``json`` package takes longer than starting Python.

See docs/adr/0002-cold-start.md.
"""

from __future__ import annotations

try:
    from _json import encode_basestring as encode_string
except ImportError:  # an interpreter without this C module
    from json.encoder import encode_basestring as encode_string

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

__all__ = ["Decoder", "decode_json", "dumps", "encode", "encode_json", "encode_string"]

WHITESPACE = " \t\n\r"


def encode(value: object) -> str:
    """Encode a value as compact JSON, without escaping non-ASCII text.

    *Errors*: ValueError for NaN and infinity; TypeError.
    """
    if isinstance(value, str):
        return encode_string(value)
    if isinstance(value, dict):
        return "{" + ",".join([f"{encode_string(key)}:{encode(item)}" for key, item in value.items()]) + "}"
    if value is None or isinstance(value, bool):
        return "null" if value is None else "true" if value else "false"
    if isinstance(value, list):
        return "[" + ",".join(map(encode, value)) + "]"
    if not isinstance(value, (int, float)):
        raise TypeError(f"{type(value).__name__} is not a JSON type")
    if value - value != 0:
        raise ValueError(f"{value} is not JSON")
    return str(value)


encode_json = encode
"""The name of :func:`encode` in :mod:`sotbus.api`."""


def dumps(value: object) -> str:
    """Encode a value exactly as :func:`json.dumps` does with its default settings."""
    try:
        from _json import encode_basestring_ascii, make_encoder

        default: Any = None  # calling it raises TypeError
        encoder = make_encoder({}, default, encode_basestring_ascii, None, ": ", ", ", False, False, True)
        return "".join(encoder(value, 0))
    except (ImportError, TypeError):  # another interpreter; or a value that is not JSON, for json's own error
        import json

        return json.dumps(value)


class Decoder:
    """A replacement for :class:`json.JSONDecoder`, with the same values and errors.

    :param parse_constant: called for ``NaN``, ``Infinity`` and ``-Infinity``.
    """

    strict = True
    object_hook = object_pairs_hook = array_hook = None  # Python 3.15 reads array_hook

    def __init__(
        self,
        *,
        parse_constant: Callable[[str], Any],
        parse_int: Callable[[str], Any] = int,
        parse_float: Callable[[str], Any] = float,
    ) -> None:
        self.parse_constant = parse_constant
        self.parse_int = parse_int
        self.parse_float = parse_float
        self._scan: Callable[[str, int], tuple[Any, int]] = _scanner(self)

    def decode(self, text: str) -> Any:
        """Parse one JSON document. *Errors*: json.JSONDecodeError, RecursionError, and any that the hooks raise."""
        start = len(text) - len(text.lstrip(WHITESPACE))
        try:
            value, end = self._scan_whole(text, start)
        except StopIteration as error:
            why, at = "Expecting value", error.value
        else:
            rest = text[end:].lstrip(WHITESPACE)
            if not rest:
                return value
            why, at = "Extra data", len(text) - len(rest)
        from json import JSONDecodeError

        raise JSONDecodeError(why, text, at)

    def _scan_whole(self, text: str, start: int) -> tuple[Any, int]:
        try:
            return self._scan(text, start)
        except SystemError:  # CPython 3.11's C scanner finds JSONDecodeError only if its module is imported
            import json.decoder  # noqa: F401

            return self._scan(text, start)


def decode_json(data: bytes) -> Any:
    """Parse one JSON document in UTF-8. *Errors*: ValueError, RecursionError."""
    return Decoder(parse_constant=float).decode(data.decode("utf-8", "surrogatepass"))


def _scanner(hooks: Any) -> Any:
    try:
        from _json import make_scanner

        return make_scanner(hooks)
    except (ImportError, AttributeError):  # another interpreter, or C code that asks for one more hook
        from json import JSONDecoder

        public: Any = JSONDecoder(
            parse_constant=hooks.parse_constant, parse_int=hooks.parse_int, parse_float=hooks.parse_float
        )
        return public.scan_once
