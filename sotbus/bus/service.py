"""The loop of :meth:`Bus.serve`, for all three variants of the API (docs/services.md).

read -> skip what is no request -> wait for a worker -> record as begun -> run the handler -> reply -> record as done

A mailbox has one cursor, which passes a request only when all before it are done too. The record covers the rest
(docs/adr/0025-services.md). A request that it shows as running at the next start was running when the service died.
"""

from __future__ import annotations

import atexit
import inspect
import logging
import os
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import trio

from sotbus.bus.mail import find_oldest
from sotbus.bus.service_exit import is_death
from sotbus.bus.service_progress import Progress, Stretch
from sotbus.bus.service_reader import NO_MESSAGE
from sotbus.bus.service_reply import Outages, Reply, describe, format_failure
from sotbus.bus.values import kind_to_skip
from sotbus.comm.session.mail import merged
from sotbus.errors import NotJoined, SotbusError
from sotbus.text import quoted

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from sotbus.bus.blocking import Part
    from sotbus.bus.service_reader import ServiceReader
    from sotbus.bus.service_reply import Submit
    from sotbus.bus.values import Message
    from sotbus.runtime.threads import Worker
    from sotbus.runtime.watch import MailWatch

    Handler = Callable[[Message], Awaitable[str | None]]

READ_AHEAD = 32
"""Maximum number of unfinished requests of one mailbox, for each worker. It limits the replies that are retried."""

MAX_DEATHS = 3
"""Number of deaths at which a request must have been the only one running, before it is given up."""

GIVEN_UP = f"error: the service died {MAX_DEATHS} times while it handled this request"

INTERRUPTED = "error: the service stopped during this request, which expired before it could run again"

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
    """Name the request whose handler ends the service."""
    log.warning("exiting during %s: %s", describe(request), quoted(request.text))


