"""Connects a daemon's socket with this process's standard input and output, for programs that reach it by a command.

Clients of sot-comm 0.6 open every connection so, and other boxes do over ssh.
"""

from __future__ import annotations

import _socket
import errno
import os
import select
import time

HALF_CLOSED_S = 15.0
"""How long responses are still copied once the input has ended, in seconds: a node gives a filing 10 s."""

READ_BYTES = 1 << 16

WRITE_BYTES = select.PIPE_BUF
"""A pipe that is writable takes as much without blocking (poll(2), pipe(7))."""


def join(sock: _socket.socket, source: int = 0, sink: int = 1) -> None:
    """Copy both ways until the daemon closes the connection, or nobody reads ``sink`` any more.

    The end of ``source`` is passed on, and responses are still copied for ``HALF_CLOSED_S``. Neither direction waits
    for the other, and each holds at most 64 KiB.

    :param sock: connected, and non-blocking.
    :param source: a descriptor that can be read.
    :param sink: a descriptor that can be written.

    *Errors*: OSError where ``source`` cannot be read or ``sink`` written for another reason than that nobody is there.
    *Cancellation*: an exception that arrives (KeyboardInterrupt) leaves what was read and not yet written unwritten.
    """
    up, down = b"", b""
    open_source = open_sock = True
    deadline: float | None = None
    while open_sock or down:
        wanted: dict[int, int] = {sink: select.POLLOUT if down else 0}
        towards = (select.POLLIN if open_sock and not down else 0) | (select.POLLOUT if up else 0)
        if towards:  # else it would report its end again and again
            wanted[sock.fileno()] = towards
        if open_source and not up:
            wanted[source] = wanted.get(source, 0) | select.POLLIN
        left = None if deadline is None else deadline - time.monotonic()
        if left is not None and left <= 0:
            return
        ready = _poll(wanted, left)
        if ready.get(sink, 0) & (select.POLLERR | select.POLLHUP | select.POLLNVAL):
            return  # nobody reads it any more
        if open_source and not up and ready.get(source):
            read = _read(source)
            if read is not None:
                up, open_source = read, bool(read)
        if up:
            up = _send(sock, up)
        if not open_source and not up and deadline is None:
            deadline = time.monotonic() + HALF_CLOSED_S
            _end(sock)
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
    """What is there; nothing at the end, which a closed descriptor is too; None where there is nothing yet.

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


def _send(sock: _socket.socket, data: bytes) -> bytes:
    """What is left to send; nothing to a daemon that has closed, whose last words can still be read."""
    try:
        return data[sock.send(data) :]
    except BlockingIOError:
        return data
    except OSError:
        return b""


def _receive(sock: _socket.socket) -> bytes | None:
    """What came; nothing at the connection's end, None where there is nothing yet."""
    try:
        return sock.recv(READ_BYTES)
    except BlockingIOError:
        return None
    except OSError:
        return b""


def _end(sock: _socket.socket) -> None:
    try:
        sock.shutdown(_socket.SHUT_WR)
    except OSError:
        return
