"""Reads the JSON body of a request."""

from __future__ import annotations

from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from email.message import Message
from typing import TYPE_CHECKING, Any

import trio

from sotbus.errors import BadRequest, Refused, TooLarge
from sotbus.node.http.guard import MAX_BODY
from sotbus.node.http.routes import JSON
from sotbus.text import quoted
from sotbus.wire import strict_json

if TYPE_CHECKING:
    from starlette.requests import Request

BODY_S = 30.0
"""How long a client may take to send a body."""


async def body_of(request: Request) -> dict[str, Any]:
    """The object in a request's body; an empty one if there is no body, or it is ``null``.

    *Errors*: BadRequest; Refused for another content type; TooLarge as soon as the limit is exceeded.
    """
    data = await _received(request)
    if not data:
        return {}
    try:
        given = strict_json.parse(_as_utf8(data, request.headers.get("content-type", "")))
    except strict_json.JSONError as error:
        raise BadRequest(f"the body is {error}") from None
    if not isinstance(given, dict | None):
        raise BadRequest(f"the body must be a JSON object, not {quoted(given)}")
    return given or {}


async def _received(request: Request) -> bytes:
    data = bytearray()
    with trio.move_on_after(BODY_S):
        async for part in request.stream():
            data += part
            if len(data) > MAX_BODY:
                raise TooLarge(f"the body exceeds the limit of {MAX_BODY} bytes; nothing was done")
        return bytes(data)
    raise BadRequest(f"the body did not arrive within {BODY_S:g}s")


def _as_utf8(data: bytes, content_type: str) -> bytes:
    """A byte order mark decides the encoding. The declared charset matters only for bytes outside ASCII."""
    header = Message()
    header["content-type"] = content_type
    if header.get_content_type() != JSON:
        raise Refused(f"send the body with Content-Type: {JSON}", "unsupported_media_type")
    if data.startswith(BOM_UTF8):
        return data.removeprefix(BOM_UTF8)
    if data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):  # files written by Windows PowerShell
        try:
            return data.decode("utf-16").encode()
        except UnicodeDecodeError as error:
            raise BadRequest(f"the body is not UTF-16 at byte {error.start}") from None
    if not data.isascii() and (charset := header.get_content_charset("utf-8")) not in ("utf-8", "utf8"):
        raise Refused(f"send the body in UTF-8, not {quoted(charset)}", "unsupported_media_type")
    return data
