"""Outgoing connections: dialling a peer, serving the link and reconnecting, with a new socket for each attempt."""

from __future__ import annotations

import errno
import os
import socket as sockets
from contextlib import suppress
from typing import Any

import trio
import zmq

from sotbus.api import SotbusError, run_in_thread
from sotbus_zmq import frames, monitor
from sotbus_zmq.endpoint import Endpoint
from sotbus_zmq.frames import FrameKind, MalformedError, OtherVersionError, Reason
from sotbus_zmq.link import ZmqLink, ZmqWay
from sotbus_zmq.monitor import ZmqFailure
from sotbus_zmq.peer_state import DialState, ZmqPeer
from sotbus_zmq.pump import Parts, Pump, open_monitor
from sotbus_zmq.serving import GREETING_S, Serving

MAX_ADDRESSES = 4
"""Maximum number of a host name's IP addresses to try in one dial."""

SILENT_S = 2.0
"""Seconds after which a host that has neither accepted nor refused a connection counts as silent."""


async def keep_dialled(serving: Serving, state: ZmqPeer) -> None:
    """Keep a connection to a peer open until cancelled, reconnecting with exponential backoff.

    A request that needs the peer ends the current backoff delay early.
    """
    settings = serving.settings
    wait_s = settings.reconnect_min_s
    while True:
        state.set_dialling(DialState.CONNECTING)
        link = await _dial(serving, state)
        if link is not None and (link.peer_stopped or trio.current_time() - link.since >= settings.good_after_s):
            # Redial soon: a restarted peer may be unable to dial back, and its lookups fail meanwhile.
            wait_s = settings.reconnect_min_s
        await state.wait_to_dial(wait_s)
        wait_s = min(settings.reconnect_max_s, 2 * wait_s)


async def _dial(serving: Serving, state: ZmqPeer) -> ZmqLink | None:
    """Connect to a peer, trying its IP addresses in order, and serve the link until it ends.

    Return the ended link, or None if no attempt succeeded.
    """
    assert state.peer.address is not None
    endpoint = Endpoint.to_dial(state.peer.address)
    failure: ZmqFailure | None = None
    try:
        addresses = await _addresses(endpoint, state.names)
    except (OSError, UnicodeError, SotbusError) as error:
        why = getattr(error, "strerror", None) or error
        state.note_dial(ZmqFailure("no address", f"cannot resolve {endpoint.host}: {why}", "unresolved"))
        return None
    was_reached = False
    for address in addresses:
        connection = DialAttempt(serving, state, address)
        if (link := await connection.run()) is not None:
            return link
        is_first_answer = connection.failure == monitor.NOBODY and not was_reached
        if failure is None or connection.reached or is_first_answer:
            failure = connection.failure
        was_reached = was_reached or connection.reached
    if failure is not None:
        state.note_dial(failure)
    return None


async def _addresses(endpoint: Endpoint, names: trio.CapacityLimiter) -> list[Endpoint]:
    """Resolve an endpoint's host name to IP addresses.

    This is not left to libzmq, which would do it in its I/O thread and delay all links (zeromq/libzmq#3243).

    :param names: limits the threads that resolve names.

    *Errors*: OSError, UnicodeError: the name is unknown, or no name server answers in time; NoThread.
    """
    try:
        answers = _look_up(endpoint, sockets.AI_NUMERICHOST)  # never queries DNS (getaddrinfo(3))
    except sockets.gaierror:
        with trio.move_on_after(GREETING_S) as bound:
            answers = await run_in_thread(lambda: _look_up(endpoint), names)
        if bound.cancelled_caught:
            raise TimeoutError(errno.ETIMEDOUT, f"DNS lookup timed out after {GREETING_S:g}s") from None
    hosts = dict.fromkeys(str(where[0]) for *_, where in answers)
    return [Endpoint(host, endpoint.port) for host in hosts][:MAX_ADDRESSES]


def _look_up(endpoint: Endpoint, flags: int = 0) -> list[Any]:
    return sockets.getaddrinfo(endpoint.host, endpoint.port, type=sockets.SOCK_STREAM, flags=flags)


async def _diagnose(where: Endpoint) -> ZmqFailure:
    """Connect once more, without libzmq, to learn whether a host refuses the connection or cannot be reached."""
    try:
        with trio.socket.socket(sockets.AF_INET6 if where.is_v6 else sockets.AF_INET) as probe:
            with trio.move_on_after(SILENT_S):
                await probe.connect((where.host, where.port))
                return monitor.NOBODY  # the port has opened since, and the next dial finds it
    except ConnectionRefusedError:
        return monitor.NOBODY
    except OSError as error:
        return monitor.SILENCE._replace(words=f"cannot connect: {os.strerror(error.errno or errno.EHOSTUNREACH)}")
    return monitor.SILENCE


