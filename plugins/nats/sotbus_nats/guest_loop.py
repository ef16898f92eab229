"""An asyncio event loop for nats-py that runs on trio's thread, a few steps at a time.

Without a second thread, a request costs no handover, and callbacks may use trio's synchronous functions.
"""

from __future__ import annotations

import asyncio
import math
import selectors
from typing import TYPE_CHECKING, Any, TypeVar

import trio

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Coroutine

T = TypeVar("T")

MAX_STEPS = 32
"""Iterations of the loop after which trio's tasks get a turn."""


class _Selector(selectors.DefaultSelector):
    """Never blocks, and polls only once when asked to. ``pause`` is told how long the loop would have waited."""

    def __init__(self, pause: Callable[[float], None]) -> None:
        super().__init__()
        self._pause = pause
        self.poll = False
        self.steps = 0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if self.poll:
            self.poll = False
            return super().select(0)
        self.steps += 1
        if timeout != 0 or self.steps > MAX_STEPS:
            self._pause(math.inf if timeout is None else timeout)
        return []


class GuestLoop(asyncio.SelectorEventLoop):
    """A loop for one connection. It makes progress while :meth:`drive` runs, and :meth:`abort` ends it.

    :param connected: the socket that nats-py gets when it asks for a connection.
    """

    def __init__(self, connected: socket.socket) -> None:
        self._connected = connected
        self._polling = _Selector(self._pause)
        super().__init__(self._polling)
        self._waiting = trio.CancelScope()
        self._due = math.inf
        self._sockets: list[asyncio.Transport] = []
        self._started: set[asyncio.Task[Any]] = set()

    async def drive(self) -> None:
        """Run the loop whenever a socket is ready or a timer is due, until cancelled."""
        while True:
            with trio.CancelScope(deadline=self._due) as self._waiting:
                await trio.lowlevel.wait_readable(self._polling.fileno())
            self._polling.poll = True
            self._step()

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a coroutine, and run it at once as far as it gets without waiting."""
        task = self.create_task(work)
        self._started.add(task)
        task.add_done_callback(self._started.discard)
        self._step()
        return task

    async def call(self, work: Coroutine[Any, Any, T]) -> T:
        """A coroutine's result, for a trio task. *Cancellation*: the coroutine is cancelled."""
        task, done = self.start(work), trio.Event()
        try:
            if not task.done():
                task.add_done_callback(lambda _: done.set())
                await done.wait()
            if task.cancelled():
                raise ConnectionAbortedError("the connection was closed")
            return task.result()
        finally:
            task.cancel()

    def abort(self) -> None:
        """Close the sockets without waiting for the other end, cancel every task, and close the loop."""
        for transport in self._sockets:
            transport.abort()
        self.set_exception_handler(lambda *_: None)
        for _ in range(MAX_STEPS):  # nats-py swallows a cancellation in places
            for task in (tasks := asyncio.all_tasks(self)):
                task.cancel()
            self._step()
            if not tasks:
                break
        self.close()

    async def create_connection(self, protocol_factory: Any, *_args: Any, **_options: Any) -> Any:
        """Use the connected socket, and remember it: nats-py's graceful close would wait for a frozen server."""
        transport, protocol = await super().create_connection(protocol_factory, sock=self._connected)
        self._sockets.append(transport)
        return transport, protocol

    def _step(self) -> None:
        if not self.is_running():  # a callback may start more work
            self._polling.steps = 0
            self.run_forever()

    def _pause(self, wait_s: float) -> None:
        self.stop()
        self._due = self._waiting.deadline = trio.current_time() + wait_s
