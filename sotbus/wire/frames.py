"""The frames of a node's socket and their strict JSON, converted to and from bytes without I/O (docs/protocol.md).

The JSON parser rejects anything that two parsers could interpret differently: duplicate keys, NaN and Infinity, numbers
too large for a float, lone surrogates, and nesting that is too deep for a parser's stack.

A frame is one JSON object on a line, ``{v, id, kind, op, payload}``. A payload with ``blob.len`` is followed by that
many raw bytes, which are skipped: no operation of a node reads them.
"""

from __future__ import annotations

import json
import math
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from sotbus.errors import BadRequest
from sotbus.machine.text import bounded
from sotbus.wire.compact_json import encode_json
from sotbus.wire.frame_lines import MAX_FRAME_BYTES, FrameLines, LineError, blob_bytes
from sotbus.wire.message import is_deeper

MAX_DEPTH = 32
"""Maximum nesting of objects and lists, including the outermost. No operation needs as much."""

TOO_DEEP = f"nested more than {MAX_DEPTH} levels deep"


VERSION = 1
"""The ``v`` of a frame that answers no other. Any positive ``v`` is read: it is its writer's protocol number."""


class SocketFrameKind(StrEnum):
    """The ``kind`` of a frame."""

    REQUEST = "req"
    RESPONSE = "res"
    EVENT = "evt"


_KINDS = {kind.value: kind for kind in SocketFrameKind}

MAX_ID = 2**64 - 1
"""The largest frame ID. IDs are unsigned 64-bit integers."""

MAX_OP = 256
"""Maximum length of an operation name that an error response repeats in full, in characters."""


class JSONError(ValueError):
    """The bytes are not strict JSON. The message gives the reason without quoting them."""


class JSONSyntaxError(JSONError):
    """The text breaks JSON's grammar at the character ``position``."""

    def __init__(self, problem: str, position: int) -> None:
        super().__init__(f"not JSON: {problem.removesuffix(' at')} at character {position}")
        self.position = position


class NotTextError(JSONError):
    """The bytes are not UTF-8, or a string in them is not valid Unicode."""


def parse_json(data: bytes) -> Any:
    """Parse a strict JSON document. *Errors*: :class:`JSONError`."""
    try:
        text = data.decode("utf-8")
        value, end = _decoder.raw_decode(text) if text.startswith("{") else (None, -1)
        if end != len(text):  # decode() also skips white space, which takes as long as a short frame
            value = _decoder.decode(text)
    except JSONError:
        raise
    except json.JSONDecodeError as error:
        raise JSONSyntaxError(error.msg, error.pos) from None
    except UnicodeDecodeError as error:
        raise NotTextError(f"not UTF-8 at byte {error.start}") from None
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
            raise NotTextError("not Unicode: a lone surrogate") from None
    return value


def _parse_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    value = dict(pairs)
    if len(value) != len(pairs):
        raise JSONError("duplicate key in an object")
    return value