class _Begun(NamedTuple):
    """An unfinished request, and its place in its mailbox's progress. ``is_resumed``: an earlier run has begun it."""

    request: Message
    stretch: Stretch
    progress: Progress
    is_resumed: bool = False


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
        readers: Sequence[ServiceReader],
        disk: Worker,
        watch: MailWatch,
        receive: Callable[[Message], Awaitable[Message]],
        submit: Submit,
    ) -> None:
        self._handler = handler
        self._free_workers = trio.Semaphore(workers)
        self._max_unfinished = READ_AHEAD * workers
        self._progress = {reader: Progress() for reader in readers}
        self._readers = readers
        self._disk = disk
        self._watch = watch
        self._receive = receive
        self._submit = submit
        self._outages = Outages()
        self._saving = trio.Lock()
        self._has_room = trio.lowlevel.ParkingLot()
        self._scope = trio.CancelScope()
        self._intake = trio.CancelScope()
        self._pid = os.getpid()
        self._has_died = False
        self._is_stopping = False

    async def run(self) -> None:
        """Serve until cancelled or stopped. *Errors*: NotJoined; a handler's SystemExit or KeyboardInterrupt."""
        atexit.register(self._save_at_exit)
        try:
            with self._scope:
                async with trio.open_nursery() as self._tasks:
                    with self._intake:
                        await self._resume()
                        await self._read_requests()
        except BaseExceptionGroup as group:  # callers expect the error itself
            _, errors = group.split(trio.Cancelled)
            if errors is None:
                raise
            raise errors.exceptions[0] from None
        finally:
            self._watch.close()
            await self._save_at_end()
            atexit.unregister(self._save_at_exit)

    def stop(self) -> None:
        """Cancel the handlers, and make :meth:`run` return."""
        self._scope.cancel()

    def drain(self) -> None:
        """Begin no more requests, and make :meth:`run` return once the running ones are finished."""
        self._intake.cancel()

    def note_death(self) -> None:
        """Note that the program is dying, so that the running requests stay recorded as running."""
        self._has_died = True

    async def _resume(self) -> None:
        """Take up the requests that an earlier run has left. Those that were running at a death run one at a time."""
        await _keep_trying(self._recover)
        left = await self._list_left()
        _count_death([begun.stretch for begun in left if begun.stretch.is_running])
        suspects = [begun for begun in left if begun.stretch.is_suspect]
        others = [begun for begun in left if not begun.stretch.is_suspect]
        for begun in suspects:
            if begun.stretch.is_running or begun.stretch.step.deaths:
                _log_suspect(begun)
            begun.progress.set_running(begun.stretch, is_running=False)
        for begun in suspects:
            is_over = trio.Event()
            self._tasks.start_soon(self._work_alone, begun, is_over)  # in a task, which a drain does not cancel
            await is_over.wait()
        for begun in others:
            await self._free_workers.acquire()
            self._tasks.start_soon(self._use_worker, begun)

    async def _recover(self) -> None:
        self._progress = await self._disk.run(lambda: {reader: Progress(reader.recover()) for reader in self._readers})

    async def _list_left(self) -> list[_Begun]:
        """Return the unfinished requests of all mailboxes, oldest first."""
        by_mailbox = []
        for progress in self._progress.values():
            left = []
            for stretch in progress.unfinished():
                assert stretch.request is not None
                left.append(_Begun(await self._receive(stretch.request), stretch, progress, is_resumed=True))
            by_mailbox.append(left)
        return list(merged(by_mailbox, lambda begun: begun.request.raw))

    async def _read_requests(self) -> None:
        while True:
            if not any(reader.has_more for reader in self._readers):
                await _keep_trying(self._watch.wait)
            await _keep_trying(partial(self._disk.run, self._read))
            while reader := find_oldest(self._readers):
                await self._accept(reader.queue.popleft(), self._progress[reader])
            await _keep_trying(self._save)

    def _read(self) -> None:
        for reader in self._readers:
            reader.read_ahead()

    async def _accept(self, part: Part, progress: Progress) -> None:
        """Skip a message, or begin it as soon as a worker is free."""
        if part.message is NO_MESSAGE:
            progress.skip(part.seen)
            return
        message = await self._receive(part.message)
        if message.re and not message.unread:  # ``ask`` has returned it
            progress.skip(part.seen)
            return
        if kind := kind_to_skip(message):
            _log_skipped(kind, message)
            progress.skip(part.seen)
            return
        await self._wait_for_room(progress)
        await self._free_workers.acquire()
        if message.expired:  # checked last, since it may expire while it waits for a worker
            self._free_workers.release()
            _log_skipped("an expired request", message)
            progress.skip(part.seen)
            return
        stretch = progress.add(message, part.seen)
        self._tasks.start_soon(self._use_worker, _Begun(message, stretch, progress))

    async def _wait_for_room(self, progress: Progress) -> None:
        """Wait until another request of a mailbox may begin."""
        if len(progress.unfinished()) >= self._max_unfinished:
            log.warning("the service waits, because %d of its requests are unanswered", self._max_unfinished)
        while len(progress.unfinished()) >= self._max_unfinished:
            await self._has_room.park()

    async def _use_worker(self, begun: _Begun) -> None:
        await self._work(begun)
        self._free_workers.release()

    async def _work_alone(self, begun: _Begun, is_over: trio.Event) -> None:
        await self._work(begun)
        is_over.set()

    async def _work(self, begun: _Begun) -> None:
        """Handle and answer one request. A reply that must be retried gets a task, so that others need not wait."""
        reply = await self._handle(begun)
        with trio.CancelScope(shield=True):  # the work is done, so a shutdown must not make it run again
            is_done = reply is None or await reply.attempt()
        if reply is None or is_done:
            self._finish(begun)
        else:
            begun.progress.set_running(begun.stretch, is_running=False)
            self._tasks.start_soon(self._retry, reply, begun)
        await _keep_trying(self._save)

    async def _retry(self, reply: Reply, begun: _Begun) -> None:
        await reply.retry()
        self._finish(begun)
        await _keep_trying(self._save)

    def _finish(self, begun: _Begun) -> None:
        begun.progress.finish(begun.stretch)
        self._has_room.unpark_all()

    async def _handle(self, begun: _Begun) -> Reply | None:
        """Run the handler unless the request is given up or has expired, and return the reply to send, if any."""
        request = begun.request
        await trio.lowlevel.checkpoint_if_cancelled()
        if begun.stretch.step.deaths >= MAX_DEATHS:
            log.error("gave up %s, which has ended the service %d times", describe(request), MAX_DEATHS)
            return self._build_reply(request, GIVEN_UP, error=True)
        if begun.is_resumed and request.expired:
            _log_skipped("an expired request", request)
            return self._build_reply(request, INTERRUPTED, error=True)
        begun.progress.set_running(begun.stretch, is_running=True)
        await _keep_trying(self._save)
        await trio.lowlevel.checkpoint_if_cancelled()
        reply = await self._call(request)
        begun.stretch.is_suspect = False
        return reply

    async def _call(self, request: Message) -> Reply | None:
        try:
            text = await call_handler(self._handler, request)
            if not isinstance(text, str | None):
                raise TypeError(f"the handler returned {type(text).__name__}; expected str or None")
        except Exception as error:
            log.exception("the handler failed on %s", describe(request))
            await trio.lowlevel.checkpoint_if_cancelled()  # if a shutdown caused the error, the request is unfinished
            return self._build_reply(request, format_failure(error), error=True)
        except BaseException as fatal:
            if is_death(fatal):
                log_exit(request)
                self.note_death()
            raise
        if text is None:
            return None
        return self._build_reply(request, text)

    def _build_reply(self, request: Message, text: str, *, error: bool = False) -> Reply | None:
        if not request.id:  # its reply would look like a request, so two services could answer each other for ever
            return None
        return Reply(request, text, self._submit, self._outages, error=error)

    async def _save(self) -> None:
        """Bring each mailbox's record and cursor up to date. *Errors*: SotbusError, OSError."""
        for reader, progress in self._progress.items():
            if _is_unsaved(progress):
                await self._save_mailbox(reader, progress)

    @trio.lowlevel.enable_ki_protection  # the last save, after Ctrl-C, needs the lock too
    async def _save_mailbox(self, reader: ServiceReader, progress: Progress) -> None:
        async with self._saving:
            if not _is_unsaved(progress):  # another task has saved it meanwhile
                return
            version = progress.version
            finished = progress.finished()
            steps = progress.steps(is_stopping=self._is_stopping) if version != progress.recorded else []
            await self._disk.run(partial(reader.save, steps, finished))
            progress.recorded = version
            if finished is not None:
                progress.trim(finished)

    def _note_stop(self) -> None:
        """Note that the handlers are being stopped on purpose, unless the program is dying."""
        self._is_stopping = not self._has_died
        for progress in self._progress.values():
            if progress.unfinished():
                progress.version += 1

    async def _save_at_end(self) -> None:
        self._note_stop()
        try:
            with trio.CancelScope(shield=True):
                await self._save()
        except (SotbusError, OSError) as error:
            log.warning("finished requests will run again: %s", error)

    def _save_at_exit(self) -> None:
        """Record a stop if the program exits without ending :meth:`run`, which may be in a daemon thread."""
        if os.getpid() != self._pid:
            return
        self._note_stop()
        try:
            for reader, progress in self._progress.items():
                reader.save(progress.steps(is_stopping=self._is_stopping), finished=None)
        except (SotbusError, OSError) as error:
            log.warning("this exit will count as a death of the service: %s", error)


def _is_unsaved(progress: Progress) -> bool:
    return progress.version != progress.recorded or progress.finished() is not None


def _count_death(running: Sequence[Stretch]) -> None:
    """Suspect the requests that were running when the service died, and blame one that was running alone."""
    for stretch in running:
        stretch.is_suspect = True
    if len(running) == 1:
        running[0].step.deaths += 1


def _log_suspect(begun: _Begun) -> None:
    deaths = begun.stretch.step.deaths
    count = f"death {deaths} of {MAX_DEATHS}" if deaths else "among others"
    request = begun.request
    log.warning("the service died during %s (%s): %s", describe(request), count, quoted(request.text))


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


def _log_skipped(kind: str, message: Message) -> None:
    log.warning("skipped %s, %s: %s", kind, describe(message), quoted(message.text))
