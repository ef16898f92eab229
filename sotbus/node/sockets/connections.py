"""Accepts the connections of a node's sockets, and bounds them in number and in time.

All of them are this user's processes. A program that opens connections without end, or sends a byte a second, shuts no
other one out and takes a bounded part of the memory.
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
    from sotbus.node.sockets.listening import AgentListening, Listening
    from sotbus.node.sockets.unix_listener import UnixListener
    from sotbus.node.sockets.unix_stream import UnixStream

MOST = 512
"""Connections at a time, without the watchers of sessions. A command makes one and ends it."""

LOOK_S = 10.0
"""How often the connections are checked for one that is past its deadline."""


class Connections:
    """The open connections.

    :param ended: called with a connection that was ended here, and the reason.
    """

    def __init__(self, ended: Callable[[Connection, str], object], most: int = MOST) -> None:
        self._ended = ended
        self._most = most
        self._open: set[Connection] = set()

    def __len__(self) -> int:
        return len(self._open)

    def add(self, connection: Connection) -> bool:
        """Add a new one; false where it must be closed, because there are too many and none is idle.

        Past the limit, the connection that has been idle longest is ended. One of role ``link`` waits for offers and is
        ended last.
        """
        if len(self._open) >= self._most and sum(not one.is_watcher for one in self._open) >= self._most:
            idle = [one for one in self._open if one.is_idle]
            if not idle:
                self._ended(connection, f"too many connections ({len(self._open)}), and none is idle")
                return False
            longest = min(idle, key=lambda one: (one.is_link, one.active_at))
            self._end(longest, f"too many connections ({len(self._open)}); this one was idle longest")
        self._open.add(connection)
        return True

    def discard(self, connection: Connection) -> None:
        """Remove one that has ended."""
        self._open.discard(connection)

    async def run(self) -> None:
        """End those that are past a deadline, until cancelled."""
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
    """The clients of both sockets.

    :param nursery: where their connections go on when no new ones are taken.
    """

    def __init__(self, wire: Wire, log: EventLog, nursery: trio.Nursery) -> None:
        self._wire = wire
        self._log = log
        self._nursery = nursery
        self._scopes = trio.CancelScope(), trio.CancelScope()
        self.connections = Connections(lambda one, why: log.warning("client ended", client=one.name, reason=why))

    async def start(self, listening: Listening, for_agents: AgentListening) -> None:
        """Listen from now on. *Errors*: as of :meth:`Listening.run`."""
        await self._nursery.start(self._accept, listening, self._serve, self._scopes[0])
        await self._nursery.start(self._accept, for_agents, self._serve_agent, self._scopes[1])

    def stop(self) -> None:
        """Take no new ones."""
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
        """The same on the socket for addresses, where it matters which process has connected."""
        process = stream.calling_process()
        try:
            await self._serve(stream, process)
        finally:
            process.close()

    async def _serve(self, stream: UnixStream, process: CallingProcess | None = None) -> None:
        """One connection. Its errors end it and nothing else."""
        connection = Connection(stream, self._wire, process)
        try:
            async with stream:
                if self.connections.add(connection):
                    await connection.run()
        except Exception as error:
            self._log.exception("client failed", error, client=connection.name)
        finally:
            self.connections.discard(connection)
