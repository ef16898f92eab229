"""Strict JSON for sockets and links, which rejects anything that two parsers could interpret differently.

That includes duplicate keys, NaN and Infinity, numbers too large for a float, lone surrogates, and nesting that is too
deep for a parser's stack.
"""

from __future__ import annotations

import json
import math

from sotbus.wire.message import is_deeper

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

MAX_DEPTH = 32
"""Maximum nesting of objects and lists, including the outermost. No operation needs as much."""

TOO_DEEP = f"nested more than {MAX_DEPTH} levels deep"


class JSONError(ValueError):
    """The bytes are not strict JSON. The message gives the reason without quoting them."""


def parse(data: bytes) -> Any:
    """Parse a strict JSON document. *Errors*: :class:`JSONError`."""
    try:
        text = data.decode("utf-8")
        value, end = _decoder.raw_decode(text) if text.startswith("{") else (None, -1)
        if end != len(text):  # decode() also skips white space, which takes as long as a short frame
            value = _decoder.decode(text)
    except JSONError:
        raise
    except json.JSONDecodeError as error:
        raise JSONError(f"not JSON: {error.msg} at character {error.pos}") from None
    except UnicodeDecodeError as error:
        raise JSONError(f"not UTF-8 at byte {error.start}") from None
    except ValueError:  # a number with more digits than int() accepts
        raise JSONError("not JSON: a number is too long") from None
    except RecursionError:
        raise JSONError(TOO_DEEP) from None
    if text.count("{") + text.count("[") > MAX_DEPTH and is_deeper(value, MAX_DEPTH):
        raise JSONError(TOO_DEEP)
    if "\\u" in text:
        try:
            json.dumps(value, ensure_ascii=False).encode("utf-8")
        except UnicodeEncodeError:
            raise JSONError("not Unicode: a lone surrogate") from None
    return value


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    value = dict(pairs)
    if len(value) != len(pairs):
        raise JSONError("duplicate key in an object")
    return value


def _fraction(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise JSONError("a number is too large")
    return number


def _constant(text: str) -> Any:
    raise JSONError(f"{text} is not JSON")


encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode
"""Encode a value as compact JSON, reusing one encoder (json.dumps would build one per call). *Errors*: ValueError for
NaN.
"""

_decoder = json.JSONDecoder(object_pairs_hook=_object, parse_float=_fraction, parse_constant=_constant)
