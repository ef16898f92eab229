"""Listens for peers that dial this node: one ROUTER for all of them, a link for each."""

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
from sotbus_zmq.frames import Kind, MalformedError, OtherVersionError, Reason
from sotbus_zmq.link import Link
from sotbus_zmq.peer_state import ACCEPTED, PeerState
from sotbus_zmq.pump import Parts, Pump, monitor_of
from sotbus_zmq.serving import GREETING_S, Serving
from sotbus_zmq.tcp import Newcomers, Tcp

BYE_S = 0.05
"""Seconds between the BYE to a refused peer and the end of its connection; what it sends meanwhile is dropped."""

REMEMBERED = 1024
"""How many refused connections are remembered, so that what they still send is not taken for a hello."""

KEEPALIVE_S = 30
"""TCP asks a silent connection whether it is still there (tcp(7)). Links have their own heartbeats; this is for the
connections that never become one."""

HELLO_S = 2 * GREETING_S
"""How long an accepted connection may take to say hello, its handshake included, in seconds."""


BIND_AGAIN_S = 0.02
"""First pause before binding again to an address that this node's listener has just released; it doubles up to 1 s."""


async def keep_listening(serving: Serving, listener: Listener) -> None:
    """Listen until cancelled; with a new listener when its scope is cancelled, because this node has another key."""
    while True:
        with trio.CancelScope() as serving.listener_scope:
            if listener.key is serving.key:
                await listener.run()
            else:
                listener.close()  # another key came before it began
        listener = await listener.again()


class Accepted(NamedTuple):
    """A link and its TCP socket."""

    link: Link
    state: PeerState
    tcp: Tcp | None


