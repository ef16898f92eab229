"""The state that the listener and the diallers share while a transport is running."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

import trio
import zmq

from sotbus.api import Inbound, KeyPair
from sotbus_zmq import frames
from sotbus_zmq.endpoint import Endpoint
from sotbus_zmq.link import ANSWERING_PER_REQUEST, ZmqLink, ZmqWay
from sotbus_zmq.peer_state import ZmqPeer
from sotbus_zmq.pump import LINGER_MS
from sotbus_zmq.settings import ZmqSettings

CURVE_OVERHEAD_BYTES = 64
"""An upper bound on what encryption adds to a message, which is 33 bytes (ZeroMQ RFC 26, MESSAGE)."""

RECEIVE_QUEUE = 64
"""Number of messages that libzmq reads ahead on a connection. Beyond that, TCP flow control slows the sender."""

SPARE_QUEUE = 64
"""Extra room in a connection's send queue for pings, pongs and refusals."""

NO_RECONNECT_MS = 24 * 3600 * 1000
"""A reconnect interval (ZMQ_RECONNECT_IVL) so long that libzmq never reconnects by itself.

The interval never elapses, because the socket is closed as soon as its connection ends. A value of -1 would also
disable reconnecting, but libzmq then terminates the socket's pipe at once, and loses messages that were received but
not yet read (libzmq 4.3.5, session_base_t::reconnect and pipe_t::terminate).
"""

GREETING_S = 5.0
"""Timeout in seconds for establishing a connection, and for its handshake and HELLO."""


@dataclass
class Serving:
    """The state that the listener and the outgoing connections share during a call of :meth:`ZmqTransport.serve`.

    :param nursery: runs the request handlers and the tasks of accepted connections.
    :param key: this node's key pair, replaced when it changes; None while the node has no peers.
    :param refused: counts of the connections that never became a link, by cause.
    :param listening: the bound address with its actual port; None while not listening.
    """

    context: zmq.Context[zmq.Socket[bytes]]
    nursery: trio.Nursery
    inbound: Inbound
    settings: ZmqSettings
    key: KeyPair | None
    max_in_flight: int
    refused: Counter[str]
    listening: Endpoint | None = None
    listener_scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    dial_scopes: dict[str, trio.CancelScope] = field(default_factory=dict)

    def socket(self, kind: int) -> zmq.Socket[bytes]:
        """Create a socket for links, with bounded queues and messages, no automatic reconnect and a short linger.

        The options are described in zmq_setsockopt(3).
        """
        assert self.key is not None
        socket = self.context.socket(kind)
        socket.setsockopt(zmq.LINGER, LINGER_MS)
        socket.setsockopt(zmq.SNDHWM, self.max_in_flight * (1 + ANSWERING_PER_REQUEST) + SPARE_QUEUE)
        socket.setsockopt(zmq.RCVHWM, RECEIVE_QUEUE)
        socket.setsockopt(zmq.MAXMSGSIZE, frames.MAX_FRAME_BYTES + CURVE_OVERHEAD_BYTES)
        socket.setsockopt(zmq.HANDSHAKE_IVL, int(GREETING_S * 1000))
        socket.setsockopt(zmq.RECONNECT_IVL, NO_RECONNECT_MS)
        socket.curve_publickey = self.key.public.encode("ascii")
        socket.curve_secretkey = self.key.secret.encode("ascii")
        return socket

    def link(
        self, state: ZmqPeer, way: ZmqWay, send: Callable[[bytes], None], closed: Callable[[ZmqLink], None]
    ) -> ZmqLink:
        """Create a link to a peer. See :class:`ZmqLink` for the arguments.

        The caller must add the link to the peer's state, with ``state.attach``.
        """
        return ZmqLink(state.name, way, send, self.inbound, self.nursery, state.counts, state.answering, closed)
