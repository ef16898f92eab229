"""Strict JSON, as the socket and the links carry it: what two readers could understand in two ways is refused.

That is an object with one key twice, NaN and Infinity, a number too large for a float, a lone surrogate, and nesting
that is too deep for a reader's stack.
"""

from __future__ import annotations

import json
import math

from sotbus.wire.message import is_deeper

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

MAX_DEPTH = 32
"""Objects and lists within each other, the outermost included: more than any operation needs."""

TOO_DEEP = f"nested more than {MAX_DEPTH} levels deep"


class JSONError(ValueError):
    """The bytes are not strict JSON; the text says why and repeats nothing of them."""


def parse(data: bytes) -> Any:
    """The value of a JSON document. *Errors*: :class:`JSONError`."""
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
    except ValueError:  # a number of more digits than Python reads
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
"""A value as compact JSON text. *Errors*: ValueError for NaN. json.dumps would make an encoder at each call."""

_decoder = json.JSONDecoder(object_pairs_hook=_object, parse_float=_fraction, parse_constant=_constant)
