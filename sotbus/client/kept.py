"""Connections that a trio program keeps open to its node, with many requests in flight on each."""

from __future__ import annotations

import os
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.client.connection import (
    HELLO_ID,
    NO_SIGNAL,
    RESPONSE_WAIT_S,
    NoDaemonError,
    encode_request,
    is_stopping,
    wait_for,
)
from sotbus.client.waiting import AfterSend, WaitResult, conclude, until_state
from sotbus.errors import Refused, SotbusError
from sotbus.wire.operations import MUTUAL_ASK
from sotbus.wire.receipts import ReceiptState

if TYPE_CHECKING:
    from sotbus.client.connection import NodeConnection
    from sotbus.client.node import NodeClient
    from sotbus.client.waiting import Awaited
    from sotbus.wire.fields import R, Request
    from sotbus.wire.results import ReceiptReport


InThread = Callable[[Callable[[], Any]], Awaitable[Any]]


CONNECT_S = 1.0
"""How long a node may take to accept a connection, in seconds. A healthy node accepts at once."""

LAST_READ_S = 0.05
"""How long to keep reading after a request has timed out, in seconds.

The response may have arrived in time, while the program was blocking trio's event loop.
"""

MAX_IN_FLIGHT = 16
"""Maximum number of requests sent at once, which is as many as a node handles at once per connection.

Further requests wait in the client, where they can still be cancelled.
"""


class KeptConnections:
    """One connection to each of a node's sockets, opened when it is first needed.

    :param in_thread: runs blocking work, such as finding the socket.
    """

    def __init__(self, node: NodeClient, in_thread: InThread) -> None:
        self._node = node
        self._in_thread = in_thread
        self._room = trio.Semaphore(MAX_IN_FLIGHT)
        self._opening = trio.Lock()
        self._open: dict[bool, Multiplexer] = {}
        self._closed = False

    async def call(self, request: Request[R], fallback: Callable[[], object] | None = None) -> R:
        """Send a request on the connection that is kept open, and return its result.

        If the node has certainly ignored the request, because the connection has failed, the node is stopping or it
        finds no session for the caller, the request is retried with ``NodeClient.call`` in a thread.

        :param fallback: a blocking function to run instead of that retry.

        *Cancellation*: once the request is sent, a cancellation waits for the response. That takes at most 5 s, or 20 s
        if the request may involve other nodes.
        """
        await trio.lowlevel.checkpoint_if_cancelled()  # there may be no other checkpoint before it is sent
        await enter(self._room)
        try:
            connection = self._open.get(request.for_agents)
            if connection is None or not connection.usable:
                connection = await self._reconnect(request.for_agents)
            return await connection.call(request, wait_for(request), shield=True)
        except NoDaemonError:
            pass
        except Refused as error:
            if request.for_agents and is_stopping(error):
                self._open[request.for_agents].retire()
            elif not error.no_session:
                raise
        finally:
            self._room.release()
            if self._closed:
                self.close()
        result: R = await self._in_thread(fallback or partial(self._node.call, request))
        return result

    @property
    def has_connected(self) -> bool:
        """Whether a node has ever accepted one of these connections."""
        return bool(self._open)

    def close(self) -> None:
        """Close each connection once it has no request in flight."""
        self._closed = True
        for connection in self._open.values():
            connection.retire()

    async def _reconnect(self, for_agents: bool) -> Multiplexer:
        async with self._opening:
            if for_agents not in self._open or not self._open[for_agents].usable:
                connect = partial(self._node.connect, CONNECT_S, for_agents)
                self._open[for_agents] = Multiplexer(await self._in_thread(connect))
            return self._open[for_agents]


class ReplyWaits:
    """A helper that lets trio tasks wait for the replies to sent messages, without using a thread.

    Each wait has its own connection to the node, so that it delays no send and can be cancelled at once. One idle
    connection is kept for the next wait, until :meth:`close`.
    """

    def __init__(self, node: NodeClient, in_thread: InThread) -> None:
        self._node = node
        self._in_thread = in_thread
        self._spare: Multiplexer | None = None
        self._closed = False

    async def first(self, awaited: Awaited, wait_s: float) -> WaitResult:
        """Wait for the first reply to a question. This is the trio version of :func:`sotbus.client.waiting.reply_to`.

        *Cancellation*: withdraws the question, which takes at most 5 s.
        """
        with AfterSend(awaited.id, is_anonymous=awaited.sender is not None):
            try:
                return await self._first(awaited, wait_s)
            except (trio.Cancelled, KeyboardInterrupt):
                await self._withdraw(awaited)
                raise

    async def _first(self, awaited: Awaited, wait_s: float) -> WaitResult:
        receipt = None
        with trio.move_on_after(wait_s):
            try:
                poll = awaited.long_poll(wait_s)
                found = await self._ask(poll, poll.wait_s + RESPONSE_WAIT_S)
                if found.line:
                    return WaitResult(found.line)
            except SotbusError as error:  # a restarting node: poll the receipt instead
                if error.code == MUTUAL_ASK:
                    raise

            async def call(request: Request[Any], timeout_s: float) -> Any:
                try:
                    return await self._ask(request, timeout_s)
                except NoDaemonError:  # this starts the node again
                    return await self._in_thread(partial(self._node.call, awaited.receipt()))

            receipt = await until_state(call, trio.sleep, awaited, ReceiptState.REPLIED, wait_s)
        is_early = receipt is not None
        receipt = receipt or await self._withdraw(awaited)
        answer: WaitResult = await self._in_thread(partial(conclude, self._node, awaited, receipt, is_early=is_early))
        return answer

    async def _withdraw(self, awaited: Awaited) -> ReceiptReport | None:
        with trio.move_on_after(RESPONSE_WAIT_S, shield=True), suppress(SotbusError):
            return await self._ask(awaited.receipt(withdraw=True), RESPONSE_WAIT_S)
        return None

    def close(self) -> None:
        self._closed = True
        if self._spare is not None:
            self._spare.retire()

    async def _ask(self, request: Request[R], timeout_s: float) -> R:
        connection, self._spare = self._spare, None
        if connection is None or not connection.usable:
            connection = Multiplexer(await self._in_thread(partial(self._node.connect, CONNECT_S, True)))
        try:
            return await connection.call(request, timeout_s, shield=False)
        finally:
            if self._closed or self._spare is not None:
                connection.retire()
            else:
                self._spare = connection


