"""The Python API with blocking calls, for scripts and notebooks (docs/python-api.md)."""

from __future__ import annotations

import inspect
import math
import threading
import weakref
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, contextmanager
from dataclasses import replace
from functools import partial, wraps
from queue import Empty, SimpleQueue
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, Unpack, cast

import trio

from sotbus.bus import bus as native
from sotbus.bus import values
from sotbus.bus.interrupts import DeferredInterrupt
from sotbus.bus.keywords import takes_options
from sotbus.bus.mail import SHARED_ITERATOR
from sotbus.bus.portal import HandlerCall, Handoff, Portal, ServiceHandoff
from sotbus.bus.service import ServeOptions, read_options
from sotbus.errors import BadRequest
from sotbus.wire.sending import AskKeywords, GatherKeywords, ReplyKeywords

__all__ = ["Bus", "Mail", "Message", "open_bus"]

P = ParamSpec("P")
T = TypeVar("T")

SIGNAL_CHECK_S = 1.0
"""Maximum seconds for which a waiting main thread can miss a signal."""


def open_bus(
    name: str | None = None,
    *,
    comm_home: str | None = None,
    config: str | None = None,
    project: str | None = None,
    expertise: Sequence[str] = (),
    notify: Callable[[str], None] = native.log.warning,
) -> Bus:
    """Open a bus, as :func:`sotbus.open_bus` does. Use it in a ``with`` block, or call :meth:`Bus.close`."""
    return Bus(
        native.open_bus(name, comm_home=comm_home, config=config, project=project, expertise=expertise, notify=notify)
    )


class Message(values.Message):
    """A :class:`sotbus.Message` whose ``reply`` blocks."""

    @takes_options(ReplyKeywords)
    def reply(self, text: str, **options: Unpack[ReplyKeywords]) -> values.Sent:  # type: ignore[override]
        """Reply to this message. See :meth:`sotbus.Bus.reply`."""
        return cast("Bus", self.bus).reply(self, text, **options)


