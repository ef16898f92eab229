"""The Python API for asyncio (docs/python-api.md)."""

from __future__ import annotations

import asyncio
import contextvars
import math
import sys
import threading
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial, wraps
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, Unpack

import trio

from sotbus.bus import bus as native
from sotbus.bus.asks import Ask
from sotbus.bus.keywords import takes_options
from sotbus.bus.mail import SHARED_ITERATOR
from sotbus.bus.portal import HandlerCall, Handoff, Portal, ServiceHandoff
from sotbus.bus.program import client_maker
from sotbus.bus.service import ServeOptions, call_handler, read_options
from sotbus.bus.service_exit import follows_exit_of_task
from sotbus.bus.values import Message
from sotbus.client.node import NodeClient
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import BadRequest
from sotbus.wire.operations import HistoryRequest
from sotbus.wire.results import Overview, PastMessage
from sotbus.wire.sending import AskKeywords, GatherKeywords

__all__ = ["Bus", "Mail", "Message", "Monitor", "Overview", "PastMessage", "open_bus"]

P = ParamSpec("P")
T = TypeVar("T")

WAKE_S = 1.0
"""How often the asyncio loop is woken while a call waits, in seconds.

Jupyter's ipykernel 7 notices "interrupt kernel" only when the loop wakes up.
"""


def open_bus(
    name: str | None = None,
    *,
    comm_home: str | None = None,
    config: str | None = None,
    project: str | None = None,
    expertise: Sequence[str] = (),
    notify: Callable[[str], None] = native.log.warning,
) -> Bus:
    """Open a bus, as :func:`sotbus.open_bus` does. Use ``async with``, or await it and call :meth:`Bus.aclose`."""
    return Bus(
        native.open_bus(name, comm_home=comm_home, config=config, project=project, expertise=expertise, notify=notify)
    )