class Listener:
    """Bound by the constructor. ``key`` is this node's key at that time.

    :param peer_of: the peer that a public key belongs to now, or None.

    *Errors*: :class:`SotbusError` where the address cannot be had.
    """

    def __init__(self, serving: Serving, where: Endpoint, peer_of: Callable[[str], PeerState | None]) -> None:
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
        socket.setsockopt(zmq.ROUTER_MANDATORY, 1)  # a send to a connection that has ended fails
        socket.setsockopt(zmq.IPV6, int(where.is_v6))
        socket.setsockopt(zmq.TCP_KEEPALIVE, 1)
        socket.setsockopt(zmq.TCP_KEEPALIVE_IDLE, KEEPALIVE_S)
        socket.curve_server = True
        socket.setsockopt(zmq.ZAP_DOMAIN, zap.DOMAIN)
        socket.setsockopt(zmq.ZAP_ENFORCE_DOMAIN, 1)
        self._events = monitor_of(socket, monitor.OF_LISTENER)
        try:
            socket.bind(str(where))
        except zmq.ZMQError as error:
            raise SotbusError(
                f"cannot listen on {where}: {os.strerror(error.errno or 0)}",
                hint="run 'ss -ltnp' to see what uses the port, or change listen in [plugin.zmq]",
            ) from None
        bound = bytes(socket.getsockopt(zmq.LAST_ENDPOINT))
        self.where = self._serving.listening = Endpoint.to_listen(bound.rstrip(b"\0").decode("ascii"))

    async def again(self) -> Listener:
        """A new one, with this node's present key, on the address that this one has just released; it takes a moment
        until that is free.
        """
        wait_s = BIND_AGAIN_S
        while True:
            await trio.sleep(wait_s)
            try:
                return Listener(self._serving, self.where, self._peer_of)
            except SotbusError:
                self._serving.listening = None
                wait_s = min(1.0, 2 * wait_s)

    def close(self) -> None:
        """Release the address; the last answers are still sent, for LINGER_MS at most."""
        if self._events is not None:
            self._socket.disable_monitor()
            self._events.close()
        self._socket.close()

    async def run(self) -> None:
        """Accept peers until cancelled. *Cancellation*: each gets a BYE, and the address is released."""
        assert self._events is not None
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._pump.run)
                nursery.start_soon(Pump(self._events, self._event).run)
                nursery.start_soon(self._newcomers.run)
        finally:
            self._stopping = True
            for one in tuple(self._accepted.values()):
                one.link.close("stopped", "this node is stopping", Reason.STOPPING)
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
        """Whether there is a link over a socket, or may be: the socket of some links is unknown."""
        return any(one.tcp in (tcp, None) for one in self._accepted.values())

    async def _probe_closed(self, fd: int) -> None:
        """A descriptor was closed: ping the link that used it, which shows whether that has ended.

        The event comes a moment before the connection leaves the socket, and the descriptor may be in use again.
        """
        await trio.sleep(BYE_S)
        for one in tuple(self._accepted.values()):
            if one.tcp is not None and one.tcp.fd == fd and not self._stopping:
                one.link.probe()

    def _message(self, parts: Parts) -> None:
        route = parts[0].bytes
        one = self._accepted.get(route)
        if one is not None and len(parts) == 2:
            one.link.receive(parts[1].bytes)
        elif one is not None:
            one.link.malformed(f"a message of {len(parts) - 1} parts")
        elif route not in self._refused:
            self._greet(route, parts[1:])

    def _greet(self, route: bytes, parts: Parts) -> None:
        """Handle the first message of a connection, which must be a hello."""
        if not parts:
            return
        tcp = Tcp.under(parts[0])
        state = self._peer_of(_property(parts[0], "User-Id", ""))  # the key that the handshake proved
        if state is None:  # taken off the list between the handshake and now
            self._refuse(route, tcp, Reason.REMOVED)
            return
        try:
            if len(parts) != 1:
                raise MalformedError(f"a message of {len(parts)} parts")
            frame = frames.decode(parts[0].bytes)
            if frame.kind is not Kind.HELLO:
                raise MalformedError(f"a {frame.kind.name} frame before HELLO")
        except OtherVersionError:
            state.note(monitor.Failure("other version", Reason.VERSION.words))
            self._refuse(route, tcp, Reason.VERSION)
        except MalformedError as error:
            state.counts.malformed += 1
            state.note(monitor.Failure("malformed", f"it sent {error}"))
            self._refuse(route, tcp, Reason.MALFORMED)
        else:
            self._take(route, tcp, state, _property(parts[0], "Peer-Address", "an unknown address"))

    def _take(self, route: bytes, tcp: Tcp | None, state: PeerState, address: str) -> None:
        """Make a link of a connection, in place of the peer's older one."""
        for older in state.links:
            if older.way == ACCEPTED:
                older.close("replaced", "replaced by a newer connection", Reason.REPLACED)
                state.note_replaced(address)
        try:
            self._pump.send(route, frames.encode(Kind.WELCOME))
        except zmq.ZMQError:
            return  # it has gone again
        serving = self._serving
        link = serving.link(state, ACCEPTED, partial(self._send, route), partial(self._ended, route))
        self._accepted[route] = Accepted(link, state, tcp)
        if not self._beating:
            self._beating = True
            serving.nursery.start_soon(self._beat)
        state.attach(link, serving.inbound)

    async def _beat(self) -> None:
        settings = self._serving.settings
        await beat_together(self._links, settings.heartbeat_s, settings.dead_after_s)
        self._beating = False

    def _links(self) -> list[Link]:
        return [one.link for one in self._accepted.values()]

    def _send(self, route: bytes, data: bytes) -> None:
        """Send a frame. Where that fails, the connection's last frames are read, and its link closed if it has ended.

        *Errors*: as :meth:`Pump.send`.
        """
        try:
            self._pump.send(route, data)
        except zmq.ZMQError as error:
            if not isinstance(error, zmq.Again):  # which a connection with a full queue says also when it has ended
                self._gone.add(route)
            self._drain()
            raise

    def _drain(self) -> None:
        """Read what peers sent before their connections ended. The socket reads its connections in rotation, so that no
        peer can delay this for long.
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

    def _ended(self, route: bytes, link: Link) -> None:
        one = self._accepted.pop(route)
        self._refuse(route, one.tcp, link.bye)
        one.state.detach(link, self._serving.inbound)

    def _refuse(self, route: bytes, tcp: Tcp | None, why: Reason | None) -> None:
        """Ignore a connection from now on, send a BYE, and end it."""
        self._refused.append(route)
        if why is not None:
            try:
                self._pump.send(route, frames.encode(Kind.BYE, why))
            except zmq.Again:
                pass  # it does not read
            except zmq.ZMQError:
                return  # it has ended already
        if tcp is not None and not self._stopping:
            self._serving.nursery.start_soon(_hang_up_soon, tcp)


async def _hang_up_soon(tcp: Tcp) -> None:
    await trio.sleep(BYE_S)
    tcp.hang_up()


def _property(frame: zmq.Frame, name: str, missing: str) -> str:
    """A property of the connection that a message came over (zmq_msg_gets(3))."""
    try:
        return str(frame.get(name))
    except zmq.ZMQError:
        return missing
