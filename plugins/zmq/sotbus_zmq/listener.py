"""Incoming connections: one ROUTER socket for all peers that dial this node, and a link for each."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import trio
import zmq

from sotbus.api import SotbusError
from sotbus_zmq import frames, monitor, zap
from sotbus_zmq.beats import beat_together
from sotbus_zmq.endpoint import Endpoint
from sotbus_zmq.frames import FrameKind, MalformedError, OtherVersionError, Reason
from sotbus_zmq.link import ZmqLink, ZmqWay
from sotbus_zmq.peer_state import ZmqPeer
from sotbus_zmq.pump import Parts, Pump, open_monitor
from sotbus_zmq.serving import GREETING_S, Serving
from sotbus_zmq.tcp import Newcomers, Tcp

BYE_S = 0.05
"""Seconds between sending BYE to a refused peer and closing its connection. Its frames are dropped meanwhile."""

REMEMBERED = 1024
"""Number of refused connections that the listener remembers.

Further frames from a remembered connection are dropped, instead of being read as the start of a new connection.
"""

KEEPALIVE_S = 30
"""Idle seconds before TCP sends keep-alive probes (tcp(7)). Links have their own heartbeats; this covers connections
that never become a link.
"""

HELLO_S = 2 * GREETING_S
"""Seconds that an accepted connection has to complete its handshake and send HELLO."""


BIND_AGAIN_S = 0.02
"""Initial delay, in seconds, before retrying to bind an address that the previous listener has just released.