async def enter(room: trio.Semaphore) -> None:
    """Acquire a semaphore, without yielding to trio's scheduler if it is free.

    This saves one pass of the scheduler for each request.
    """
    try:
        room.acquire_nowait()
    except trio.WouldBlock:
        await room.acquire()


@dataclass(eq=False)
class InFlightRequest:
    """The state of a request whose response is awaited on a shared connection.

    While another task reads the connection, the requesting task sleeps on the event ``wakeup``.
    """

    op: str
    written: bool = False
    answered: bool = False
    payload: object = None
    wakeup: trio.Event | None = None


class Multiplexer:
    """A connection to the node that several trio tasks share, each with a request in flight.

    The multiplexer owns the connection and closes it. ``usable`` says whether it accepts another request.

    One of the waiting tasks reads the responses for all of them. A dedicated reader task would cost a lone sender one
    more pass of the scheduler.
    """

    def __init__(self, connection: NodeConnection) -> None:
        self.connection = connection
        self.usable = True
        self._writing = trio.Semaphore(1)  # cheaper than a Lock, which records its owner
        self._pending: dict[int, InFlightRequest] = {}
        self._last_id = HELLO_ID
        self._last_written: InFlightRequest | None = None
        self._has_reader = False
        _multiplexers.add(self)

    async def call(self, request: Request[R], timeout_s: float, *, shield: bool) -> R:
        """Send a request and return its result.

        :param shield: keep waiting for the response even if the calling task is cancelled.

        *Errors*: NoDaemonError if the connection closed before the node read the request; otherwise as
        :meth:`NodeClient.call`.
        """
        self._last_id += 1
        number, connection = self._last_id, self.connection
        frame = encode_request(number, request)
        pending = self._pending[number] = InFlightRequest(request.op)
        try:
            with trio.move_on_after(timeout_s, shield=shield) as timeout:
                await self._write(pending, frame)
                await self._read(pending)
            if timeout.cancelled_caught:
                with trio.move_on_after(LAST_READ_S, shield=shield):
                    await self._read(pending)
            if pending.answered:
                return connection.result(request, pending.payload)
            is_unread = not pending.written or (connection.has_unread and pending is self._last_written)
            if is_unread and not timeout.cancelled_caught:
                raise NoDaemonError("the node closed the connection; nothing was sent")
            raise connection.failure(request, written=pending.written)
        finally:
            del self._pending[number]
            if not (self.usable and pending.answered):
                self.retire()

    async def _write(self, pending: InFlightRequest, frame: bytes) -> None:
        """Write a request's frame to the socket. If only part of it is written, the connection becomes unusable."""
        connection = self.connection
        await enter(self._writing)
        try:
            if self.usable:
                rest, connection.hello = memoryview(connection.hello + frame), b""
                self._last_written = pending
                while rest:
                    try:
                        rest = rest[connection.sock.send(rest, NO_SIGNAL) :]
                    except BlockingIOError:
                        await trio.lowlevel.wait_writable(connection.sock)
                pending.written = True
        except (OSError, trio.ClosedResourceError):
            pass  # the responses to earlier requests can still be read
        finally:
            self.usable &= pending.written
            self._writing.release()

    async def _read(self, pending: InFlightRequest) -> None:
        """Wait until a sent request is answered or the connection ends.

        Several tasks may be waiting here. Only one of them reads the socket, and it passes each response to its task.
        When that reader leaves this method, it wakes another task to take over.
        """
        try:
            while pending.written and not (pending.answered or self.connection.ended):
                if self._has_reader:
                    pending.wakeup = trio.Event()
                    await pending.wakeup.wait()
                    continue
                self._has_reader = True
                try:
                    await trio.lowlevel.wait_readable(self.connection.sock)
                    self._dispatch()
                finally:
                    self._has_reader = False
        finally:
            pending.wakeup = None
            if not self._has_reader:
                waiting = (
                    other.wakeup for other in self._pending.values() if other.wakeup is not None and not other.answered
                )
                if (wakeup := next(waiting, None)) is not None:
                    wakeup.set()

    def _dispatch(self) -> None:
        for number, op, payload in self.connection.receive():
            pending = self._pending.get(number)
            if pending is not None and pending.op == op:
                pending.payload, pending.answered = payload, True
                if pending.wakeup is not None:
                    pending.wakeup.set()
        if self.connection.ended:
            self.retire()

    def retire(self) -> None:
        """Take no more requests, and close the connection once no response is expected."""
        self.usable = False
        if (self.connection.ended or not self._pending) and self.connection.sock.fileno() >= 0:
            trio.lowlevel.notify_closing(self.connection.sock)
            self.connection.close()


_multiplexers: weakref.WeakSet[Multiplexer] = weakref.WeakSet()


def _close_in_child() -> None:
    for multiplexer in list(_multiplexers):
        multiplexer.usable = False
        multiplexer.connection.close()


os.register_at_fork(after_in_child=_close_in_child)
