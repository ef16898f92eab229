"""A ZeroMQ socket under trio: one task reads it, any task may send, and no wake-up is lost.

The socket's descriptor (``ZMQ_FD``) is edge-triggered and does not mean that a message is waiting. It is readable only
while commands from the I/O thread are pending, and any call on the socket consumes them (zmq_getsockopt(3), ZMQ_FD and
ZMQ_EVENTS). So the reader empties the socket before it waits, and a sender checks ZMQ_EVENTS afterwards and wakes the
reader if needed. Everything runs in trio's thread, because libzmq's sockets are not thread-safe.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable

import trio
import zmq

from sotbus.api import NoThread, run_in_thread

BATCH = 64
"""Number of messages to read before letting other tasks run."""

POLLIN, NOBLOCK, MORE = int(zmq.POLLIN), int(zmq.NOBLOCK), int(zmq.NOBLOCK | zmq.SNDMORE)
"""ZeroMQ's flags as plain integers, because an enum operation costs as much as a call to libzmq.

For the same reason, this module sends and receives multipart messages one part at a time.
"""

Parts = list[zmq.Frame]


class Pump:
    """A reader that passes each message of one socket to a handler.

    :param socket: its owner closes it after :meth:`run` has ended.
    :param handle: called with each message; an exception from it stops the pump.
    """

    def __init__(self, socket: zmq.Socket[bytes], handle: Callable[[Parts], None]) -> None:
        self.socket = socket
        self._handle = handle
        self._fd: int = socket.FD
        self._waiting: trio.CancelScope | None = None
        self._reading = 0

    def send(self, *parts: bytes) -> None:
        """Queue one message on the socket without blocking.

        *Errors*: ``zmq.Again`` if there is no connection or its queue is full; ``zmq.ZMQError`` with EHOSTUNREACH if a
        ROUTER has no such connection.
        """
        try:
            self._events()  # makes libzmq drop connections that have closed meanwhile
            for part in parts[:-1]:
                self.socket.send(part, MORE)
            self.socket.send(parts[-1], NOBLOCK)
        finally:
            if self._events() & POLLIN:
                self._wake_reader()

    def _wake_reader(self) -> None:
        """Wake the task that reads the socket, if it is waiting."""
        if self._waiting is not None and not self._reading:
            self._waiting.cancel()

    async def run(self) -> None:
        """Pass the socket's messages to the handler until cancelled. *Cancellation*: takes effect between messages."""
        while True:
            with trio.CancelScope() as self._waiting:  # reused: a scope costs more than handling a message
                while True:
                    if self._drain():
                        await trio.lowlevel.checkpoint()
                    else:
                        await trio.lowlevel.wait_readable(self._fd)

    def _events(self) -> int:
        """Return ZMQ_EVENTS. Reading it also makes libzmq process its I/O thread's commands."""
        return int(self.socket.getsockopt(zmq.EVENTS))

    def drain(self, batches: float = math.inf) -> None:
        """Handle the waiting messages now, without waiting for the reader task. It may be called from a handler.

        :param batches: the maximum number of batches to read, each of up to ``BATCH`` messages. The reader task handles
            the rest. Without a limit, peers that keep sending could keep this call from returning.
        """
        while self._drain():
            batches -= 1
            if batches <= 0:
                self._wake_reader()  # the reader handles the rest; this call may have consumed its wake-up
                return

    def _drain(self) -> bool:
        """Handle up to ``BATCH`` waiting messages. Return whether there may be more."""
        self._reading += 1
        try:
            for _ in range(BATCH):
                if not self._events() & POLLIN:  # check first: raising Again costs more than a message
                    return False
                try:
                    parts = [self.socket.recv(NOBLOCK, copy=False)]
                except zmq.Again:
                    return False
                while parts[-1].more:  # all parts of a message arrive together
                    parts.append(self.socket.recv(NOBLOCK, copy=False))
                self._handle(parts)
            return True
        finally:
            self._reading -= 1


MAX_SOCKETS = 16384
"""Socket limit of a context. Each dialled peer needs three sockets, so libzmq's default of 1023 is too low."""


def new_context() -> zmq.Context[zmq.Socket[bytes]]:
    """Create a private context with one I/O thread, so that its inproc endpoints are not shared."""
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context(io_threads=1)
    context.set(zmq.MAX_SOCKETS, MAX_SOCKETS)
    return context


LINGER_MS = 100
"""Milliseconds for which a closed socket keeps sending its queued answers and BYE frame (ZMQ_LINGER).

A healthy connection needs less time. A dead connection delays the process's exit by at most this long.
"""

TERM_S = 2.0
"""Seconds to wait for a context to terminate. It needs at most ``LINGER_MS`` unless libzmq malfunctions."""


async def end_context(context: zmq.Context[zmq.Socket[bytes]]) -> None:
    """Terminate a ZeroMQ context in a worker thread. The context's sockets must already be closed.

    Stop waiting after ``TERM_S`` seconds. If no worker thread can be started, terminate the context in trio's thread
    instead, which blocks it for up to ``LINGER_MS`` milliseconds.
    """
    with trio.CancelScope(shield=True), trio.move_on_after(TERM_S):
        try:
            await run_in_thread(context.term, trio.CapacityLimiter(1))
        except NoThread:
            context.term()


_numbers = iter(range(1 << 62))


def open_monitor(socket: zmq.Socket[bytes], events: int) -> zmq.Socket[bytes]:
    """Return a socket that receives the given events of ``socket`` (zmq_socket_monitor(3)).

    Each monitor gets a unique name: pyzmq's default is based on the descriptor, which can be reused while the old
    monitor still exists. The queue is unbounded, because libzmq's I/O thread blocks if it cannot deliver an event.
    """
    name = f"inproc://monitor-{os.getpid()}-{next(_numbers)}"
    socket.monitor(name, events)
    reader: zmq.Socket[bytes] = socket.context.socket(zmq.PAIR)
    try:
        reader.linger = 0
        reader.rcvhwm = 0
        reader.connect(name)
    except BaseException:
        reader.close()
        raise
    return reader