def _parse_fraction(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise JSONError("a number is too large")
    return number


def _reject_constant(text: str) -> Any:
    raise JSONError(f"{text} is not JSON")


_decoder = json.JSONDecoder(
    object_pairs_hook=_parse_object, parse_float=_parse_fraction, parse_constant=_reject_constant
)


class FrameError(BadRequest):
    """Received bytes are not a valid frame, or a payload cannot be encoded. The message never quotes the data.

    ``frames`` holds the valid frames that preceded the error in the same chunk.
    """

    def __init__(self, text: str, frames: list[Frame] | None = None) -> None:
        super().__init__(text)
        self.frames: list[Frame] = frames or []


@dataclass(slots=True)
class Frame:
    """One unit of the socket protocol: a request, a response or an event.

    An event that was sent without an ``id`` has the ID 0. ``version`` is the frame's ``v``, which its response repeats.
    """

    id: int
    kind: SocketFrameKind
    op: str
    payload: dict[str, Any] = field(repr=False)
    version: int = VERSION

    def response(self, payload: dict[str, Any], max_bytes: int = MAX_FRAME_BYTES) -> bytes:
        """Encode a response to this request. *Errors*: see :func:`encode`."""
        if self.op == "comm.file" and len(payload) == 1 and payload.get("ok") is True:  # the most frequent response
            return b'{"v":%d,"id":%d,"kind":"res","op":"comm.file","payload":{"ok":true}}\n' % (self.version, self.id)
        return encode(self.id, SocketFrameKind.RESPONSE, self.op, payload, self.version, max_bytes)

    def refuse(self, error: str, code: str, **more: object) -> bytes:
        """Encode an error response to this request. Lone surrogates become ``?``. *Errors*: see :func:`encode`."""
        payload = {"error": error.encode("utf-8", "replace").decode("utf-8"), "code": code, **more}
        op = self.op if len(self.op) <= MAX_OP else bounded(self.op)
        return encode(self.id, SocketFrameKind.RESPONSE, op, payload, self.version)


class Decoder:
    """An incremental decoder for the frames of one connection."""

    __slots__ = ("_error", "_lines", "frames")

    def __init__(self, max_bytes: int = MAX_FRAME_BYTES) -> None:
        self._lines = FrameLines(max_bytes)
        self._error = ""
        self.frames = 0

    @property
    def unfinished(self) -> bool:
        """Whether a frame, or the raw bytes after one, has been received only in part."""
        return self._lines.unfinished

    def feed(self, data: bytes) -> list[Frame]:
        """Add a chunk of any size and return the frames that it completes, in order.

        *Errors*: :class:`FrameError`. Once it is raised, every later call raises it too.
        """
        if self._error:
            raise FrameError(self._error)
        found: list[Frame] = []
        self._lines.feed(data)
        try:
            while (line := self._lines.next()) is not None:
                frame = _frame(line)
                if "blob" in frame.payload:
                    self._lines.skip(blob_bytes(frame.payload))
                found.append(frame)
                self.frames += 1
        except (LineError, JSONError) as error:
            self._error = f"frame {self.frames + 1} of this connection: {error}"
            raise FrameError(self._error, found) from None
        return found


def encode(
    number: int,
    kind: SocketFrameKind,
    op: str,
    payload: dict[str, Any],
    version: int = VERSION,
    max_bytes: int = MAX_FRAME_BYTES,
) -> bytes:
    """Encode a frame as compact UTF-8 JSON, with the keys in sot-comm's order and a final line feed.

    *Errors*: :class:`FrameError` if the frame exceeds ``max_bytes`` with its line feed, contains invalid Unicode
    or NaN, or announces a blob.
    """
    frame = {"v": version, "id": number, "kind": kind, "op": op, "payload": payload}
    try:
        if blob_bytes(payload):
            raise LineError("blobs are not supported")
        data = encode_json(frame).encode("utf-8")
    except (ValueError, RecursionError) as error:
        why = str(error) if isinstance(error, LineError) else "it is not valid Unicode or JSON"
        raise FrameError(f"cannot send the payload of {bounded(op)}: {why}") from error
    if len(data) >= max_bytes:
        raise FrameError(f"the frame is too large: {len(data) + 1} bytes (limit: {max_bytes})")
    return data + b"\n"


def _frame(line: bytes) -> Frame:
    """Parse a line as a frame. *Errors*: :class:`LineError`, :class:`JSONError`."""
    value = parse_json(line)
    if not isinstance(value, dict):
        raise LineError("not a JSON object")
    version, number, kind = value.get("v"), value.get("id"), value.get("kind")
    op, payload = value.get("op"), value.get("payload")
    if type(version) is not int or version < 1:
        raise LineError("v is not a positive integer")
    if not isinstance(kind, str) or kind not in _KINDS:
        raise LineError("kind is not req, res or evt")
    if number is None and kind == SocketFrameKind.EVENT:
        number = 0
    if type(number) is not int or not 0 <= number <= MAX_ID:
        raise LineError("id is not an unsigned 64-bit integer")
    if not isinstance(op, str):
        raise LineError("op is not a string")
    if payload is None:
        payload = {}
    if not isinstance(payload, dict):
        raise LineError("payload is not an object")
    return Frame(number, _KINDS[kind], op, payload, version)
