"""The JSON encoding of requests and responses on a link between two nodes.

Each carries a version, so that a frame in another format is rejected instead of misread. One that is too large for a
transport is compressed, since the escapes of a text can make it six times as long.
"""

from __future__ import annotations

import zlib
from base64 import b64decode, b64encode
from typing import Any, NamedTuple

from sotbus.errors import FILE_HINT, BadRequest
from sotbus.machine.text import quoted
from sotbus.package import __version__
from sotbus.wire.compact_json import encode_json
from sotbus.wire.frame_lines import MAX_REQUEST_BYTES
from sotbus.wire.frames import JSONError, parse_json

VERSION = 1

MAX_BYTES = 1 << 20
"""Maximum size of a request or response, the same as on sot-comm's socket."""

COMPRESSED = "compressed"
"""The ``op`` of a frame whose ``payload.zlib`` is another frame, of at most ``MAX_REQUEST_BYTES``, in base64."""


class LinkRequest(NamedTuple):
    """A decoded request.

    :param left_s: how many more seconds its sender will wait, or None if it does not say.
    :param release: the version of sotbus that its sender runs, or ``""`` if it does not say.
    """

    op: str
    payload: dict[str, Any]
    left_s: float | None
    release: str


def encode_request(op: str, payload: dict[str, Any], left_s: float | None = None) -> bytes:
    """Encode a request. *Errors*: BadRequest if it does not fit in ``MAX_BYTES``."""
    document: dict[str, Any] = {"v": VERSION, "release": __version__, "op": op, "payload": payload}
    if left_s is not None:
        document["left_s"] = round(left_s, 3)
    return _encode(document)


def encode_response(payload: dict[str, Any]) -> bytes:
    """Encode a response. *Errors*: BadRequest if it does not fit in ``MAX_BYTES``."""
    return _encode({"v": VERSION, "payload": payload})


def _encode(document: dict[str, Any]) -> bytes:
    try:
        data = encode_json(document).encode("utf-8")
    except (UnicodeEncodeError, ValueError) as error:
        raise BadRequest(f"the frame is not valid Unicode or JSON: {error}") from error
    if MAX_BYTES < len(data) <= MAX_REQUEST_BYTES:
        data = _compress(data)
    if len(data) > MAX_BYTES:
        raise BadRequest(f"the frame is too large for a link: {len(data)} bytes (limit: {MAX_BYTES})", hint=FILE_HINT)
    return data


def is_compressed(frame: bytes) -> bool:
    """Check whether a frame that this module has encoded is compressed."""
    return _parse(frame).get("op") == COMPRESSED


def _compress(frame: bytes) -> bytes:
    payload = {"zlib": b64encode(zlib.compress(frame, zlib.Z_BEST_SPEED)).decode()}
    return encode_json({"v": VERSION, "release": __version__, "op": COMPRESSED, "payload": payload}).encode()


def _decompress(payload: dict[str, Any]) -> bytes:
    decompressor = zlib.decompressobj()
    try:
        frame = decompressor.decompress(b64decode(payload["zlib"], validate=True), MAX_REQUEST_BYTES)
    except (KeyError, TypeError, ValueError, zlib.error) as error:
        raise BadRequest("cannot decompress the frame") from error
    if not decompressor.eof:
        raise BadRequest(f"the compressed frame is incomplete, or exceeds {MAX_REQUEST_BYTES} bytes")
    return frame


def decode_request(data: bytes) -> LinkRequest:
    """Decode a request. *Errors*: :class:`BadRequest` for anything that is not a request of this version."""
    document = _decode(data)
    op = document.get("op")
    if not isinstance(op, str):
        raise BadRequest("the frame has no op")
    left_s = document.get("left_s")
    if left_s is not None and (isinstance(left_s, bool) or not isinstance(left_s, (int, float))):
        raise BadRequest("left_s is not a number of seconds")
    return LinkRequest(op, document["payload"], left_s, str(document.get("release", "")))


def decode_response(data: bytes) -> dict[str, Any]:
    """Decode a response and return its payload. *Errors*: :class:`BadRequest`."""
    payload: dict[str, Any] = _decode(data)["payload"]
    return payload


def _decode(data: bytes) -> dict[str, Any]:
    if len(data) > MAX_BYTES:
        raise BadRequest(f"the frame is too large for a link: {len(data)} bytes (limit: {MAX_BYTES})")
    document = _parse(data)
    if document.get("op") == COMPRESSED:
        return _parse(_decompress(document["payload"]))
    return document


def _parse(data: bytes) -> dict[str, Any]:
    try:
        document = parse_json(data)
    except JSONError as error:
        raise BadRequest(f"cannot parse the frame: {error}") from error
    if not isinstance(document, dict):
        raise BadRequest("the frame is not a JSON object")
    version = document.get("v")
    if type(version) is not int or version != VERSION:  # true and 1.0 equal 1 too
        raise BadRequest(f"unsupported frame version {quoted(version)}; this node uses version {VERSION}")
    if not isinstance(document.get("payload"), dict):
        raise BadRequest("the frame has no payload")
    return document
