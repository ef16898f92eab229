"""Listening on a node's socket, which is recreated if it is removed.

A logout, a ``/tmp`` cleaner or a mistake can delete the socket and the lock files. Clients could then not find the
node, and a second node could start. So the node checks every few seconds and recreates them: at the same path, or, if
that folder is gone, at the next path that clients try.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, TypeVar

import trio

from sotbus.client.node import agent_socket_beside
from sotbus.errors import SotbusError
from sotbus.machine.runtime_folder import runtime_folder
from sotbus.node.setup import listening_path
from sotbus.node.sockets.unix_listener import open_unix_listener
from sotbus.runtime.threads import run_in_thread
from sotbus.runtime.ticks import tick

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.node.log.log import EventLog
    from sotbus.node.setup import Setup
    from sotbus.node.sockets.node_lock import NodeLock
    from sotbus.node.sockets.unix_listener import UnixListener

T = TypeVar("T")

MORE_FILES = "clients are waiting; raise the node's open file limit (LimitNOFILE= in its unit, or ulimit -Hn)"

LOOK_S = 5.0
"""Interval between checks that the socket and the lock files still exist, in seconds."""


class Listening:
    """A node's listening socket, which is recreated if its file disappears.

    :param lock: the node's locks, which the caller has taken and releases.
    """

    def __init__(self, setup: Setup, lock: NodeLock, log: EventLog) -> None:
        self.path = setup.socket
        self._setup = setup
        self._lock = lock
        self._log = log
        self._runtime = setup.runtime
        self._thread = trio.CapacityLimiter(1)
        self._trouble = ""

    async def run(
        self,
        accept: Callable[[UnixListener], Awaitable[None]],
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Listen until cancelled.

        :param accept: accepts a listener's connections until it is cancelled.

        *Errors*: see :func:`open_unix_listener`, at startup only. Later errors are logged, with a retry after
        ``LOOK_S``.
        *Cancellation*: the socket is closed and removed.
        """
        listener = await self._open()
        task_status.started()
        while True:
            newer = listener
            try:
                async with trio.open_nursery() as accepting:
                    accepting.start_soon(accept, listener)
                    newer = await self._until_moved(listener)
                    accepting.cancel_scope.cancel()
            finally:
                with trio.CancelScope(shield=True):
                    await listener.aclose()
            listener = newer

    async def _open(self) -> UnixListener:
        log = self._log
        return await open_unix_listener(
            self.path,
            on_refused=lambda peer: log.warning("client refused", uid=peer.uid, pid=peer.pid),
            on_shortage=lambda error: log.error("accept failed", error=os.strerror(error.errno or 0), hint=MORE_FILES),
        )

    async def _until_moved(self, listener: UnixListener) -> UnixListener:
        """Wait until the socket file is removed, and return a new listener. Meanwhile, recreate removed lock files."""
        while True:
            await tick(LOOK_S)
            try:
                lost, lost_locks = await self._in_thread(lambda: (listener.lost_name, self._has_lost_locks()))
                if lost or lost_locks:
                    await self._in_thread(self._claim_again)
                    newer = await self._open() if lost else None
                    self._log.warning(
                        "listens again", socket=self.path, reason="recreated the missing socket or lock file"
                    )
                    if newer is not None:
                        return newer
                self._trouble = ""
            except (SotbusError, OSError) as error:
                if str(error) != self._trouble:
                    self._log.error("cannot listen again", error=str(error), socket=self.path)
                self._trouble = str(error)

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await run_in_thread(work, self._thread)

    def _has_lost_locks(self) -> bool:
        return self._lock.lost_name

    def _claim_again(self) -> None:
        """Retake the locks, choosing a new socket path if the old folder is gone. Call this in a worker thread."""
        environ = self._setup.environ
        if not os.path.isdir(os.path.dirname(self.path)):
            path = listening_path(environ, self._setup.config, self._setup.box.declared_host)
            self._runtime, self.path = runtime_folder(environ), path
        self._lock.renew(self.path, self._runtime)


class AgentListening(Listening):
    """The agent socket, which serves address operations. It has no locks, and moves with the main socket.

    :param node: the main socket.
    """

    def __init__(self, setup: Setup, lock: NodeLock, log: EventLog, node: Listening) -> None:
        super().__init__(setup, lock, log)
        self._node = node
        self._claim_again()

    def _has_lost_locks(self) -> bool:
        return False

    def _claim_again(self) -> None:
        self.path = self._setup.config.node_agent_socket or agent_socket_beside(self._node.path)
