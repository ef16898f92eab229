"""A background trio thread that runs the bus for :mod:`sotbus.sync` and :mod:`sotbus.aio`."""

from __future__ import annotations

import os
import threading
from concurrent.futures import Future
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import trio

from sotbus.bus.bus import CLOSED, FORKED
from sotbus.bus.server import current_server
from sotbus.bus.service import HAND_OVER_S, HandlerAbandonedError, NotBegunError, check_again, keep_late, log_exit
from sotbus.bus.service_exit import is_death
from sotbus.errors import BadRequest
from sotbus.machine import system

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.bus.bus import Bus
    from sotbus.bus.mail import Mail
    from sotbus.bus.service import ServeOptions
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

        self.check_not_forked()
        try:
            self._token.run_sync_soon(spawn)
        except trio.RunFinishedError:
            finish()

    @property
    def is_forked(self) -> bool:
        """Whether this is a child process. It has no trio thread, and a lock that was held at the fork stays held."""
        return os.getpid() != self._pid

    def check_not_forked(self) -> None:
        """Raise BadRequest in a child process."""
        if self.is_forked:
            raise BadRequest(FORKED)

    def soon(self, function: Callable[[], object]) -> None:
        """Schedule a function in the trio thread, unless that thread has ended."""
        if self.is_forked:
            return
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


class HandlerCall:
    """One call of a service's handler, which another thread makes while the trio thread waits.

    That thread assigns the handler's result to ``text`` and calls :meth:`succeed`, or calls :meth:`fail`. Ctrl-C cannot
    come between a return and an assignment, so the result counts even if :meth:`succeed` is not reached.

    That thread calls the handler only if :meth:`begin` allows it. If the handler blocks, it sets ``is_blocking`` before
    that, and resets it once it has dealt with the result.
    """

    text: str | None

    def __init__(self, request: Message, portal: Portal) -> None:
        self.request = request
        self.is_blocking = False
        self._portal = portal
        self._ended = trio.Event()
        self._error: Exception | None = None
        self._keep: Callable[[str | None], None] | None = None
        self._claim = threading.Lock()  # taken either to call the handler, or to leave the request for the next run
        self._check = check_again.get()
        self._checked_at = system.elapsed_s()

    def begin(self) -> bool:
        """Return whether the handler may be called now. A request that has waited for this thread is checked again.

        *Errors*: RequestEndedError, ServicePausedError, OSError.
        """
        if system.elapsed_s() - self._checked_at > HAND_OVER_S:
            self._check()
        return self._claim.acquire(blocking=False)

    def succeed(self) -> Callable[[], None] | None:
        """Pass ``text`` on. If the service has ended meanwhile, return a blocking function that stores it instead."""
        if self._keep is not None:
            return partial(self._keep, self.text)
        self._portal.soon(self._ended.set)
        return None

    def fail(self, error: Exception) -> None:
        self._error = error
        self._portal.soon(self._ended.set)

    def abandon(self) -> None:
        """End the wait of a service that is stopping. A result that is there still counts."""
        self._portal.soon(self._ended.set)

    async def result(self) -> str | None:
        """Wait for the handler, and return its result or raise its exception.

        *Errors*: NotBegunError if it was never called; HandlerAbandonedError if it has not returned.
        *Cancellation*: as :meth:`abandon`.
        """
        with suppress(trio.Cancelled):  # the next checkpoint raises it again
            await self._ended.wait()
        if self._error is not None:
            raise self._error
        if self._claim.acquire(blocking=False):
            raise NotBegunError
        if not hasattr(self, "text"):
            self._keep = keep_late.get()  # before the next look, so that at least one thread takes the result
            current_server.get().keep_mailboxes_while(lambda: self.is_blocking)
        if not hasattr(self, "text"):
            raise HandlerAbandonedError
        return self.text


class ServiceHandoff:
    """A call of :meth:`Bus.serve` whose handler runs outside the trio thread.

    :param hand_over: passes a call to the thread or loop that will make it. It runs in the trio thread.

    ``work`` is the function to start in the portal, and ``scope`` is its cancel scope.
    """

    def __init__(
        self, bus: Bus, portal: Portal, options: ServeOptions, hand_over: Callable[[HandlerCall], object]
    ) -> None:
        self.work = partial(bus.serve, self._handle, options.workers, repeat=options.repeat)
        self.scope = trio.CancelScope()
        self.is_stopped = False
        self._bus = bus
        self._portal = portal
        self._hand_over = hand_over
        self._calls: set[HandlerCall] = set()
        self._fatal: BaseException | None = None

    async def _handle(self, request: Message) -> str | None:
        call = HandlerCall(request, self._portal)
        self._calls.add(call)
        try:
            self._hand_over(call)
            return await call.result()
        finally:
            self._calls.remove(call)

    def stop(self) -> None:
        """End the service once its running handlers have returned, or after ``STOP_S``."""
        self.is_stopped = True
        self._portal.soon(self.scope.cancel)

    def stop_now(self) -> None:
        """End the service at once. The results of handlers that are still running are stored for its next run."""
        self.stop()
        self._portal.soon(self._abandon_all)

    def _abandon_all(self) -> None:
        for call in self._calls:
            call.abandon()

    def skip(self, call: HandlerCall) -> None:
        """Give up a call because the service is stopping. If it has not begun, the next run begins it."""
        self.stop()
        call.abandon()

    def note_death(self) -> None:
        """Note that the program is dying. Call this before :meth:`stop`."""
        self._portal.soon(self._bus._note_death)

    def abort(self, call: HandlerCall, fatal: BaseException) -> None:
        """End the service because a handler has raised SystemExit or the like, which :meth:`check` raises again."""
        if is_death(fatal):
            log_exit(call.request)
            self.note_death()
        self._fatal = fatal
        self.stop_now()

    def check(self, done: Future[None]) -> None:
        """Raise the error that has ended the service, unless the bus was simply closed."""
        if self._fatal is not None:
            raise self._fatal
        if not self._portal.stopped:
            done.result()