class DialAttempt:
    """One connection attempt: a DEALER socket that connects once, sends HELLO and then carries the link.

    ``reached`` is true once a TCP connection was made; ``failure`` says why no link was established.
    """

    def __init__(self, serving: Serving, state: ZmqPeer, where: Endpoint) -> None:
        self.reached = False
        self.failure: ZmqFailure | None = None
        self._serving = serving
        self._state = state
        self._where = where
        self._settled = trio.Event()
        self._was_silent = False
        self._link: ZmqLink | None = None
        self._pump: Pump
        self._events: Pump

    async def run(self) -> ZmqLink | None:
        """Connect and serve the link until it ends. Return the link, or None if the attempt failed.

        *Cancellation*: the peer gets a BYE, and the socket is closed.
        """
        try:
            socket = self._serving.socket(zmq.DEALER)
        except zmq.ZMQError as error:
            self._fail(_no_socket(error))
            return None
        try:
            self._set_up(socket)
            events = open_monitor(socket, monitor.OF_DIALLER)
        except zmq.ZMQError as error:
            socket.close(linger=0)
            self._fail(_no_socket(error))
            return None
        self._events = Pump(events, self._event)
        try:
            socket.connect(str(self._where))
            await self._run()
        except zmq.ZMQError as error:  # from connect(): this machine does not support the address family
            self._fail(ZmqFailure("no address", f"cannot connect to {self._where}: {error.strerror}"))
        finally:
            if self._link is not None:
                self._link.close("stopped", "this node closed the connection", Reason.STOPPING)
            bye = self._link.bye if self._link is not None else None
            if bye is not None:
                with suppress(zmq.ZMQError):  # the connection has already closed
                    self._pump.send(frames.encode(FrameKind.BYE, bye))
            socket.disable_monitor()
            events.close()
            socket.close(linger=None if bye is not None else 0)
        if self.failure == monitor.NOBODY:
            self.failure = monitor.SILENCE if self._was_silent else await _diagnose(self._where)
        return self._link

    def _set_up(self, socket: zmq.Socket[bytes]) -> None:
        socket.setsockopt(zmq.CONNECT_TIMEOUT, int(GREETING_S * 1000))
        socket.setsockopt(zmq.IPV6, int(self._where.is_v6))
        socket.curve_serverkey = self._state.peer.public_key.encode("ascii")
        self._pump = Pump(socket, self._message)

    async def _run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._pump.run)
            nursery.start_soon(self._events.run)
            with trio.move_on_after(GREETING_S):
                await self._wait_until_settled()
            if self._link is not None:
                await self._link.beat(self._serving.settings.heartbeat_s, self._serving.settings.dead_after_s)
            elif self.failure is None:
                self._fail(monitor.NO_ANSWER if self.reached else monitor.SILENCE)
            nursery.cancel_scope.cancel()

    async def _wait_until_settled(self) -> None:
        """Wait for the link or a failure. A silent host shows early, for whoever has just linked with it."""
        with trio.move_on_after(SILENT_S):
            await self._settled.wait()
        if not (self.reached or self._settled.is_set()):
            self._was_silent = True
            self._state.suspect(monitor.SILENCE)
        await self._settled.wait()

    def _fail(self, failure: ZmqFailure) -> None:
        """Record why the attempt failed. Only the first reason is kept."""
        if self.failure is None and self._link is None:
            self.failure = failure
            self._settled.set()

    def _event(self, parts: Parts) -> None:
        event = monitor.read(parts)
        if event.event == zmq.EVENT_CONNECTED:
            self.reached = True
        elif event.event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
            with suppress(zmq.ZMQError):  # already disconnected; that event follows
                self._pump.send(frames.encode(FrameKind.HELLO))
        failure = monitor.dial_failure(event, connected=self.reached)
        if failure is not None:
            self._pump.drain()  # read the frames that arrived before the disconnect
            if self._link is not None:
                self._link.close(failure.kind, failure.words)
            self._fail(failure)

    def _send(self, data: bytes) -> None:
        """Send a frame to the peer.

        The socket's monitor events are read first, because a DEALER socket accepts frames even after a disconnect.

        *Errors*: ``zmq.ZMQError`` if the connection has ended, ``zmq.Again`` if its queue is full.
        """
        self._events.drain()
        if self._link is None or not self._link.up:
            raise zmq.ZMQError(errno.ENOTCONN)
        self._pump.send(data)

    def _message(self, parts: Parts) -> None:
        if self._link is None:
            if self.failure is None:  # otherwise the connection is being closed
                self._handle_greeting(parts)
        elif len(parts) != 1:
            self._link.malformed(f"a message of {len(parts)} parts")
        elif self._link.up:
            self._link.receive(parts[0].bytes)

    def _handle_greeting(self, parts: Parts) -> None:
        """Handle the listener's response to HELLO."""
        try:
            if len(parts) != 1:
                raise MalformedError(f"a message of {len(parts)} parts")
            frame = frames.decode(parts[0].bytes)
            if frame.kind is FrameKind.BYE:
                self._fail(ZmqFailure("bye", f"it disconnected: {frames.reason_words(frame.number)}"))
                return
            if frame.kind is not FrameKind.WELCOME:
                raise MalformedError(f"a {frame.kind.name} frame before WELCOME")
        except OtherVersionError:
            self._fail(ZmqFailure("other version", Reason.VERSION.words))
        except MalformedError as error:
            self._state.counts.malformed += 1
            self._fail(ZmqFailure("malformed", f"it sent {error}"))
        else:
            state, inbound = self._state, self._serving.inbound
            self._link = self._serving.link(state, ZmqWay.DIALLED, self._send, lambda link: state.detach(link, inbound))
            state.attach(self._link, inbound)
            self._settled.set()


def _no_socket(error: zmq.ZMQError) -> ZmqFailure:
    """Return the :class:`ZmqFailure` for a connection attempt that found no free file descriptor for its socket.

    Raising ``error`` instead would stop the whole transport, and with it the links to the other peers.
    """
    return ZmqFailure("no socket", f"cannot open another socket: {error.strerror}")
