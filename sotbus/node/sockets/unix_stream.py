"""A connection of a Unix socket as a stream, with fewer passes of the scheduler than trio's own.

A client sends a request and waits, so it is usually useless to read before the socket is readable; and a response fits
into the socket's buffer, so a write need not let other tasks run.
"""

from __future__ import annotations

import select
import socket
from typing import TYPE_CHECKING

import trio

from sotbus.machine.process_id import CallingProcess

if TYPE_CHECKING:
    from sotbus.machine.runtime_folder import PeerProcess


class UnixStream(trio.abc.Stream):
    """One task may read at a time, and one may write. The socket belongs to this object."""

    def __init__(self, sock: socket.socket, peer: PeerProcess) -> None:
        sock.setblocking(False)
        self.peer = peer
        self._sock = sock
        self._hang_up = select.poll()
        self._hang_up.register(sock, 0)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Wait for data and return it; empty at the stream's end.

        *Errors*: ``trio.ClosedResourceError`` once this end is closed, ``trio.BrokenResourceError`` for a connection
        that was reset.
        *Cancellation*: nothing was read.
        """
        while True:
            await trio.lowlevel.wait_readable(self._fd())
            try:
                return self._sock.recv(max_bytes or 1 << 16)
            except BlockingIOError:
                continue
            except OSError as error:
                self._fd()  # raises the better error where this end was closed
                raise trio.BrokenResourceError(f"the connection was lost: {error}") from error

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Write everything. Other tasks run meanwhile only where the socket's buffer is full.

        *Errors*: as of :meth:`receive_some`; part of it may have been sent.
        *Cancellation*: part of it may have been sent.
        """
        rest = memoryview(data)
        while rest:
            self._fd()
            try:
                rest = rest[self._sock.send(rest) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self._sock)
            except OSError as error:
                self._fd()  # raises the better error where this end was closed
                raise trio.BrokenResourceError(f"the connection was lost: {error}") from error

    def send_now(self, data: bytes | bytearray | memoryview) -> int:
        """Write as much as the socket takes at once, and return the number of bytes: 0 if it is full or has failed."""
        try:
            return self._sock.send(data)
        except OSError:
            return 0

    async def wait_send_all_might_not_block(self) -> None:
        """Wait until the socket is writable."""
        await trio.lowlevel.wait_writable(self._fd())

    def detach(self) -> socket.socket:
        """The socket, which is the caller's from now on."""
        return socket.socket(fileno=self._sock.detach())

    def calling_process(self) -> CallingProcess:
        """The process that made the connection; whoever asks closes it. To be asked for once it was accepted."""
        return CallingProcess.of(self._sock, self.peer.pid)

    def has_gone(self) -> bool:
        """Whether either end is closed. A peer that has only shut down its writing (shutdown(2)) still reads.

        poll(2) reports POLLHUP for a Unix socket once its peer is closed, also while data of the peer is unread.
        """
        if self._sock.fileno() < 0:
            return True
        return bool(self._hang_up.poll(0))  # with an empty mask, only errors and hang-ups are reported

    async def aclose(self) -> None:
        """Close it; a task that reads or writes gets ``trio.ClosedResourceError``."""
        if self._sock.fileno() >= 0:
            trio.lowlevel.notify_closing(self._sock)
            self._sock.close()
        await trio.lowlevel.checkpoint()

    def _fd(self) -> int:
        fd = self._sock.fileno()
        if fd < 0:
            raise trio.ClosedResourceError("this end of the connection is closed")
        return fd
