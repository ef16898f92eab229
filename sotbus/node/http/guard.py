"""Validation of HTTP requests: authentication, ``Host`` and ``Origin`` checks, and size limits."""

from __future__ import annotations

import hmac
import re
from email.message import Message
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

import trio

from sotbus.errors import FILE_HINT, BadRequest, Refused, TooLarge
from sotbus.machine.text import UndecodableTextError, decode_text, lookalike_note, quoted
from sotbus.node.http.routes import JSON
from sotbus.wire import frames
from sotbus.wire.frame_lines import MAX_REQUEST_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from starlette.requests import Request


VERSIONS = ("1.0", "1.1")

MAX_HEADERS = 100
MAX_BODY = MAX_REQUEST_BYTES

OPEN_PATHS = frozenset({"/healthz"})
"""Paths that need no token."""


class RequestGuard:
    """The validator and authenticator for the requests of one listener.

    :param names: the ``Host`` values, besides IP addresses, that are accepted without a token.
    :param token: returns the token that requests must present, or ``""`` if only this user can reach the listener.
    :param service_of: returns the name of the service that owns a token, or None.
    """

    def __init__(
        self,
        names: Collection[str],
        token: Callable[[], str],
        service_of: Callable[[str], str | None],
    ) -> None:
        self._names = frozenset(name.lower() for name in names)
        self._token = token
        self._service_of = service_of

    def check(self, request: Request) -> str | None:
        """Validate a request's headers. Return the name of the calling service, or None if the caller is not a service.

        *Errors*: BadRequest, TooLarge, Refused. The body is not read.
        """
        version = request.scope["http_version"]
        if version not in VERSIONS:
            raise BadRequest(f"HTTP/{version} is not supported; use HTTP/1.1")
        headers = request.headers
        if len(headers) > MAX_HEADERS:
            raise BadRequest(f"too many headers: {len(headers)} (limit: {MAX_HEADERS})")
        host = headers.get("host", "localhost").lower()  # optional in HTTP/1.0; h11 refuses a second one
        if "authorization" not in headers and not self._is_own(host):  # a token is verified below
            hint = f"send a token, or use {', '.join(sorted(self._names))} or an IP address"
            raise Refused(f"the host {quoted(host)} is not accepted without a token", "op_denied", hint=hint)
        origin = headers.get("origin")
        if origin is not None and origin.lower() not in (f"http://{host}", f"https://{host}"):
            raise Refused("cross-origin requests are not allowed", "op_denied")
        if "transfer-encoding" in headers and "content-length" in headers:
            raise BadRequest("a request cannot have both Content-Length and Transfer-Encoding")
        length = headers.get("content-length", "0")
        if length.isdigit() and int(length[:20]) > MAX_BODY:
            raise TooLarge(
                f"the body is too large: {length[:20]} bytes (limit: {MAX_BODY}); it was not read", hint=FILE_HINT
            )
        return self.authorize(request)

    def _is_own(self, host: str) -> bool:
        """Return whether a ``Host`` header is one of this listener's names, or an IP address.

        This prevents DNS rebinding, where a web page reaches the listener under the page's own domain name. The port is
        ignored, because tunnels and proxies change it.
        """
        name = re.sub(r":[0-9]*$", "", host)
        return name.removesuffix(".") in self._names or _is_ip_address(name)

    def authorize(self, request: Request) -> str | None:
        """Check only the token, as :meth:`check` does. Repeat this after any wait: the token may have been replaced."""
        given = request.headers.getlist("authorization")
        scheme, _, shown = (given[0] if given else "").partition(" ")
        needed = self._token()
        if given:
            if len(given) > 1 or scheme.lower() != "bearer":
                raise Refused("invalid Authorization header; expected 'Bearer TOKEN'", "unauthorized")
            service = self._service_of(shown.strip())
            if service is not None:
                return service
            if needed and hmac.compare_digest(shown.strip().encode(), needed.encode()):
                return None
            raise Refused(
                "invalid token", "unauthorized", hint="run 'sotbus service register NAME --token' to get a token"
            )
        if needed and request.scope["path"] not in OPEN_PATHS:
            raise Refused("a token is required (Authorization: Bearer TOKEN)", "unauthorized")
        return None


def _is_ip_address(text: str) -> bool:
    try:
        ip_address(text[1:-1] if text.startswith("[") and text.endswith("]") else text)
    except ValueError:
        return False
    return True


BODY_S = 30.0
"""Timeout for receiving a request's body, in seconds."""

CURLY_STRING_END = re.compile(r'(?P<quote>[\u201c\u201d])\s*(?:[,:]\s*"|}\s*$)')
"""A curly quote where a string should end. The parser reads on, and fails at another character."""

LOOKALIKE_HINT = 'retype it: JSON needs straight quotes (") and plain spaces, which word processors and chats replace'


async def read_body(request: Request) -> dict[str, Any]:
    """Read a request's body as a JSON object. Return an empty dict if the body is missing or ``null``.

    *Errors*: BadRequest; Refused for another content type; TooLarge as soon as the limit is exceeded.
    """
    data = await _received(request)
    if not data:
        return {}
    text = _decode(data, request.headers.get("content-type", ""))
    try:
        given = frames.parse_json(text.encode())
    except frames.JSONError as error:
        if isinstance(error, frames.JSONSyntaxError) and (note := _find_lookalike(text, error.position)):
            raise BadRequest(f"invalid request body: {error}{note}", hint=LOOKALIKE_HINT) from None
        hint = FILE_HINT if isinstance(error, frames.NotTextError) or "\0" in text else ""
        raise BadRequest(f"invalid request body: {error}", hint=hint) from None
    if not isinstance(given, dict | None):
        raise BadRequest(f"the body must be a JSON object, not {quoted(given)}")
    return given or {}


def _find_lookalike(text: str, position: int) -> str:
    """Name the character that only looks like JSON's punctuation, or return ``""``. One inside a string is valid."""
    unclosed = CURLY_STRING_END.search(text)
    return lookalike_note(text[position : position + 1] + (unclosed["quote"] if unclosed else ""))


async def _received(request: Request) -> bytes:
    data = bytearray()
    with trio.move_on_after(BODY_S):
        async for part in request.stream():
            data += part
            if len(data) > MAX_BODY:
                raise TooLarge(f"the body exceeds the limit of {MAX_BODY} bytes; nothing was done", hint=FILE_HINT)
        return bytes(data)
    raise BadRequest(f"the body did not arrive within {BODY_S:g}s")


def _decode(data: bytes, content_type: str) -> str:
    """Check that a request's content type is JSON, and decode its body.

    The header's charset has no effect (RFC 8259, 11), except on the error for a body that cannot be decoded.
    """
    if content_type == JSON and data.isascii():  # the common case; parsing the header is slower than parsing the body
        return decode_text(data)
    header = Message()
    header["content-type"] = content_type
    if header.get_content_type() != JSON:
        is_text = header.get_content_maintype() == "text" or header.get_content_subtype() == "x-www-form-urlencoded"
        hint = "" if is_text else FILE_HINT
        raise Refused(f"send the body with Content-Type: {JSON}", "unsupported_media_type", hint=hint)
    try:
        return decode_text(data)
    except UndecodableTextError as error:
        charset = header.get_content_charset("utf-8")
        if charset not in ("utf-8", "utf8"):
            raise Refused(f"send the body in UTF-8, not {quoted(charset)}", "unsupported_media_type") from None
        raise BadRequest(f"invalid request body: {error}", hint="" if error.is_cut else FILE_HINT) from None
