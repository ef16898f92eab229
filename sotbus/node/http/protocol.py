"""Subclasses and middleware that work around problems in the connection handling of Hypercorn 0.18."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import trio
from hypercorn.protocol.events import Event, Response
from hypercorn.protocol.h11 import H11Protocol
from hypercorn.trio.tcp_server import TCPServer

if TYPE_CHECKING:
    import h11
    from starlette.types import ASGIApp, Message, Scope


class WithoutUpgrade(H11Protocol):
    """An HTTP/1 protocol handler that ignores requests to upgrade to HTTP/2 (``Upgrade: h2c``; RFC 9110, 7.8).

    The node's limits and timeouts assume that a connection carries one request at a time.
    """

    async def _check_protocol(self, event: h11.Request) -> None:
        if event.method == b"PRI":  # an HTTP/2-only client could not read an HTTP/1 error response
            await super()._check_protocol(event)

    async def stream_send(self, event: Event) -> None:
        await super().stream_send(event)
        if isinstance(event, Response):
            # Reading pauses at an upgrade offer. Resume it, or an event stream would not notice that its client left.
            await self.can_read.set()


class Protocol(TCPServer):
    """Hypercorn's handler of one connection, changed to ignore HTTP/2 upgrades and to end once the client closes."""

    async def _read_data(self) -> None:
        own = self.protocol
        own.protocol = WithoutUpgrade(
            own.app, own.config, own.context, own.task_group, own.state, own.ssl, own.client, own.server, own.send
        )
        await super()._read_data()
        await self.idle_task.stop()  # it would keep a closed connection until the idle timeout


class Draining:
    """ASGI middleware that discards the part of a request's body that the application did not read.

    Hypercorn passes a body through a queue of ten chunks, and blocks while that queue is full, even when it is ending
    the request. Without this middleware, a response sent before the body was read would leave the connection open for
    ever.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(
        self,
        scope: Scope,
        receive: Callable[[], Awaitable[Message]],
        send: Callable[[Message], Awaitable[None]],
    ) -> None:
        """Handle one ASGI request."""
        has_ended = False

        async def take() -> Message:
            nonlocal has_ended
            message = await receive()
            has_ended = message["type"] != "http.request" or not message.get("more_body", False)
            return message

        async def drain() -> None:
            while not has_ended:
                await take()

        async def give(message: Message) -> None:
            if has_ended or message["type"] != "http.response.body" or message.get("more_body", False):
                await send(message)
                return
            async with trio.open_nursery() as nursery:
                nursery.start_soon(drain)  # concurrently: Hypercorn cannot finish the response while its queue is full
                await send(message)

        await self._app(scope, take, give)
