"""The node's HTTP server. The node accepts connections itself, and passes each one to Hypercorn."""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config as HypercornConfig
from hypercorn.trio.worker_context import WorkerContext
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.routing import Route as StarletteRoute

from sotbus.node.http.api import Api, SharedState, refusal
from sotbus.node.http.guard import RequestGuard
from sotbus.node.http.metrics import Metrics
from sotbus.node.http.protocol import Draining, Protocol
from sotbus.node.http.routes import ROUTES
from sotbus.node.http.settings import is_loopback, read_token
from sotbus.node.http.stream import HttpStream
from sotbus.node.http.tcp_listener import TcpListener
from sotbus.node.sockets.listener import AgentListening

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from starlette.requests import Request
    from starlette.responses import Response

    from sotbus.node.handlers.table import NodeService
    from sotbus.node.http.routes import HttpRoute
    from sotbus.node.sockets.listener import Listening, UnixListener, UnixStream
    from sotbus.node.sockets.node_lock import NodeLock
    from sotbus.node.wiring import Parts
    from sotbus.state.config import Setup
    from sotbus.state.log.log import EventLog

SOCKET = "http.sock"
SOCKET_NAMES = ("localhost", "sotbus")
"""The ``Host`` values that are accepted on the Unix socket."""

MOST = 1024
"""Maximum number of open connections over all listeners; further ones are closed at once.

It is high because event streams stay open for a long time.
"""

IDLE_S = 30.0
"""Timeout for receiving a request's headers, in seconds."""

MAX_HEAD = 16 << 10
"""Maximum size of the request line and headers, in bytes."""


class HttpListening(AgentListening):
    """The listener on ``http.sock``, which is in the same folder as the node's main socket."""

    def _claim_again(self) -> None:
        self.path = os.path.join(os.path.dirname(self._node.path), SOCKET)


class HttpServer:
    """The HTTP server, on the Unix socket and the TCP address that the config enables."""

    def __init__(self, setup: Setup, service: NodeService, parts: Parts, log: EventLog) -> None:
        config = setup.config
        self._setup = setup
        self._service_of = parts.state.sessions.services.held_with
        self._log = log
        self._open = 0
        self._hypercorn = _hypercorn_config()
        self._context = WorkerContext(None)
        self._token_file = config.http_token_file
        self._listen = config.http_listen
        self._shared = SharedState(service, parts.bus.waiters, Metrics(service.status_now, service.outcomes))

    async def run(
        self, lock: NodeLock, beside: Listening, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Serve until cancelled. *Errors*: ConfigError or FolderError at startup, if a listener cannot be opened."""
        async with trio.open_nursery() as nursery:
            if self._setup.config.http_socket:
                listening = HttpListening(self._setup, lock, self._log, beside)
                await nursery.start(partial(listening.run, partial(self._accept_unix, nursery)))
            if self._listen is not None:
                await self._serve_tcp(self._listen, nursery)
            task_status.started()

    async def _accept_unix(self, nursery: trio.Nursery, listener: UnixListener) -> None:
        app = self._app(RequestGuard(SOCKET_NAMES, lambda: "", self._service_of))

        async def serve(stream: UnixStream) -> None:
            await self._serve(app, HttpStream(stream.detach(), stream.peer))

        await trio.serve_listeners(serve, [listener], handler_nursery=nursery)

    async def _serve_tcp(self, address: tuple[str, int], nursery: trio.Nursery) -> None:
        host, port = address
        path = self._token_file
        listener = TcpListener(
            address, is_open=path is not None, on_refused=lambda uid: self._log.warning("client refused", uid=uid)
        )
        if not is_loopback(host):
            self._log.warning("serves other machines", address=f"{host} port {port}", hint="HTTP is not encrypted")
        names = ("localhost", self._setup.box.declared_host)
        guard = RequestGuard(names, lambda: read_token(path) if path is not None else "", self._service_of)
        nursery.start_soon(partial(trio.serve_listeners, partial(self._serve, self._app(guard)), [listener]))

    def _app(self, guard: RequestGuard) -> ASGIWrapper:
        """Build the ASGI application for one listener."""
        api = Api(self._shared, guard)
        routes = [StarletteRoute(route.path, self._endpoint(api, route), methods=[route.method]) for route in ROUTES]
        app = Starlette(routes=routes, exception_handlers={HTTPException: _no_route})
        app.router.redirect_slashes = False  # a wrong trailing slash gives 404, not a redirect
        return ASGIWrapper(cast("Any", Draining(app)))

    def _endpoint(self, api: Api, route: HttpRoute) -> Callable[[Request], Awaitable[Response]]:
        async def respond(request: Request) -> Response:
            try:
                return await api.respond(route, request)
            except Exception as error:
                self._log.exception("request failed", error, path=route.path)
                return refusal({"code": "internal", "error": "internal error; see the node's log"})

        return respond

    async def _serve(self, app: ASGIWrapper, stream: HttpStream) -> None:
        """Serve one connection. An error is logged, and closes only this connection."""
        if self._open >= MOST:
            await stream.aclose()
            return
        self._open += 1
        try:
            server = Protocol(app, self._hypercorn, self._context, cast("Any", {}), cast("Any", stream))
            await server.run()
        except Exception as error:
            self._log.exception("client failed", error, client="http")
        finally:
            self._open -= 1
            with trio.CancelScope(shield=True):
                await stream.aclose()


async def _no_route(_: Request, error: Exception) -> Response:
    """Return the JSON error response for an unknown path (404) or an unsupported method (405)."""
    assert isinstance(error, HTTPException)
    if error.status_code == 405:
        made = refusal({"code": "method_not_allowed", "error": "method not allowed for this path"})
        made.headers.update(error.headers or {})
        return made
    return refusal({"code": "not_found", "error": "no such path", "hint": "see /v1/openapi.json for the routes"})


def _hypercorn_config() -> HypercornConfig:
    config = HypercornConfig()
    config.errorlog = None
    config.include_server_header = False
    config.keep_alive_timeout = IDLE_S
    config.h11_max_incomplete_size = MAX_HEAD
    return config
