"""A TCP relay whose connections a test can cut."""

from __future__ import annotations

import socket
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import trio

RESET_ON_CLOSE = struct.pack("ii", 1, 0)
"""The value of ``SO_LINGER`` with which closing a socket resets its connection."""

STREAM_ERRORS = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)


class TcpRelay:
    """A relay from a free port of 127.0.0.1 to a server. Its :meth:`outage` serves as the ``outage`` of an ``Ends``.

    Start it with ``await nursery.start(relay.run)``, and point the transport at ``relay.port``.

    :param host: the server's host.
    :param port: the server's port.
    """

    port: int
    """The port on which the relay listens, once it has started."""

    def __init__(self, host: str, port: int) -> None:
        self._server = host, port
        self._streams: set[trio.SocketStream] = set()
        self._is_cut = False

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Relay connections until cancelled."""
        [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
        self.port = listener.socket.getsockname()[1]
        task_status.started()
        await trio.serve_listeners(self._relay, [listener])

    @asynccontextmanager
    async def outage(self) -> AsyncIterator[None]:
        """Reset every connection, and close each new one until the block ends."""
        self._is_cut = True
        try:
            self._reset()
            yield
        finally:
            self._is_cut = False

    def _reset(self) -> None:
        for stream in self._streams:
            with suppress(OSError):  # it has just ended
                stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
            stream.socket.close()

    def _is_refusing(self) -> bool:
        return self._is_cut

    async def _relay(self, client: trio.SocketStream) -> None:
        if self._is_refusing():
            return
        with suppress(OSError), (server := await trio.open_tcp_stream(*self._server)).socket:
            if self._is_refusing():  # an outage began meanwhile
                return
            self._streams |= {client, server}
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._copy, client, server, nursery.cancel_scope)
                    nursery.start_soon(self._copy, server, client, nursery.cancel_scope)
            finally:
                self._streams -= {client, server}

    async def _copy(self, source: trio.SocketStream, sink: trio.SocketStream, connection: trio.CancelScope) -> None:
        with suppress(*STREAM_ERRORS):
            async for data in source:
                await self._before_sending()
                await sink.send_all(data)
        await self._before_sending()
        connection.cancel()

    async def _before_sending(self) -> None:
        """Do nothing. A subclass may delay the data here."""
