"""The client connections on a node's sockets, with limits on their number and duration.

All clients are this user's processes. The limits keep a program that leaks connections, or sends very slowly, from
locking out other clients or using unbounded memory.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from sotbus.node.sockets.connection import Connection
from sotbus.runtime.ticks import tick

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.machine.process_id import CallingProcess
    from sotbus.node.log.log import EventLog
    from sotbus.node.sockets.connection import Wire
    from sotbus.node.sockets.listener import AgentListening, Listening, UnixListener, UnixStream

MOST = 512
"""Maximum number of open connections, not counting sessions' watchers. A command uses one, briefly."""

LOOK_S = 10.0
"""Interval between checks for connections that are past their deadline, in seconds."""


class Connections:
    """The set of open client connections.

    :param ended: called with each connection that is closed for exceeding a limit, and the reason.
    """

    def __init__(self, ended: Callable[[Connection, str], object], most: int = MOST) -> None:
        self._ended = ended
        self._most = most
        self._open: set[Connection] = set()

    def __len__(self) -> int:
        return len(self._open)

    def add(self, connection: Connection) -> bool:
        """Add a connection. Return False if the limit is reached and none is idle; the caller must then close it.

        At the limit, the connection that has been idle longest is closed to make room. Connections with the role
        ``link`` are closed last, because they wait for offers.
        """
        if len(self._open) >= self._most and sum(not other.is_watcher for other in self._open) >= self._most:
            idle = [other for other in self._open if other.is_idle]
            if not idle:
                self._ended(connection, f"too many connections ({len(self._open)}), and none is idle")
                return False
            longest = min(idle, key=lambda other: (other.is_link, other.active_at))
            self._end(longest, f"too many connections ({len(self._open)}); this one was idle longest")
        self._open.add(connection)
        return True

    def discard(self, connection: Connection) -> None:
        """Remove a closed connection."""
        self._open.discard(connection)

    async def run(self) -> None:
        """Periodically close the connections that are past their deadline, until cancelled."""
        while True:
            await tick(LOOK_S)
            now = trio.current_time()
            for connection in tuple(self._open):
                if why := connection.overdue(now):
                    self._end(connection, why)

    def _end(self, connection: Connection, why: str) -> None:
        self._open.discard(connection)
        connection.scope.cancel()
        self._ended(connection, why)


class Clients:
    """The acceptor of client connections on the node's main socket and its agent socket.

    :param nursery: runs the connections, so that they continue after :meth:`stop`.
    """

    def __init__(self, wire: Wire, log: EventLog, nursery: trio.Nursery) -> None:
        self._wire = wire
        self._log = log
        self._nursery = nursery
        self._scopes = trio.CancelScope(), trio.CancelScope()
        self.connections = Connections(lambda client, why: log.warning("client ended", client=client.name, reason=why))

    async def start(self, listening: Listening, for_agents: AgentListening) -> None:
        """Start listening on both sockets. *Errors*: see :meth:`Listening.run`."""
        await self._nursery.start(self._accept, listening, self._serve, self._scopes[0])
        await self._nursery.start(self._accept, for_agents, self._serve_agent, self._scopes[1])

    def stop(self) -> None:
        """Stop accepting connections. Open ones continue."""
        for scope in self._scopes:
            scope.cancel()

    async def _accept(
        self,
        listening: Listening,
        serve: Callable[[UnixStream], Awaitable[None]],
        scope: trio.CancelScope,
        *,
        task_status: trio.TaskStatus[None],
    ) -> None:
        async def accept(listener: UnixListener) -> None:
            await trio.serve_listeners(serve, [listener], handler_nursery=self._nursery)

        with scope:
            await listening.run(accept, task_status=task_status)

    async def _serve_agent(self, stream: UnixStream) -> None:
        """Serve a connection on the agent socket, where the client is identified by its process."""
        process = stream.calling_process()
        try:
            await self._serve(stream, process)
        finally:
            process.close()

    async def _serve(self, stream: UnixStream, process: CallingProcess | None = None) -> None:
        """Serve one connection. An error is logged, and closes only this connection."""
        connection = Connection(stream, self._wire, process)
        try:
            async with stream:
                if self.connections.add(connection):
                    await connection.run()
        except Exception as error:
            self._log.exception("client failed", error, client=connection.name)
        finally:
            self.connections.discard(connection)
