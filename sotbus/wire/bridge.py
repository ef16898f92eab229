"""A bridge between a daemon's socket and this process's standard input and output.

A program can connect to the daemon by running a command that acts as this bridge. Clients of sot-comm 0.6 open every
connection in that way, and other machines run the command over ssh.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import time

HALF_CLOSED_S = 15.0
"""How long the daemon's responses are still copied after standard input ends, in seconds.

It is longer than the 10 s that a node allows for writing a message to a mailbox.
"""

READ_BYTES = 1 << 16

WRITE_BYTES = select.PIPE_BUF
"""The number of bytes that a writable pipe accepts without blocking (poll(2), pipe(7))."""


def join(sock: socket.socket, source: int = 0, sink: int = 1) -> None:
    """Copy data from ``source`` to a daemon's socket, and from the socket to ``sink``.

    Return when the daemon closes the connection or ``sink`` has no reader.

    When ``source`` ends, the socket is half-closed and responses are still copied for ``HALF_CLOSED_S``. Neither
    direction waits for the other, and each buffers at most 64 KiB.

    :param sock: a connected, non-blocking socket.
    :param source: a readable descriptor.
    :param sink: a writable descriptor.

    *Errors*: OSError if reading ``source`` or writing ``sink`` fails, unless the other end has merely closed.
    *Cancellation*: an exception such as KeyboardInterrupt discards the data that was read but not yet written.
    """
    up, down = b"", b""
    open_source = open_sock = True
    deadline: float | None = None
    while open_sock or down:
        wanted: dict[int, int] = {sink: select.POLLOUT if down else 0}
        towards = (select.POLLIN if open_sock and not down else 0) | (select.POLLOUT if up else 0)
        if towards:  # otherwise poll() would keep reporting the hang-up
            wanted[sock.fileno()] = towards
        if open_source and not up:
            wanted[source] = wanted.get(source, 0) | select.POLLIN
        left = None if deadline is None else deadline - time.monotonic()
        if left is not None and left <= 0:
            return
        ready = _poll(wanted, left)
        if ready.get(sink, 0) & (select.POLLERR | select.POLLHUP | select.POLLNVAL):
            return  # the sink has no reader
        if open_source and not up and ready.get(source):
            read = _read(source)
            if read is not None:
                up, open_source = read, bool(read)
        if up:
            up = _send(sock, up)
        if not open_source and not up and deadline is None:
            deadline = time.monotonic() + HALF_CLOSED_S
            _half_close(sock)
        if open_sock and not down and ready.get(sock.fileno()):
            received = _receive(sock)
            if received is not None:
                down, open_sock = received, bool(received)
        if down and ready.get(sink, 0) & select.POLLOUT:
            try:
                down = down[os.write(sink, down[:WRITE_BYTES]) :]
            except BlockingIOError:
                continue
            except BrokenPipeError:
                return


def _poll(wanted: dict[int, int], wait_s: float | None) -> dict[int, int]:
    poll = select.poll()
    for fd, events in wanted.items():
        poll.register(fd, events)
    return dict(poll.poll(None if wait_s is None else wait_s * 1000 + 1))


def _read(source: int) -> bytes | None:
    """Read the available input. Return ``b""`` at its end or if the descriptor is closed, and None if it would block.

    *Errors*: OSError.
    """
    try:
        return os.read(source, READ_BYTES)
    except BlockingIOError:
        return None
    except OSError as error:
        if error.errno in (errno.EBADF, errno.ECONNRESET):
            return b""
        raise


def _send(sock: socket.socket, data: bytes) -> bytes:
    """Send as much as possible and return the rest.

    If the daemon has closed the connection, the data is dropped, so that its last responses can still be read.
    """
    try:
        return data[sock.send(data) :]
    except BlockingIOError:
        return data
    except OSError:
        return b""


def _receive(sock: socket.socket) -> bytes | None:
    """Receive the available bytes. Return ``b""`` if the connection has ended, and None if the call would block."""
    try:
        return sock.recv(READ_BYTES)
    except BlockingIOError:
        return None
    except OSError:
        return b""


def _half_close(sock: socket.socket) -> None:
    try:
        sock.shutdown(socket.SHUT_WR)
    except OSError:
        return