def _awaitable(
    method: Callable[Concatenate[native.Bus, P], Awaitable[T]],
) -> Callable[Concatenate[Bus, P], Coroutine[Any, Any, T]]:
    @wraps(method)
    async def call(self: Bus, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self._call(partial(method, self._bus, *args, **kwargs))

    return call


class Bus:
    """The asyncio version of :class:`sotbus.Bus`, for the tasks of one event loop.

    Cancellation ends a call at once and leaves the bus usable. A cancelled send may still deliver its message.
    """

    def __init__(self, opening: AbstractAsyncContextManager[native.Bus]) -> None:
        self._opening = opening
        self._opened: native.Bus | None = None
        self._polling = asyncio.Lock()

    def __repr__(self) -> str:
        return repr(self._opened) if self._opened else "<Bus (not awaited yet)>"

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        if self._opened is None:
            self._portal = Portal()
            weakref.finalize(self, self._portal.stop).atexit = False
            try:
                self._opened = await self._call(partial(self._portal.stack.enter_async_context, self._opening))
            except BaseException:
                self._portal.stop()
                raise
            self.handle = self._bus.handle
        return self

    async def __aexit__(self, *_: object) -> None:
        error = sys.exception()
        if isinstance(error, asyncio.CancelledError) and follows_exit_of_task(error):
            self._portal.soon(self._bus._note_death)  # a service in another task may not have been cancelled yet
        await self.aclose()

    async def aclose(self) -> None:
        """Close the bus once any send in progress has finished. Other tasks' waiting calls end."""
        if self._opened is not None and not self._portal.is_forked:
            self._portal.stop()
            await asyncio.to_thread(self._portal.thread.join)

    @property
    def _bus(self) -> native.Bus:
        if self._opened is None:
            raise RuntimeError("this bus is not open; use 'async with open_bus()' or 'await open_bus()'")
        return self._opened

    send = _awaitable(native.Bus.send)
    publish = _awaitable(native.Bus.publish)
    broadcast = _awaitable(native.Bus.broadcast)
    reply = _awaitable(native.Bus.reply)
    ack = _awaitable(native.Bus.ack)
    receipt = _awaitable(native.Bus.receipt)
    track = _awaitable(native.Bus.track)
    resolve = _awaitable(native.Bus.resolve)
    recipients = _awaitable(native.Bus.recipients)
    list = _awaitable(native.Bus.list)

    @takes_options(AskKeywords)
    async def ask(
        self, address: str, text: str, wait_s: float = math.inf, **options: Unpack[AskKeywords]
    ) -> Message | None:
        """Send a message and return the first reply, or None after ``wait_s`` seconds. See :meth:`sotbus.Bus.ask`."""
        ask = Ask()
        request = native.build_question(address, text, wait_s, options)
        fetch = partial(self._bus._fetch_reply, ask, request)
        try:
            reply = await self._call(fetch)
        except BaseException:
            self._portal.soon(partial(self._bus._asks.end, ask))
            raise
        if reply is None:
            return None
        # Not awaited, since a cancellation would then hide the reply. Later calls wait for the mark instead.
        accept = partial(self._bus._accept_reply, ask, reply)
        self._portal.start(accept, trio.CancelScope(), lambda _: None, confirms=True)
        return self._own(reply)

    @takes_options(GatherKeywords)
    async def gather(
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
        outcomes = await self._call(gather)
        return [replace(outcome, reply=outcome.reply and self._own(outcome.reply)) for outcome in outcomes]

    @asynccontextmanager
    async def poll(self, wait_s: float = 0) -> AsyncIterator[Sequence[Message]]:
        """Yield the new messages, and mark them as read if the block ends normally. See :meth:`sotbus.Bus.poll`."""
        await self._call(partial(self._bus._wait_for_mail, wait_s))
        async with self._polling:
            messages, confirm = await self._call(self._bus._unread)
            yield [self._own(message) for message in messages]
            await self._call(confirm, confirms=True)

    def messages(self, wait_s: float = math.inf) -> Mail:
        """Iterate over new mail until none arrives for ``wait_s`` seconds. See :meth:`sotbus.Bus.messages`."""
        if self._opened and self._portal.stopped:
            raise BadRequest(native.CLOSED)
        return Mail(self, Handoff(self._bus, wait_s))

    async def serve(
        self, handler: Callable[[Message], Awaitable[str | None]], workers: int = 1, *, repeat: bool = False
    ) -> None:
        """Answer requests until cancelled or closed. Each runs in a task of this loop. See :meth:`sotbus.Bus.serve`."""
        options = read_options(handler, workers, repeat)
        if self._opened and self._portal.stopped:
            raise BadRequest(native.CLOSED)
        await _HandlerTasks(self, handler, options).run()

    def _own(self, message: Message) -> Message:
        return replace(message, bus=self)

    async def _call(self, work: Callable[[], Awaitable[T]], *, confirms: bool = False) -> T:
        scope = trio.CancelScope()
        try:
            done = await _wait(self._start(work, scope, confirms))
            return done.result()
        except BaseException:
            self._portal.soon(scope.cancel)
            raise

    def _start(
        self, work: Callable[[], Awaitable[T]], scope: trio.CancelScope, confirms: bool
    ) -> asyncio.Future[Future[T]]:
        loop = asyncio.get_running_loop()
        finished: asyncio.Future[Future[T]] = loop.create_future()

        def deliver(done: Future[T]) -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(finished.set_result, done)

        self._portal.start(work, scope, deliver, confirms)
        return finished


async def _wait(finished: asyncio.Future[T]) -> T:
    """Wait for a future, without cancelling it if the caller is cancelled."""
    while not finished.done():
        await asyncio.wait([finished], timeout=WAKE_S)
    return finished.result()


class _HandlerTasks:
    """The asyncio side of :meth:`Bus.serve`: one task for each call of the handler."""

    def __init__(self, bus: Bus, handler: Callable[[Message], Awaitable[str | None]], options: ServeOptions) -> None:
        self._bus = bus
        self._handler = handler
        self._loop = asyncio.get_running_loop()
        self._context = contextvars.copy_context()
        self._service = ServiceHandoff(bus._bus, bus._portal, options, self._hand_over)
        self._tasks: dict[asyncio.Task[None], HandlerCall] = {}

    async def run(self) -> None:
        finished = self._bus._start(self._service.work, self._service.scope, confirms=False)
        try:
            done = await _wait(finished)
        except asyncio.CancelledError as cancelled:
            if follows_exit_of_task(cancelled):
                self._service.note_death()
            raise
        finally:
            await self._end(finished)
        self._service.check(done)

    async def _end(self, finished: asyncio.Future[Future[None]]) -> None:
        """Give the running handlers their time to return, unless this is cancelled too. Then cancel them."""
        self._service.stop()
        try:
            await _wait(finished)
        finally:
            self._service.stop_now()
            for task in self._tasks:
                task.cancel()
            await _wait(finished)
            await asyncio.gather(*self._tasks, return_exceptions=True)

    def _hand_over(self, call: HandlerCall) -> None:
        try:
            self._loop.call_soon_threadsafe(self._begin, call, context=self._context)
        except RuntimeError:  # the loop is closed
            self._service.stop_now()

    def _begin(self, call: HandlerCall) -> None:
        if self._service.is_stopped:
            self._service.skip(call)
            return
        task = self._loop.create_task(self._call(call))
        self._tasks[task] = call
        task.add_done_callback(self._ended)

    async def _call(self, call: HandlerCall) -> None:
        task = asyncio.current_task()
        assert task is not None
        try:
            if not call.begin():
                return
            call.text = await call_handler(self._handler, self._bus._own(call.request))
        except asyncio.CancelledError:
            raise
        except Exception as error:
            self._loop.call_soon(self._fail, call, error, task.cancelling() > 0)
        except BaseException as fatal:
            self._service.abort(call, fatal)
        else:
            if keep := call.succeed():
                await asyncio.to_thread(keep)

    def _ended(self, task: asyncio.Task[None]) -> None:
        call = self._tasks.pop(task)
        if task.cancelled():
            self._fail(call, RuntimeError("the handler was cancelled"), was_cancelled=True)

    def _fail(self, call: HandlerCall, error: Exception, was_cancelled: bool) -> None:
        """Report a handler as failed, unless a stop has cancelled it.

        This runs one pass of the loop later. If a shutdown has cancelled all tasks, the service is stopping by then.
        """
        if was_cancelled and self._service.is_stopped:
            self._service.skip(call)
        else:
            call.fail(error)


class Monitor:
    """A read-only view of this box's node, as used by ``sotbus top`` (docs/top.md). It keeps no connection open.

    The parameters are those of :func:`open_bus`.

    *Errors* of both methods: NeedsNode; ConfigError; Refused or NoResponse if the node cannot answer.
    """

    def __init__(self, *, comm_home: str | None = None, config: str | None = None) -> None:
        self._make = client_maker(name=None, comm_home=comm_home, config=config, project=None, notify=native.log.debug)
        self._node: NodeClient | None = None

    async def overview(self) -> Overview:
        """Return the sessions and services of this node and its peers, the links, and recent failures."""
        return await self._call(NodeClient.overview)

    async def history(self, address: str) -> list[PastMessage]:
        """Return the latest messages to and from a local session, oldest first, without marking any as read."""
        return (await self._call(lambda node: node.call(HistoryRequest(address)))).messages

    async def _call(self, work: Callable[[NodeClient], T]) -> T:
        """Call ``work`` with the node's client in a daemon thread, and return its result.

        The loop's executor is not used, because its threads would keep the program from exiting while the node hangs.
        """
        done: Future[T] = Future()

        def run() -> None:
            if done.set_running_or_notify_cancel():
                try:
                    self._node = self._node or make_node_client(self._make())
                    done.set_result(work(self._node))
                except Exception as error:
                    done.set_exception(error)

        threading.Thread(target=run, name="sotbus monitor", daemon=True).start()
        return await asyncio.wrap_future(done)


class Mail:
    """The iterator of :meth:`Bus.messages`, for one task at a time. It can be resumed after a timeout."""

    def __init__(self, bus: Bus, handoff: Handoff) -> None:
        self._bus = bus
        self._handoff = handoff
        self._waiting: asyncio.Task[Any] | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        self._bus._portal.check_not_forked()
        if self._waiting is not None and not self._waiting.cancelling():
            raise RuntimeError(SHARED_ITERATOR)
        task = asyncio.current_task()
        self._waiting = task
        try:
            return await self._next()
        finally:
            if self._waiting is task:
                self._waiting = None

    async def _next(self) -> Message:
        try:
            await self.confirm()
            if message := await self._bus._call(self._handoff.next):
                own, self._handoff.received = self._bus._own(message), message
                return own
        except BadRequest:
            if not self._bus._portal.stopped:
                raise
        raise StopAsyncIteration

    async def confirm(self) -> None:
        """Mark the message that was returned last as read."""
        await self._bus._call(self._handoff.confirm, confirms=True)

    def close(self) -> None:
        """End the iteration. A message that was not yet marked as read stays unread, and will be returned again."""
        self._bus._portal.soon(self._handoff.close)
