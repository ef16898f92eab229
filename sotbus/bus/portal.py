"""A background trio thread that runs the bus for :mod:`sotbus.sync` and :mod:`sotbus.aio`."""

from __future__ import annotations

import os
import threading
from concurrent.futures import Future
from contextlib import AsyncExitStack, suppress
from typing import TYPE_CHECKING, TypeVar

import trio

from sotbus.bus.bus import CLOSED
from sotbus.errors import BadRequest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.bus.bus import Bus
    from sotbus.bus.mail import Mail
    from sotbus.bus.values import Message

T = TypeVar("T")


class Portal:
    """A background thread that runs trio, and accepts async work from other threads.

    ``stack`` is an exit stack that is closed after all work has ended.
    """

    def __init__(self) -> None:
        self.stack = AsyncExitStack()
        self.stopped = False
        self._confirmed = trio.Event()
        self._confirmed.set()
        self._pid = os.getpid()
        started = threading.Event()
        self.thread = threading.Thread(target=trio.run, args=(self._run, started), name="sotbus", daemon=True)
        self.thread.start()
        while not started.wait(1):
            if not self.thread.is_alive():
                raise RuntimeError("the bus's thread could not start trio")

    async def _run(self, started: threading.Event) -> None:
        self._token = trio.lowlevel.current_trio_token()
        async with self.stack, trio.open_nursery() as self._tasks:
            started.set()
            await trio.sleep_forever()

    def start(
        self,
        work: Callable[[], Awaitable[T]],
        scope: trio.CancelScope,
        deliver: Callable[[Future[T]], object],
        confirms: bool,
    ) -> None:
        """Start the async function ``work`` in the trio thread, inside the cancel scope ``scope``.

        When it ends, ``deliver`` is called in that thread with a future that holds the result or the exception.

        The caller takes no lock that the trio thread needs, so Ctrl-C cannot leave one held.

        :param confirms: true if ``work`` marks mail as read. It then ignores ``scope`` and cannot be cancelled, and
            work that is started later waits for it. This keeps an interrupted caller from getting the same mail again.
        """
        done: Future[T] = Future()

        def finish() -> None:
            if not done.done():
                done.set_exception(BadRequest(CLOSED))
            deliver(done)

        async def run(earlier: trio.Event, ended: trio.Event) -> None:
            try:
                with trio.CancelScope(shield=True) if confirms else scope:
                    await earlier.wait()
                    done.set_result(await work())
            except Exception as error:
                done.set_exception(error)
            finally:
                ended.set()
                finish()

        def spawn() -> None:
            if self._tasks.cancel_scope.cancel_called:
                finish()
                return
            ended = trio.Event()
            self._tasks.start_soon(run, self._confirmed, ended)
            if confirms:
                self._confirmed = ended

        if os.getpid() != self._pid:
            raise BadRequest("this bus belongs to the parent process; open a new one after a fork")
        try:
            self._token.run_sync_soon(spawn)
        except trio.RunFinishedError:
            finish()

    def soon(self, function: Callable[[], object]) -> None:
        """Schedule a function in the trio thread, unless that thread has ended."""
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(function)

    def stop(self) -> None:
        """Cancel all work and end the thread. Does not wait."""
        self.stopped = True
        self.soon(self._tasks.cancel_scope.cancel)


class Handoff:
    """A wrapper of the bus's message iterator that passes messages to another thread without losing any.

    The receiving thread may be interrupted, for example by Ctrl-C, just as a message is returned to it. So it sets
    ``received`` once it has the message. Until then, the same message is returned again.
    """

    def __init__(self, bus: Bus, wait_s: float) -> None:
        self.received: Message | None = None
        self._returned: Message | None = None
        self._open: Callable[[], Mail] = lambda: bus.messages(wait_s)
        self._mail: Mail | None = None
        self._lock = trio.Lock()  # a cancelled call may still be running
        self._closed = False

    async def next(self) -> Message | None:
        async with self._lock:
            if self._closed:
                return None
            self._mail = self._mail or self._open()
            self._returned = self._returned or await anext(self._mail, None)
            return self._returned

    async def confirm(self) -> None:
        if self._mail is not None and self._returned is not None and self.received is self._returned:
            await self._mail.confirm()
            self._returned = None

    def close(self) -> None:
        self._closed = True
        if self._mail is not None:
            self._mail.close()
