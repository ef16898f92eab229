"""What a request must be before the node does anything for it: who may ask, from where, and how much (decisions,
Security).
"""

from __future__ import annotations

import hmac
import re
from ipaddress import ip_address
from typing import TYPE_CHECKING

from sotbus.errors import BadRequest, Refused, TooLarge
from sotbus.text import quoted
from sotbus.wire.frame_lines import MAX_FRAME_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from starlette.requests import Request

VERSIONS = ("1.0", "1.1")

MAX_HEADERS = 100
MAX_BODY = MAX_FRAME_BYTES

OPEN_PATHS = frozenset({"/healthz"})
"""Paths that need no token."""


class Guard:
    """Lets requests of one listener through.

    :param names: what a request without a token may have in ``Host``, besides an IP address.
    :param token: returns what each request has to show, or ``""`` where the listener is for this user alone.
    :param service_of: returns the name of the service that a token holds, or None.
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
        """The name of the service that asks; None for anybody else.

        *Errors*: BadRequest, TooLarge, Refused. Nothing of the body was read.
        """
        version = request.scope["http_version"]
        if version not in VERSIONS:
            raise BadRequest(f"this is HTTP/1.1, not HTTP/{version}")
        headers = request.headers
        if len(headers) > MAX_HEADERS:
            raise BadRequest(f"a request has at most {MAX_HEADERS} headers, and this one has {len(headers)}")
        host = headers.get("host", "localhost").lower()  # optional in HTTP/1.0; h11 refuses a second one
        if "authorization" not in headers and not self._is_own(host):  # a token is verified below
            hint = f"send a token, or use {', '.join(sorted(self._names))} or an IP address"
            raise Refused(f"the host {quoted(host)} is not accepted without a token", "op_denied", hint=hint)
        origin = headers.get("origin")
        if origin is not None and origin.lower() not in (f"http://{host}", f"https://{host}"):
            raise Refused("another site's page may not ask here", "op_denied")
        if "transfer-encoding" in headers and "content-length" in headers:
            raise BadRequest("a request has either Content-Length or Transfer-Encoding")
        length = headers.get("content-length", "0")
        if length.isdigit() and int(length[:20]) > MAX_BODY:
            raise TooLarge(f"the body has {length[:20]} bytes, and a request takes {MAX_BODY}; nothing of it was read")
        return self._authorized(request)

    def _is_own(self, host: str) -> bool:
        """Whether a ``Host`` is this listener. A page in a browser may reach it under a name of its own (DNS
        rebinding), but never under an IP address. The port is ignored: tunnels and proxies change it.
        """
        name = re.sub(r":[0-9]*$", "", host)
        return name.removesuffix(".") in self._names or _is_ip_address(name)

    def _authorized(self, request: Request) -> str | None:
        given = request.headers.getlist("authorization")
        scheme, _, shown = (given[0] if given else "").partition(" ")
        needed = self._token()
        if given:
            if len(given) > 1 or scheme.lower() != "bearer":
                raise Refused("the header is Authorization: Bearer TOKEN", "unauthorized")
            service = self._service_of(shown.strip())
            if service is not None:
                return service
            if needed and hmac.compare_digest(shown.strip().encode(), needed.encode()):
                return None
            raise Refused("that token is not valid here", "unauthorized", hint="sotbus service register NAME --token")
        if needed and request.scope["path"] not in OPEN_PATHS:
            raise Refused("this address needs a token: Authorization: Bearer TOKEN", "unauthorized")
        return None


def _is_ip_address(text: str) -> bool:
    try:
        ip_address(text[1:-1] if text.startswith("[") and text.endswith("]") else text)
    except ValueError:
        return False
    return True
