"""The loop of :meth:`Bus.serve`, for all three variants of the API (docs/services.md).

read -> skip what is no request -> wait for a worker -> run the handler -> reply -> mark as read

A mailbox has one cursor, so a request is marked as read only when all before it are finished too.
"""

from __future__ import annotations

import inspect
import logging
from collections import deque
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.bus.mail import find_oldest
from sotbus.bus.service_reply import Outages, Reply, describe, format_failure
from sotbus.errors import NotJoined, SotbusError
from sotbus.text import quoted

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from sotbus.bus.blocking import MailboxReader, Part
    from sotbus.bus.service_reply import Submit
    from sotbus.bus.values import Message
    from sotbus.comm.mailbox.reader import Snapshot
    from sotbus.runtime.threads import Worker
    from sotbus.runtime.watch import MailWatch

    Handler = Callable[[Message], Awaitable[str | None]]

READ_AHEAD = 32
"""Maximum number of requests that have begun but are not yet marked as read, for each worker.

It limits how many run again after a kill, and how far the other workers get past a slow request.
"""

DISK_RETRY_S = 1.0
"""Seconds between attempts to use a mailbox that is locked, or whose disk is full or does not respond."""

log = logging.getLogger("sotbus.bus")


def check_arguments(handler: object, workers: object) -> None:
    """Check the arguments of ``serve``, before any request is spent on them. *Errors*: TypeError, ValueError."""
    if not callable(handler):
        raise TypeError(f"handler is {type(handler).__name__}; expected a function that takes the request")
    if not isinstance(workers, int):
        raise TypeError(f"workers is {type(workers).__name__}; expected int")
    if workers < 1:
        raise ValueError(f"workers must be 1 or more, not {workers}")


async def call_handler(handler: Handler, request: Message) -> str | None:
    """Call a handler of trio or asyncio and return its result. One that never waits need not be ``async``."""
    result: Awaitable[str | None] | str | None = handler(request)
    if inspect.isawaitable(result):
        return await result
    return result


def log_exit(request: Message) -> None:
    """Name the request whose handler ends the service. If the request is the cause, it will end the next run too."""
    log.warning("exiting during %s, which will run again: %s", describe(request), quoted(request.text))


@dataclass
class _Begun:
    """A request that has begun. ``seen`` ends after it, or after the skipped messages that follow it."""

    request: Message
    seen: Snapshot
    is_finished: bool = False


class ReadAhead:
    """The requests of one mailbox, from the oldest unfinished one to the newest that has begun.

    ``finished`` is the position up to which everything is finished, or None if the cursor is already there.
    """

    def __init__(self, limit: int) -> None:
        self.finished: Snapshot | None = None
        self._limit = limit
        self._begun: deque[_Begun] = deque()
        self._moved = trio.lowlevel.ParkingLot()

    async def wait_for_room(self) -> None:
        """Wait until another request may begin, and log the request that prevents it."""
        if len(self._begun) >= self._limit:
            oldest = describe(self._begun[0].request)
            log.warning("%s holds up the service: the read-ahead of %d requests is full", oldest, self._limit)
            await self._moved.park()

    def skip(self, seen: Snapshot) -> None:
        """Add a message that needs no work. It takes no room."""
        if self._begun:
            self._begun[-1].seen = seen
        else:
            self.finished = seen

    def begin(self, request: Message, seen: Snapshot) -> _Begun:
        """Add a request."""
        begun = _Begun(request, seen)
        self._begun.append(begun)
        return begun

    def finish(self, begun: _Begun) -> None:
        """Note that a request is finished, and move ``finished`` as far as that allows."""
        begun.is_finished = True
        while self._begun and self._begun[0].is_finished:
            self.finished = self._begun.popleft().seen
            self._moved.unpark_all()


