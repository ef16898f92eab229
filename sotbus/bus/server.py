"""The rule that a mailbox has one server: within a process the newer takes over, and another process is refused.

A notebook's cell that is run again calls ``serve`` while the earlier call still runs. That one may be on another bus,
and in another thread's trio run. It begins no more requests, and ends once its handlers have returned and their results
are recorded. Only then does the newer one read the mailboxes.

A blocking handler cannot be cancelled, and may outlast its call of ``serve``. Its server keeps the mailboxes until it
has returned, or the next one would run its request again.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from contextlib import ExitStack, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING

import trio

from sotbus.client.session import service_stop
from sotbus.errors import NoThread
from sotbus.folder.mailbox.server_lock import ServerLock, lock_path
from sotbus.machine.daemon_thread import start_daemon_thread
from sotbus.machine.threads import DISK_S, run_in_thread

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from sotbus.bus.service import Service
    from sotbus.client.session.client import Client
    from sotbus.client.session.mail import SessionMailbox

QUIET_S = 5.0
"""Seconds that a server waits for an older one before it logs what it is waiting for."""

POLL_S = 0.01
"""Seconds between two looks at a server or a handler of another thread."""

RETRY_S = 1.0
"""Seconds between attempts to create a lock file."""

current_server: ContextVar[Server] = ContextVar("current_server")
"""The server on whose behalf a task calls a handler."""

log = logging.getLogger("sotbus.bus")


class _Servers:
    """The servers of this process that have not released their locks yet, oldest first. Thread-safe."""

    def __init__(self) -> None:
        self.forget()

    def forget(self) -> None:
        """Start afresh, as a forked child must: it serves nothing."""
        self._mutex = threading.Lock()
        self._servers: list[Server] = []

    def add(self, server: Server) -> list[Server]:
        """Add a server, and return the older ones with which it shares a mailbox."""
        with self._mutex:
            older = [other for other in self._servers if other.paths.keys() & server.paths.keys()]
            server.is_serving = any(other.is_serving for other in older)
            self._servers.append(server)
        return older

    def remove(self, server: Server) -> None:
        with self._mutex, suppress(ValueError):
            self._servers.remove(server)

    def has_server(self, path: str) -> bool:
        with self._mutex:
            return any(server.is_serving and path in server.paths for server in self._servers)


_servers = _Servers()
os.register_at_fork(after_in_child=_servers.forget)


def is_served_here(client: Client, handle: str) -> bool:
    """Check whether any bus of this process serves a handle. That stays true during a takeover."""
    return _servers.has_server(lock_path(client, handle))


async def _wait_for_ends(servers: Sequence[Server]) -> None:
    while not all(server.has_ended for server in servers):
        await trio.sleep(POLL_S)


class Server:
    """One call of ``serve``, from before it has its mailboxes until it has given them up.

    :param make_service: builds the loop that handles the requests.
    :param announce: tells others whether the mailboxes are served now. It is called after each change.

    ``paths`` maps the lock file of each mailbox to the mailbox's key.
    """

    def __init__(
        self,
        client: Client,
        boxes: Sequence[SessionMailbox],
        make_service: Callable[[], Service],
        announce: Callable[[], Awaitable[None]],
    ) -> None:
        self.paths = {lock_path(client, box.name): box.key for box in boxes}
        self.is_serving = False
        self.has_ended = False
        self._client = client
        self._name = boxes[0].key
        self._registered = [box for box in boxes if box.is_service]
        self._make_service = make_service
        self._announce = announce
        self._service: Service | None = None
        self._token = trio.lowlevel.current_trio_token()
        self._starting = trio.CancelScope()
        self._threads = trio.CapacityLimiter(2)
        self._pid = os.getpid()
        self._late_handlers: list[Callable[[], bool]] = []
        self._locks = ExitStack()
        self._locking = threading.Lock()  # a thread that takes the locks may outlast its cancelled caller

    async def run(self) -> None:
        """Serve until cancelled, stopped or taken over. *Errors*: Conflict; those of the service."""
        outer = current_server.set(self)
        try:
            with self._starting:
                await self._take_over()
                await self._take_locks()
                self.is_serving = True
                await self._announce()
            if not self._starting.cancel_called:
                self._service = self._make_service()
                await self._service.run()
        finally:
            if os.getpid() == self._pid:  # a handler's child process may unwind to here
                await self._end()
            current_server.reset(outer)

    def stop(self) -> None:
        """Make :meth:`run` return; see :meth:`Service.stop`."""
        self._starting.cancel()
        if self._service is not None:
            self._service.stop()

    def note_death(self) -> None:
        """Note that the program is dying; see :meth:`Service.note_death`."""
        if self._service is not None:
            self._service.note_death()

    def keep_mailboxes_while(self, is_running: Callable[[], bool]) -> None:
        """Keep the mailboxes even after :meth:`run` has ended, until a handler in another thread has returned."""
        self._late_handlers.append(is_running)

    async def _take_over(self) -> None:
        """Make the older servers of these mailboxes end, and wait until they have."""
        await trio.lowlevel.checkpoint_if_cancelled()
        older = _servers.add(self)
        for server in older:
            with suppress(trio.RunFinishedError):
                server._token.run_sync_soon(server._give_way)
        with trio.move_on_after(QUIET_S):
            await _wait_for_ends(older)
            return
        log.warning("serve is waiting for a running handler of the earlier serve of %s", self._name)
        await _wait_for_ends(older)

    def _give_way(self) -> None:
        self._starting.cancel()
        if self._service is not None:
            self._service.drain()

    async def _take_locks(self) -> None:
        """Take the locks as soon as their disk allows it. *Errors*: Conflict."""
        is_logged = False
        while True:
            try:
                await run_in_thread(self._lock, self._threads)
                return
            except OSError as error:
                if not is_logged:
                    log.warning("the service is waiting for its lock file: %s", error)
                is_logged = True
            await trio.sleep(RETRY_S)

    def _lock(self) -> None:
        """Take the locks of all mailboxes, or none. This blocks. *Errors*: Conflict, OSError."""
        with self._locking, ExitStack() as taken:
            if self.has_ended:
                return
            for path, key in self.paths.items():
                taken.callback(ServerLock(path, key, self._client.box).release)
            for box in self._registered:
                service_stop.clear(box.client.folder, box.key)
                taken.callback(service_stop.record, box)
            self._locks = taken.pop_all()

    def _unlock(self) -> None:
        """Release the locks, and let a newer server begin. This blocks."""
        with self._locking:
            self._locks.close()
            _servers.remove(self)
            self.has_ended = True

    def _has_late_handler(self) -> bool:
        return any(is_running() for is_running in self._late_handlers)

    def _unlock_late(self) -> None:
        while self._has_late_handler():
            time.sleep(POLL_S)
        self._unlock()

    @trio.lowlevel.enable_ki_protection  # a second Ctrl-C must not leave a server that never ends
    async def _end(self) -> None:
        """Give the mailboxes up. If their mount hangs, the locks are released when it responds again."""
        self.is_serving = False
        with trio.move_on_after(DISK_S, shield=True):
            try:
                if self._has_late_handler():
                    start_daemon_thread(self._unlock_late, "sotbus server")
                else:
                    await run_in_thread(self._unlock, self._threads)
            except NoThread:
                self._unlock()
        with trio.CancelScope(shield=True):
            await self._announce()
