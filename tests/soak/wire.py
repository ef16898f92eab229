"""A cheap client of a node's socket: one kept connection with many requests in flight."""

from __future__ import annotations

import asyncio
import itertools
import json
from typing import Any

from support.raw_client import HELLO, request

LOST = {"error": "the connection ended", "code": "connection lost", "outcome_unknown": True}

TOO_SLOW = ("busy", "timeout", "file_failed")
"""How a node on an overloaded machine refuses a request."""

DOWN_S = 200
"""How long a node may be down."""

REQUESTS = 500
"""Requests on one connection, after which another is opened, so that connections come and go."""


class _Connection(asyncio.Protocol):
    def __init__(self) -> None:
        self.waiting: dict[int, asyncio.Future[dict[str, Any]]] = {}
        self.asked = 0
        self._rest = b""

    def connection_made(self, transport) -> None:
        self.transport = transport
        transport.write(HELLO)

    def data_received(self, data: bytes) -> None:
        *lines, self._rest = (self._rest + data).split(b"\n")
        for frame in map(json.loads, lines):
            if frame["kind"] == "res" and frame["id"]:
                self.waiting.pop(frame["id"]).set_result(frame["payload"])
        if self.asked >= REQUESTS and not self.waiting:
            self.transport.close()

    def connection_lost(self, _) -> None:
        while self.waiting:
            self.waiting.popitem()[1].set_result(LOST)

    @property
    def is_usable(self) -> bool:
        return self.asked < REQUESTS and not self.transport.is_closing()


class Wire:
    """Waits for a node that is down. A request that the node never answers stalls the run, which then fails."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._connection: _Connection | None = None
        self._connecting = asyncio.Lock()
        self._numbers = itertools.count(1)

    async def ask(self, op: str, payload: dict[str, Any]) -> dict[str, Any]:
        """The response's payload, or ``LOST``."""
        await self.ready()
        connection, number = self._connection, next(self._numbers)
        response = connection.waiting[number] = asyncio.get_running_loop().create_future()
        connection.asked += 1
        connection.transport.write(request(number, op, payload))
        return await asyncio.shield(response)

    async def ready(self) -> None:
        """Wait until a request would be sent at once."""
        while self._connection is None or not self._connection.is_usable:
            await self._connect()

    async def must(self, op: str, **payload: Any) -> dict[str, Any]:
        """Repeat a request until the node has answered it, which must be with a success."""
        while (response := await self.ask(op, payload)) is LOST or response.get("code") in TOO_SLOW:
            await asyncio.sleep(0.05)
        assert response.get("ok"), (op, payload, response)
        return response

    async def _connect(self) -> None:
        async with asyncio.timeout(DOWN_S), self._connecting:
            while self._connection is None or not self._connection.is_usable:
                try:
                    _, self._connection = await asyncio.get_running_loop().create_unix_connection(
                        _Connection, self._path
                    )
                except OSError:
                    await asyncio.sleep(0.05)