The delay doubles after each attempt, up to 1 s.
"""


async def keep_listening(serving: Serving, listener: Listener) -> None:
    """Run the listener until cancelled.

    When this node's key changes, ``serving.listener_scope`` is cancelled, and a listener with the new key takes over.
    """
    while True:
        with trio.CancelScope() as serving.listener_scope:
            if listener.key is serving.key:
                await listener.run()
            else:
                listener.close()  # the key changed before this listener started
        listener = await listener.reopen()


class Accepted(NamedTuple):
    """An accepted connection: its link, its peer and its TCP socket, if known."""

    link: ZmqLink
    state: ZmqPeer
    tcp: Tcp | None


class Listener:
    """The ZeroMQ ROUTER socket that accepts connections from peers.

    The constructor binds the socket. The attribute ``key`` is this node's key pair at the time of binding.

    :param peer_of: returns the trusted peer with a given public key, or None if there is no such peer.

    *Errors*: :class:`SotbusError` if the address cannot be bound.
    """

    def __init__(self, serving: Serving, where: Endpoint, peer_of: Callable[[str], ZmqPeer | None]) -> None:
        self.key = serving.key
        self._serving = serving
        self._peer_of = peer_of
        self._accepted: dict[bytes, Accepted] = {}
        self._refused: deque[bytes] = deque(maxlen=REMEMBERED)
        self._gone: set[bytes] = set()
        self._draining = False
        self._beating = False
        self._stopping = False
        self._newcomers = Newcomers(HELLO_S, self._has_link)
        self._socket = serving.socket(zmq.ROUTER)
        self._events: zmq.Socket[bytes] | None = None
        try:
            self._set_up(where)
        except BaseException:
            self.close()
            raise
        self._pump = Pump(self._socket, self._message)

    def _set_up(self, where: Endpoint) -> None:
        socket = self._socket
        socket.setsockopt(zmq.ROUTER_MANDATORY, 1)  # make a send to a closed connection fail
        socket.setsockopt(zmq.IPV6, int(where.is_v6))
        socket.setsockopt(zmq.TCP_KEEPALIVE, 1)
        socket.setsockopt(zmq.TCP_KEEPALIVE_IDLE, KEEPALIVE_S)
        socket.curve_server = True
        socket.setsockopt(zmq.ZAP_DOMAIN, zap.DOMAIN)
        socket.setsockopt(zmq.ZAP_ENFORCE_DOMAIN, 1)
        self._events = open_monitor(socket, monitor.OF_LISTENER)
        try:
            socket.bind(str(where))
        except zmq.ZMQError as error:
            raise SotbusError(
                f"cannot listen on {where}: {os.strerror(error.errno or 0)}",
                hint="run 'ss -ltnp' to see what uses the port, or change listen in [plugin.zmq]",
            ) from None
        bound = bytes(socket.getsockopt(zmq.LAST_ENDPOINT))
        self.where = self._serving.listening = Endpoint.to_listen(bound.rstrip(b"\0").decode("ascii"))

    async def reopen(self) -> Listener:
        """Return a new listener on the same address with the node's current key, retrying until the port is free."""
        wait_s = BIND_AGAIN_S
        while True:
            await trio.sleep(wait_s)
            try:
                return Listener(self._serving, self.where, self._peer_of)
            except SotbusError:
                self._serving.listening = None
                wait_s = min(1.0, 2 * wait_s)

    def close(self) -> None:
        """Close the socket and release its address. Queued answers are still sent, for at most ``LINGER_MS``."""
        if self._events is not None:
            self._socket.disable_monitor()
            self._events.close()
        self._socket.close()

    async def run(self) -> None:
        """Accept and serve peers until cancelled.

        *Cancellation*: each peer is sent a BYE frame, and the listen address is released.
        """
        assert self._events is not None
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._pump.run)
                nursery.start_soon(Pump(self._events, self._event).run)
                nursery.start_soon(self._newcomers.run)
        finally:
            self._stopping = True
            for accepted in tuple(self._accepted.values()):
                accepted.link.close("stopped", "this node is stopping", Reason.STOPPING)
            self.close()

    def _event(self, parts: Parts) -> None:
        event = monitor.read(parts)
        kind = monitor.refusal(event)
        if kind is not None:
            self._serving.refused[kind] += 1
        if event.event == zmq.EVENT_ACCEPTED:
            tcp = Tcp.accepted(event.value, self.where.port)
            if tcp is not None:
                self._newcomers.note(tcp)
        elif event.event == zmq.EVENT_DISCONNECTED:
            self._serving.nursery.start_soon(self._probe_closed, event.value)

    def _has_link(self, tcp: Tcp) -> bool:
        """Return whether a TCP socket may belong to an established link.

        If a link's socket could not be identified, any socket might be that link's, so the result is always true.
        """
        return any(accepted.tcp in (tcp, None) for accepted in self._accepted.values())

    async def _probe_closed(self, fd: int) -> None:
        """Find out which links have ended, after libzmq has reported that the file descriptor ``fd`` was closed.

        Wait briefly, then ping each link that used ``fd``; the ping fails if its connection is gone. The report alone
        is not enough: it arrives shortly before libzmq drops the connection, and a new connection may already have
        reused the descriptor.
        """
        await trio.sleep(BYE_S)
        for accepted in tuple(self._accepted.values()):
            if accepted.tcp is not None and accepted.tcp.fd == fd and not self._stopping:
                accepted.link.probe()

    def _message(self, parts: Parts) -> None:
        route = parts[0].bytes
        accepted = self._accepted.get(route)
        if accepted is not None and len(parts) == 2:
            accepted.link.receive(parts[1].bytes)
        elif accepted is not None:
            accepted.link.malformed(f"a message of {len(parts) - 1} parts")
        elif route not in self._refused:
            self._greet(route, parts[1:])

    def _greet(self, route: bytes, parts: Parts) -> None:
        """Handle the first message of a new connection, which must be a HELLO frame."""
        if not parts:
            return
        tcp = Tcp.under(parts[0])
        state = self._peer_of(_property(parts[0], "User-Id", ""))  # the key authenticated by the handshake
        if state is None:  # removed from the peers file since the handshake
            self._refuse(route, tcp, Reason.REMOVED)
            return
        try:
            if len(parts) != 1:
                raise MalformedError(f"a message of {len(parts)} parts")
            frame = frames.decode(parts[0].bytes)
            if frame.kind is not FrameKind.HELLO:
                raise MalformedError(f"a {frame.kind.name} frame before HELLO")
        except OtherVersionError:
            state.note(monitor.ZmqFailure("other version", Reason.VERSION.words))
            self._refuse(route, tcp, Reason.VERSION)
        except MalformedError as error:
            state.counts.malformed += 1
            state.note(monitor.ZmqFailure("malformed", f"it sent {error}"))
            self._refuse(route, tcp, Reason.MALFORMED)
        else:
            self._accept(route, tcp, state, _property(parts[0], "Peer-Address", "an unknown address"))

    def _accept(self, route: bytes, tcp: Tcp | None, state: ZmqPeer, address: str) -> None:
        """Turn a connection into a link, replacing the peer's previous accepted link."""
        for older in state.links:
            if older.way == ZmqWay.ACCEPTED:
                older.close("replaced", "replaced by a newer connection", Reason.REPLACED)
                state.note_replaced(address)
        try:
            self._pump.send(route, frames.encode(FrameKind.WELCOME))
        except zmq.ZMQError:
            return  # the connection has already closed
        serving = self._serving
        link = serving.link(state, ZmqWay.ACCEPTED, partial(self._send, route), partial(self._ended, route))
        self._accepted[route] = Accepted(link, state, tcp)
        if not self._beating:
            self._beating = True
            serving.nursery.start_soon(self._beat)
        state.attach(link, serving.inbound)

    async def _beat(self) -> None:
        settings = self._serving.settings
        await beat_together(self._links, settings.heartbeat_s, settings.dead_after_s)
        self._beating = False

    def _links(self) -> list[ZmqLink]:
        return [accepted.link for accepted in self._accepted.values()]

    def _send(self, route: bytes, data: bytes) -> None:
        """Send a frame on the connection with this routing ID.

        If the send fails, read the connection's last frames, and close its link if the connection has ended.

        *Errors*: as :meth:`Pump.send`.
        """
        try:
            self._pump.send(route, data)
        except zmq.ZMQError as error:
            if not isinstance(error, zmq.Again):  # Again is inconclusive: a full queue raises it, closed or not
                self._gone.add(route)
            self._drain()
            raise

    def _drain(self) -> None:
        """Read the last frames of closed connections, then close their links.

        All connections share one socket, so other peers' frames are read too, up to a limit. The socket takes one
        message from each connection in turn, so a busy peer cannot keep those last frames from being read.
        """
        if self._draining:
            return
        self._draining = True
        try:
            self._pump.drain(1 + 2 * len(self._accepted))
        finally:
            self._draining = False
            gone, self._gone = self._gone, set()
            for route in gone & self._accepted.keys():
                self._accepted[route].link.close("closed", "the connection was closed")

    def _ended(self, route: bytes, link: ZmqLink) -> None:
        accepted = self._accepted.pop(route)
        self._refuse(route, accepted.tcp, link.bye)
        accepted.state.detach(link, self._serving.inbound)

    def _refuse(self, route: bytes, tcp: Tcp | None, why: Reason | None) -> None:
        """Refuse a connection: ignore its further frames, send it a BYE frame with the reason, and close it."""
        self._refused.append(route)
        if why is not None:
            try:
                self._pump.send(route, frames.encode(FrameKind.BYE, why))
            except zmq.Again:
                pass  # the peer is not reading
            except zmq.ZMQError:
                return  # the connection has already closed
        if tcp is not None and not self._stopping:
            self._serving.nursery.start_soon(_hang_up_soon, tcp)


async def _hang_up_soon(tcp: Tcp) -> None:
    await trio.sleep(BYE_S)
    tcp.hang_up()


def _property(frame: zmq.Frame, name: str, missing: str) -> str:
    """Return a property of the connection on which a message arrived (zmq_msg_gets(3)), or ``missing``."""
    try:
        return str(frame.get(name))
    except zmq.ZMQError:
        return missing
