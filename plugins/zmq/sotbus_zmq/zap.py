"""Authentication: the handler that libzmq asks whether a key may connect (ZAP, ZeroMQ RFC 27).

It runs in the transport's private context. The listener sets and enforces a domain (zmq_setsockopt(3),
ZMQ_ZAP_ENFORCE_DOMAIN), so without this handler every connection is refused. A connection's user ID is set to its
authenticated public key, by which the listener looks up the peer.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import zmq
from zmq.utils import z85

from sotbus_zmq.pump import Parts, Pump

ADDRESS = "inproc://zeromq.zap.01"
DOMAIN = b"sotbus"
VERSION = b"1.0"

_REQUEST_PARTS = 9
"""Parts of a ZAP request: routing ID, delimiter, version, request ID, domain, address, identity, mechanism, key."""


class Zap:
    """The ZAP handler, which checks each connecting key against the current allow-list.

    :param allows: returns whether a public key, in Z85, is on the allow-list.
    :param refused: called with each refused key (``""`` if the request had no valid key) and its IP address.
    """

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        allows: Callable[[str], bool],
        refused: Callable[[str, str], None],
    ) -> None:
        self._allows = allows
        self._refused = refused
        self._socket = context.socket(zmq.ROUTER)
        self._socket.linger = 0
        self._pump = Pump(self._socket, self._answer)
        self._socket.bind(ADDRESS)

    def close(self) -> None:
        self._socket.close()

    async def run(self) -> None:
        """Answer libzmq's authentication requests until cancelled."""
        await self._pump.run()

    def _answer(self, parts: Parts) -> None:
        frames = [part.bytes for part in parts]
        if len(frames) < _REQUEST_PARTS - 1:
            return
        asker, delimiter, version, number, domain, address, _, mechanism, *credentials = frames
        key = _key(credentials) if (version, domain, mechanism) == (VERSION, DOMAIN, b"CURVE") else ""
        if key and self._allows(key):
            status: tuple[Any, ...] = (b"200", b"OK", key.encode("ascii"))
        else:
            self._refused(key, address.decode("ascii", "replace"))
            status = (b"400", b"this key is not on the list", b"")
        try:
            self._pump.send(asker, delimiter, VERSION, number, *status, b"")
        except zmq.ZMQError:
            pass  # the connection in question has closed


def _key(credentials: list[bytes]) -> str:
    """Return the public key in a CURVE client's credentials, as Z85 text; ``""`` if they are not exactly one key."""
    if len(credentials) != 1 or len(credentials[0]) != 32:
        return ""
    return z85.encode(credentials[0]).decode("ascii")
