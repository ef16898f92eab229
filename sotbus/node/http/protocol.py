"""Hypercorn's end of one connection, with corrections for Hypercorn 0.18."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercorn.protocol.events import Event, Response
from hypercorn.protocol.h11 import H11Protocol
from hypercorn.trio.tcp_server import TCPServer

if TYPE_CHECKING:
    import h11


class WithoutUpgrade(H11Protocol):
    """Ignores ``Upgrade: h2c`` (RFC 9110, 7.8). The node's limits and write deadline assume one request at a time."""

    async def _check_protocol(self, event: h11.Request) -> None:
        if event.method == b"PRI":  # the client speaks only HTTP/2, and can read the refusal in no other form
            await super()._check_protocol(event)

    async def stream_send(self, event: Event) -> None:
        await super().stream_send(event)
        if isinstance(event, Response):
            # Reading pauses at an upgrade offer. Resume it, or an event stream would not notice that its client left.
            await self.can_read.set()


class Protocol(TCPServer):
    """One HTTP/1 connection."""

    async def _read_data(self) -> None:
        own = self.protocol
        own.protocol = WithoutUpgrade(
            own.app, own.config, own.context, own.task_group, own.state, own.ssl, own.client, own.server, own.send
        )
        await super()._read_data()
        await self.idle_task.stop()  # it would keep a closed connection until the idle timeout
