"""A connection as Hypercorn reads and writes it, with a deadline for clients that do not read."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.node.sockets.unix_stream import UnixStream

if TYPE_CHECKING:
    from sotbus.machine.runtime_folder import PeerProcess

WRITE_S = 30.0
"""How long a client may take to read what is written to it at a time."""

LINGER_S = 2.0


class HttpStream(UnixStream):
    """One connection, over a Unix socket or TCP. ``socket`` is asked for its addresses only."""

    def __init__(self, sock: socket.socket, peer: PeerProcess) -> None:
        super().__init__(sock, peer)
        self._is_ending = False

    @property
    def socket(self) -> socket.socket:
        return self._sock

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """*Errors*: as of :meth:`UnixStream.send_all`; a client that has not read it in time counts as gone."""
        self._fd()
        if not (rest := memoryview(data)[self.send_now(data) :]):  # as nearly always, and a deadline would cost more
            return
        with trio.move_on_after(WRITE_S):
            await super().send_all(rest)
            return
        raise trio.BrokenResourceError(f"the client has not read any data for {WRITE_S:g}s")

    async def aclose(self) -> None:
        """Close it once the client has read the last response: one that still sends would lose that with the connection
        (RFC 9112, 9.6). What it sends is not looked at, for ``LINGER_S`` at most.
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
        """Read something and forget it; false at the end."""
        try:
            return bool(self._sock.recv(1 << 16))
        except BlockingIOError:
            await trio.lowlevel.wait_readable(self._sock)
            return True

    async def send_eof(self) -> None:
        """Say that nothing more is written."""
        await trio.lowlevel.checkpoint()
        try:
            self._sock.shutdown(socket.SHUT_WR)
        except OSError as error:
            raise trio.BrokenResourceError(f"the connection was lost: {error}") from error