def _blocking(method: Callable[Concatenate[native.Bus, P], Awaitable[T]]) -> Callable[Concatenate[Bus, P], T]:
    @wraps(method)
    def call(self: Bus, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._call(partial(method, self._bus, *args, **kwargs))

    return call


class Bus:
    """The blocking version of :class:`sotbus.Bus`, used without ``await``. Any thread may use it.

    Ctrl-C interrupts a call at once and leaves the bus usable. An interrupted send may still deliver its message.
    """

    def __init__(self, opening: AbstractAsyncContextManager[native.Bus]) -> None:
        self._polling = threading.RLock()
        self._portal = Portal()
        weakref.finalize(self, self._portal.stop).atexit = False
        try:
            self._bus = self._call(partial(self._portal.stack.enter_async_context, opening))
        except BaseException:
            self._portal.stop()
            raise
        self.handle = self._bus.handle

    def __repr__(self) -> str:
        return repr(self._bus)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the bus once any send in progress has finished.

        Calls that are waiting in other threads, for example for mail, stop waiting.
        """
        self._portal.stop()
        self._portal.thread.join()

    send = _blocking(native.Bus.send)
    publish = _blocking(native.Bus.publish)
    broadcast = _blocking(native.Bus.broadcast)
    reply = _blocking(native.Bus.reply)
    ack = _blocking(native.Bus.ack)
    receipt = _blocking(native.Bus.receipt)
    track = _blocking(native.Bus.track)
    resolve = _blocking(native.Bus.resolve)
    recipients = _blocking(native.Bus.recipients)
    list = _blocking(native.Bus.list)

    @takes_options(AskKeywords)
    def ask(self, address: str, text: str, wait_s: float = math.inf, **options: Unpack[AskKeywords]) -> Message | None:
        """Send a message and return the first reply, or None after ``wait_s`` seconds. See :meth:`sotbus.Bus.ask`."""
        reply = self._call(partial(self._bus.ask, address, text, wait_s, **options))
        return None if reply is None else self._own(reply)

    @takes_options(GatherKeywords)
    def gather(
        self,
        topic: str,
        text: str,
        wait_s: float = math.inf,
        *,
        node: str = "",
        colleagues: bool = False,
        **options: Unpack[GatherKeywords],
    ) -> native.Outcomes:
        """Ask all who have a topic, and wait up to ``wait_s`` for their replies. See :meth:`sotbus.Bus.gather`."""
        gather = partial(self._bus.gather, topic, text, wait_s, node=node, colleagues=colleagues, **options)
        outcomes = self._call(gather)
        return [replace(outcome, reply=outcome.reply and self._own(outcome.reply)) for outcome in outcomes]

    @contextmanager
    def poll(self, wait_s: float = 0) -> Iterator[Sequence[Message]]:
        """Yield the new messages, and mark them as read if the block ends normally. See :meth:`sotbus.Bus.poll`."""
        self._call(partial(self._bus._wait_for_mail, wait_s))
        with self._polling:
            messages, confirm = self._call(self._bus._unread)
            yield [self._own(message) for message in messages]
            self._call(confirm, confirms=True)

    def messages(self, wait_s: float = math.inf) -> Mail:
        """Iterate over new mail until none arrives for ``wait_s`` seconds. See :meth:`sotbus.Bus.messages`."""
        if self._portal.stopped:
            raise BadRequest(native.CLOSED)
        return Mail(self, Handoff(self._bus, wait_s))

    def serve(self, handler: Callable[[Message], str | None], workers: int = 1, *, repeat: bool = False) -> None:
        """Answer requests until interrupted or closed. See :meth:`sotbus.Bus.serve`.

        One worker runs in the calling thread. Several run in daemon threads, which cannot be interrupted: when this
        call ends, their handlers go on. A later call of ``serve`` waits for them, and sends their results.
        """
        options = read_options(handler, workers, repeat)
        if inspect.iscoroutinefunction(handler):
            raise TypeError("handler is async; use a plain function, or serve it with sotbus.aio or sotbus.open_bus")
        if self._portal.stopped:
            raise BadRequest(native.CLOSED)
        _HandlerThreads(self, handler, options).run()

    def _own(self, message: values.Message) -> Message:
        fields: dict[str, Any] = vars(message) | {"bus": self}
        return Message(**fields)

    def _call(self, work: Callable[[], Awaitable[T]], *, confirms: bool = False) -> T:
        scope, results = trio.CancelScope(), SimpleQueue[Future[T]]()
        try:
            self._portal.start(work, scope, results.put, confirms)
            return _take(results).result()
        except BaseException:
            self._portal.soon(scope.cancel)
            raise


def _take(queue: SimpleQueue[T]) -> T:
    """Wait for a queue's next item, so that Ctrl-C always ends the wait.

    Python does not notice a signal that arrives just before the main thread blocks, until that thread runs again.
    """
    timeout_s = SIGNAL_CHECK_S if threading.current_thread() is threading.main_thread() else None
    while True:
        try:
            return queue.get(timeout=timeout_s)
        except Empty:
            continue


class _HandlerThreads:
    """The blocking side of :meth:`Bus.serve`: the threads that call the handler."""

    def __init__(self, bus: Bus, handler: Callable[[Message], str | None], options: ServeOptions) -> None:
        self._bus = bus
        self._handler = handler
        self._workers = options.workers
        self._calls = SimpleQueue[HandlerCall | None]()
        self._service = ServiceHandoff(bus._bus, bus._portal, options, self._calls.put)
        self._done: Future[None] | None = None
        self._wakeups = SimpleQueue[None]()  # unlike an Event, it has no lock that Ctrl-C could leave held

    def run(self) -> None:
        self._bus._portal.start(self._service.work, self._service.scope, self._ended, confirms=False)
        try:
            if self._workers == 1:
                self._work()
            else:
                for _ in range(self._workers):
                    threading.Thread(target=self._work, name="sotbus handler", daemon=True).start()
                self._wait_for_threads()
        finally:
            self._service.stop_now()
            done = self._wait()
        self._service.check(done)

    def _wait_for_threads(self) -> None:
        """Wait until the service ends. After an interruption, running handlers get their time to return."""
        try:
            self._wait()
        finally:
            self._service.stop()
            self._wait()

    def _work(self) -> None:
        while True:
            call = _take(self._calls)
            if call is None:
                return
            if self._service.is_stopped or self._bus._portal.stopped:
                self._service.skip(call)
                return
            try:
                call.is_blocking = True  # first, so that the server either waits for it or has already given it up
                with DeferredInterrupt():
                    self._call(call)
            except BaseException as fatal:
                self._service.abort(call, fatal)
                return
            finally:
                call.is_blocking = False

    def _call(self, call: HandlerCall) -> None:
        try:
            if not call.begin():
                return
            call.text = self._handler(self._bus._own(call.request))
        except Exception as error:
            call.fail(error)
        else:
            if keep := call.succeed():
                keep()

    def _ended(self, done: Future[None]) -> None:
        self._done = done
        self._wakeups.put(None)
        for _ in range(self._workers):
            self._calls.put(None)

    def _wait(self) -> Future[None]:
        """Wait until the service has ended and has marked its finished requests as read."""
        self._bus._portal.check_not_forked()  # a handler's child process may unwind to here
        while self._done is None:
            _take(self._wakeups)
        return self._done


class Mail:
    """The iterator that :meth:`Bus.messages` returns. Use it from one thread at a time.

    If Ctrl-C interrupts the iteration, the same iterator can be used to continue.
    """

    def __init__(self, bus: Bus, handoff: Handoff) -> None:
        self._bus = bus
        self._handoff = handoff
        self._waiting = threading.RLock()  # reentrant, in case Ctrl-C leaves it held

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Message:
        self._bus._portal.check_not_forked()
        if not self._waiting.acquire(blocking=False):
            raise RuntimeError(SHARED_ITERATOR)
        try:
            return self._next()
        finally:
            self._waiting.release()

    def _next(self) -> Message:
        try:
            self.confirm()
            if message := self._bus._call(self._handoff.next):
                own, self._handoff.received = self._bus._own(message), message
                return own
        except BadRequest:
            if not self._bus._portal.stopped:
                raise
        raise StopIteration

    def confirm(self) -> None:
        """Mark the message that was returned last as read."""
        self._bus._call(self._handoff.confirm, confirms=True)

    def close(self) -> None:
        """End the iteration. A message that was not yet marked as read stays unread, and will be returned again."""
        self._bus._portal.soon(self._handoff.close)
