"""A client for Codex's app server. For the API, run ``codex app-server generate-json-schema --experimental``."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import trio

SOCKET = "app-server-control/app-server-control.sock"
"""The daemon's socket in ``CODEX_HOME``: a symbolic link, whose own path may be too long for connect(2)."""


class AppServer:
    """JSON-RPC, one request at a time and one message per line."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._buffer = b""
        self._id = 0

    async def initialize(self) -> None:
        """Enable the experimental methods."""
        client = {"name": "sotbus", "version": "1"}
        await self.call("initialize", clientInfo=client, capabilities={"experimentalApi": True})

    async def call(self, method: str, **params: object) -> Any:
        """Return a request's result. *Errors*: RuntimeError if the server rejects it; EOFError if it disconnects."""
        self._id += 1
        await self._send(json.dumps({"id": self._id, "method": method, "params": params}))
        while True:
            reply = json.loads(await self._receive())
            if reply.get("id") == self._id and "method" not in reply:
                if "error" in reply:
                    raise RuntimeError(f"{method}: {reply['error']}")
                return reply["result"]

    async def _send(self, text: str) -> None:
        await self._stream.send_all(f"{text}\n".encode())

    async def _receive(self) -> str:
        while b"\n" not in self._buffer:
            self._buffer += await self._read()
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line.decode()

    async def _read(self) -> bytes:
        if data := await self._stream.receive_some():
            return bytes(data)
        raise EOFError("the app server closed the connection")


class Daemon(AppServer):
    """The same protocol over WebSocket."""

    async def initialize(self) -> None:
        import wsproto  # optional: the mcp extra

        self._events = wsproto.events
        self._websocket = wsproto.WSConnection(wsproto.ConnectionType.CLIENT)
        await self._stream.send_all(self._websocket.send(self._events.Request("localhost", "/")))
        await self._next_event()  # if this is a rejection, the next send raises
        await super().initialize()

    async def _send(self, text: str) -> None:
        await self._stream.send_all(self._websocket.send(self._events.TextMessage(text)))

    async def _receive(self) -> str:
        text = ""
        while True:
            if isinstance(event := await self._next_event(), self._events.TextMessage):
                text += event.data
                if event.message_finished:
                    return text

    async def _next_event(self) -> object:
        while (event := next(self._websocket.events(), None)) is None:
            self._websocket.receive_data(await self._read())
        return event


@asynccontextmanager
async def connect(environ: Mapping[str, str], program: str | None = None) -> AsyncIterator[AppServer]:
    """Connect to the daemon of the Codex home that `environ` names.

    :param program: run as a temporary server if no daemon listens. That server can read a queue, but not start it.
    """
    home = environ.get("CODEX_HOME") or os.path.join(environ["HOME"], ".codex")
    path = await trio.to_thread.run_sync(os.path.realpath, os.path.join(home, SOCKET), abandon_on_cancel=True)
    async with trio.open_nursery() as nursery:
        try:
            stream = await trio.open_unix_socket(path)
            server: AppServer = Daemon(stream)
        except OSError:
            if program is None:
                raise
            pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
            words = [program, "app-server", "-c", "features.plugins=false"]  # with plugins, each start runs git
            process: Any = await nursery.start(partial(trio.run_process, words, env=environ, check=False, **pipes))
            stream = process.stdio
            server = AppServer(stream)
        async with stream:
            await server.initialize()
            yield server
        nursery.cancel_scope.cancel()
