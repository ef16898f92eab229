"""The stream that Hypercorn reads and writes, with a timeout for clients that stop reading."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.node.sockets.listener import UnixStream

if TYPE_CHECKING:
    from sotbus.machine.runtime_folder import PeerProcess

WRITE_S = 30.0
"""Timeout for one write to a client, in seconds."""

LINGER_S = 2.0


class HttpStream(UnixStream):
    """The byte stream of an HTTP connection, over a Unix socket or TCP.

    The ``socket`` property exists only so that Hypercorn can get the connection's addresses.
    """

    def __init__(self, sock: socket.socket, peer: PeerProcess) -> None:
        super().__init__(sock, peer)
        self._is_ending = False

    @property
    def socket(self) -> socket.socket:
        return self._sock

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send data, treating a client that does not read it within ``WRITE_S`` as disconnected.

        *Errors*: see :meth:`UnixStream.send_all`.
        """
        self._fd()
        # Nearly all writes complete at once, which saves setting up a timeout.
        if not (rest := memoryview(data)[self.send_now(data) :]):
            return
        with trio.move_on_after(WRITE_S):
            await super().send_all(rest)
            return
        raise trio.BrokenResourceError(f"the client has not read any data for {WRITE_S:g}s")

    async def aclose(self) -> None:
        """Close the connection gracefully: stop writing, then discard input for up to ``LINGER_S`` seconds.

        Closing at once could make a client that is still sending lose the last response (RFC 9112, 9.6).
        """
        if self._sock.fileno() >= 0 and not self._is_ending:
            self._is_ending = True
            trio.lowlevel.notify_closing(self._sock)
            with trio.move_on_after(LINGER_S), suppress(OSError, trio.ClosedResourceError):
                self._sock.shutdown(socket.SHUT_WR)
                while await self._discard():
                    pass
        await super().aclose()

    def _fd(self) -> int:
        if self._is_ending:
            raise trio.ClosedResourceError("this end of the connection is closed")
        return super()._fd()

    async def _discard(self) -> bool:
        """Read and discard available input. Return False at the end of the stream."""
        try:
            return bool(self._sock.recv(1 << 16))
        except BlockingIOError:
            await trio.lowlevel.wait_readable(self._sock)
            return True

    async def send_eof(self) -> None:
        """Shut down the writing side of the connection."""
        await trio.lowlevel.checkpoint()
        try:
            self._sock.shutdown(socket.SHUT_WR)
        except OSError as error:
            raise trio.BrokenResourceError(f"the connection was lost: {error}") from error