class Service:
    """One call of ``serve``.

    :param disk: runs the readers' blocking work.
    :param receive: turns a stored message into the one that the program gets.
    :param submit: sends a reply through the node.
    """

    def __init__(
        self,
        handler: Handler,
        workers: int,
        *,
        readers: Sequence[MailboxReader],
        disk: Worker,
        watch: MailWatch,
        receive: Callable[[Message], Awaitable[Message]],
        submit: Submit,
    ) -> None:
        self._handler = handler
        self._free_workers = trio.Semaphore(workers)
        self._ahead = {reader: ReadAhead(READ_AHEAD * workers) for reader in readers}
        self._readers = readers
        self._disk = disk
        self._watch = watch
        self._receive = receive
        self._submit = submit
        self._outages = Outages()
        self._confirming = trio.Lock()
        self._scope = trio.CancelScope()

    async def run(self) -> None:
        """Serve until cancelled or stopped. *Errors*: NotJoined; a handler's SystemExit or KeyboardInterrupt."""
        try:
            with self._scope:
                async with trio.open_nursery() as tasks:
                    await self._read_requests(tasks)
        except BaseExceptionGroup as group:  # callers expect the error itself
            _, errors = group.split(trio.Cancelled)
            if errors is None:
                raise
            raise errors.exceptions[0] from None
        finally:
            self._watch.close()
            await self._confirm_at_end()

    def stop(self) -> None:
        """Cancel the handlers, and make :meth:`run` return."""
        self._scope.cancel()

    async def _read_requests(self, tasks: trio.Nursery) -> None:
        while True:
            if not any(reader.has_more for reader in self._readers):
                await _keep_trying(self._watch.wait)
            await _keep_trying(partial(self._disk.run, self._read))
            while reader := find_oldest(self._readers):
                await self._accept(reader.queue.popleft(), self._ahead[reader], tasks)
            await _keep_trying(self._confirm)

    def _read(self) -> None:
        for reader in self._readers:
            reader.read_ahead()

    async def _accept(self, part: Part, ahead: ReadAhead, tasks: trio.Nursery) -> None:
        """Skip a message, or begin it as soon as a worker is free."""
        message = await self._receive(part.message)
        if message.re and not message.unread:  # ``ask`` has returned it
            ahead.skip(part.seen)
            return
        if kind := _kind_to_skip(message):
            _log_skipped(kind, message)
            ahead.skip(part.seen)
            return
        await ahead.wait_for_room()
        await self._free_workers.acquire()
        tasks.start_soon(self._work, ahead.begin(message, part.seen), ahead)

    async def _work(self, begun: _Begun, ahead: ReadAhead) -> None:
        """Handle and answer one request, and free its worker."""
        reply = await self._handle(begun.request)
        with trio.CancelScope(shield=True):  # the work is done, so a shutdown must not make it run again
            is_done = reply is None or await reply.attempt()
        if reply is None or is_done:
            await self._finish(begun, ahead)
            self._free_workers.release()
        else:
            self._free_workers.release()  # other askers need not wait for this one
            await reply.retry()
            await self._finish(begun, ahead)

    async def _handle(self, request: Message) -> Reply | None:
        """Run the handler, and return the reply to send, if any."""
        await trio.lowlevel.checkpoint_if_cancelled()
        if request.expired:  # checked last, since it may expire while it waits for a worker
            _log_skipped("an expired request", request)
            return None
        failure = None
        text = None
        try:
            text = await call_handler(self._handler, request)
            if not isinstance(text, str | None):
                raise TypeError(f"the handler returned {type(text).__name__}; expected str or None")
        except Exception as error:
            log.exception("the handler failed on %s", describe(request))
            await trio.lowlevel.checkpoint_if_cancelled()  # if a shutdown caused the error, the request is unfinished
            failure = error
        except SystemExit:
            log_exit(request)
            raise
        if not request.id:  # its reply would look like a request, so two services could answer each other for ever
            return None
        if failure is not None:
            return Reply(request, format_failure(failure), self._submit, self._outages, error=True)
        if text is None:
            return None
        return Reply(request, text, self._submit, self._outages)

    async def _finish(self, begun: _Begun, ahead: ReadAhead) -> None:
        ahead.finish(begun)
        await _keep_trying(self._confirm)

    async def _confirm(self) -> None:
        """Move each mailbox's cursor past what is finished. *Errors*: SotbusError."""
        for reader, ahead in self._ahead.items():
            if ahead.finished is not None:
                await self._advance(reader, ahead)

    async def _advance(self, reader: MailboxReader, ahead: ReadAhead) -> None:
        async with self._confirming:
            seen = ahead.finished
            if seen is None:  # another task has moved the cursor meanwhile
                return
            await self._disk.run(partial(reader.advance_if_ours, seen))
            if ahead.finished is seen:
                ahead.finished = None

    async def _confirm_at_end(self) -> None:
        try:
            with trio.CancelScope(shield=True):
                await self._confirm()
        except (SotbusError, OSError) as error:
            log.warning("finished requests will run again: %s", error)


async def _keep_trying(step: Callable[[], Awaitable[None]]) -> None:
    """Repeat a step on the mailboxes until it succeeds, and log its first failure. *Errors*: NotJoined."""
    is_logged = False
    while True:
        try:
            await step()
            return
        except NotJoined:
            raise
        except (SotbusError, OSError) as error:
            if not is_logged:
                log.warning("the service is waiting for its mailbox: %s", error)
            is_logged = True
        await trio.sleep(DISK_RETRY_S)


def _kind_to_skip(message: Message) -> str:
    """Name the kind of a message that is not a request; return ``""`` for a request."""
    if message.notice is not None:
        return "a notice"
    if message.re:
        return "a reply"
    if not message.to:
        return "a broadcast"
    return ""


def _log_skipped(kind: str, message: Message) -> None:
    log.warning("skipped %s, %s: %s", kind, describe(message), quoted(message.text))
