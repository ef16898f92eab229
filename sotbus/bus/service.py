"""The loop of :meth:`Bus.serve`, for all three variants of the API (docs/services.md).

read -> skip what is no request -> wait for a worker -> record as begun -> run the handler -> store its
result -> reply -> record as done

A mailbox has one cursor, which passes a request only when all before it are done too. It moves at most once a
second, and the record covers the rest (docs/adr/0025-services.md). A request that the record shows as begun at the
next start was interrupted, unless its result is stored. It gets an error reply, or with ``repeat`` runs again. A reply
that cannot be filed at once is synced, and resent while the service goes on.
"""

from __future__ import annotations

import atexit
import inspect
import logging
import math
import os
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, TypeVar

import trio

from sotbus.bus import interrupts
from sotbus.bus.arguments import read_count, read_flag
from sotbus.bus.mail import find_oldest
from sotbus.bus.service_exit import is_death
from sotbus.bus.service_progress import MailboxProgress, Stretch, name_result
from sotbus.bus.service_reader import NO_MESSAGE, RequestEnding, ServicePausedError
from sotbus.bus.service_reply import (
    PendingReply,
    check_reply,
    describe,
    format_failure,
    format_invalid,
    format_report,
    make_result,
)
from sotbus.bus.service_sender import AT_ONCE_S, ReplySender
from sotbus.bus.values import kind_to_skip
from sotbus.client.questions import NOT_RUN
from sotbus.client.session.mail import merged
from sotbus.client.watch import PAUSED_POLL_S
from sotbus.errors import NotJoined, SotbusError
from sotbus.folder.mailbox.withdrawals import may_be_forgotten
from sotbus.machine import system
from sotbus.machine.text import quoted
from sotbus.machine.threads import run_briefly
from sotbus.wire.operations import MessageRequest
from sotbus.wire.receipts import ReceiptState
from sotbus.wire.sending import EndWaitsRequest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from sotbus.bus.blocking import Part
    from sotbus.bus.service_reader import ServiceReader
    from sotbus.bus.service_sender import Submit
    from sotbus.bus.values import Message
    from sotbus.client.watch import MailWatch
    from sotbus.folder.mailbox.reader import Snapshot
    from sotbus.folder.mailbox.results import StoredResult
    from sotbus.machine.threads import Worker
    from sotbus.wire.results import ReceiptReport

    Handler = Callable[[Message], Awaitable[str | None]]

T = TypeVar("T")

MAX_DEATHS = 3
"""With ``repeat``, the number of deaths at which a request must have been the only one running to be given up."""

GIVEN_UP = f"error: the service died {MAX_DEATHS} times while it handled this request. It may have partly run."

INTERRUPTED = "error: {name} stopped during this request. It may have partly run, and will not run again."

HAND_OVER_S = 0.05
"""Seconds after which a request is checked again before its handler begins, as when the event loop was blocked."""

DISK_RETRY_S = 1.0
"""Seconds between attempts to use a mailbox that is locked, or whose disk is full or does not respond."""

CURSOR_S = 1.0
"""Seconds between two moves of a cursor. A move replaces a file, which costs more than the rest of a save."""

END_SYNC_S = 0.25
"""Seconds after which the end of a request is synced, unless the beginning of another has brought that sync."""

keep_late: ContextVar[Callable[[str | None], None]] = ContextVar("keep_late")
"""For a handler that runs in another thread, the blocking function that stores a result which comes after a stop."""

check_again: ContextVar[Callable[[], None]] = ContextVar("check_again")
"""For such a handler, the blocking function that raises if it must not begin now."""

log = logging.getLogger("sotbus.bus")


class ServeOptions(NamedTuple):
    """The options of ``serve``; see :meth:`Bus.serve`."""

    workers: int
    repeat: bool


def read_options(handler: object, workers: object, repeat: object) -> ServeOptions:
    """Check the arguments of ``serve``, before any request is spent on them. *Errors*: TypeError, ValueError."""
    if not callable(handler):
        raise TypeError(f"handler is {type(handler).__name__}; expected a function that takes the request")
    count = read_count("workers", workers)
    if count < 1:
        raise ValueError(f"workers must be 1 or more, not {count}")
    return ServeOptions(count, read_flag("repeat", repeat))


@trio.lowlevel.disable_ki_protection
async def call_handler(handler: Handler, request: Message) -> str | None:
    """Call a handler of trio or asyncio and return its result. One that never waits need not be ``async``."""
    result: Awaitable[str | None] | str | None = handler(request)
    if inspect.isawaitable(result):
        return await result
    return result


def log_exit(request: Message) -> None:
    """Name the request whose handler ends the service."""
    log.warning("exiting during %s: %s", describe(request), quoted(request.text))


class RequestEndedError(Exception):
    """A request's time has ended while it waited for the thread or loop of its handler."""

    def __init__(self, ending: RequestEnding) -> None:
        self.ending = ending


class HandlerAbandonedError(Exception):
    """A service that is stopping has given up waiting for a handler."""


class NotBegunError(Exception):
    """A service is stopping before the handler of a request was called."""


class _Begun(NamedTuple):
    """An unfinished request, and its place in its mailbox's progress.

    :param ending: set if its time had ended before its turn, so that it gets only an error reply.
    :param refusal: the error reply, if an earlier run has begun it and it must not begin again.
    """

    request: Message
    stretch: Stretch
    progress: MailboxProgress
    reader: ServiceReader
    ending: RequestEnding | None = None
    refusal: str = ""


class Service:
    """One call of ``serve``.

    :param name: the program's handle.
    :param disk: runs the readers' blocking work.
    :param receive: turns a stored message into the one that the program gets.
    :param submit: makes a request to the node.
    :param unreplied: holds the ID of each request whose handler is running. The bus removes one when it replies to it.
    """

    def __init__(
        self,
        handler: Handler,
        options: ServeOptions,
        *,
        name: str,
        readers: Sequence[ServiceReader],
        disk: Worker,
        watch: MailWatch,
        receive: Callable[[Message], Awaitable[Message]],
        submit: Submit,
        unreplied: set[str],
    ) -> None:
        self._handler = handler
        self._name = name
        self._repeat = options.repeat
        self._workers = options.workers
        self._free_workers = trio.Semaphore(options.workers)
        self._progress = {reader: MailboxProgress() for reader in readers}
        self._readers = readers
        self._disk = disk
        self._watch = watch
        self._receive = receive
        self._submit = submit
        self._unreplied = unreplied
        self._settings = readers[0].client.settings
        self._writing = trio.CapacityLimiter(options.workers)
        self._backlog: dict[PendingReply, MailboxProgress] = {}
        self._settled = trio.Event()
        self._cursor_lags = trio.Event()
        self._finished = trio.Event()
        self._saving = trio.Lock()
        self._intake = trio.CancelScope()
        self._grace = trio.CancelScope(shield=True)
        self._working: set[trio.Event] = set()
        self._handlers: set[trio.CancelScope] = set()
        self._scope = trio.CancelScope()
        self._pid = os.getpid()
        self._may_miss_withdrawals = True
        self._asking_node = trio.Lock()
        self._has_died = False
        self._is_stopping = False

    async def run(self) -> None:
        """Serve until cancelled or stopped. *Errors*: NotJoined; a handler's SystemExit or KeyboardInterrupt."""
        atexit.register(self._save_at_exit)
        try:
            with self._scope:
                await self._serve()
        except BaseExceptionGroup as group:  # callers expect the error itself
            _, errors = group.split(trio.Cancelled)
            if errors is None:
                raise
            raise _first_error(errors) from None
        finally:
            self._watch.close()
            await self._save_at_end()
            atexit.unregister(self._save_at_exit)

    def stop(self) -> None:
        """Make :meth:`run` return. As after a cancellation, running handlers get ``STOP_S`` to return first."""
        self._scope.cancel()

    def drain(self) -> None:
        """Begin no more requests, and make :meth:`run` return once the running ones are finished."""
        self._intake.cancel()

    def note_death(self) -> None:
        """Note that the program is dying, so that the running requests stay recorded as running."""
        self._has_died = True
        self._grace.cancel()

    async def _serve(self) -> None:
        async with trio.open_nursery() as sending:
            self._sender = ReplySender(
                sending, self._submit, self._disk, self._settings.human_inbox, self._note_settled
            )
            sending.start_soon(self._remove_settled)
            sending.start_soon(self._move_cursors)
            sending.start_soon(self._sync_ends)
            async with trio.open_nursery() as self._tasks:
                try:
                    with self._intake:
                        await self._resume()
                        await self._read_requests()
                    await self._wait_for_workers()
                finally:
                    await self._end_handlers()
            sending.cancel_scope.cancel()

    async def _wait_for_workers(self) -> None:
        for finished in list(self._working):
            await finished.wait()

    async def _end_handlers(self) -> None:
        """Cancel the running handlers after ``STOP_S``, or at once after a death or another Ctrl-C."""
        self._tasks.cancel_scope.cancel()
        self._grace.deadline = trio.current_time() + interrupts.STOP_S
        try:
            with self._grace:
                await self._wait_for_workers()
        finally:
            for scope in self._handlers:
                scope.cancel()

    async def _resume(self) -> None:
        """Take up the work that an earlier run has left."""
        for reader in self._readers:
            await self._keep_trying(partial(self._recover, reader))
        left = await self._list_left()
        _count_death([begun.stretch for begun in left if begun.stretch.is_running])
        for begun in left:
            if begun.stretch.is_resumed:
                self._log_interrupted(begun)
            begun.progress.set_running(begun.stretch, is_running=False)
        suspects = [begun for begun in left if begun.stretch.is_suspect]
        others = [begun for begun in left if not begun.stretch.is_suspect]
        for begun in suspects + others:
            await self._free_workers.acquire()
            finished = self._start_work(begun._replace(refusal=self._choose_refusal(begun)))
            if self._repeat and begun.stretch.is_suspect:  # only a request that runs alone can be blamed for a death
                await finished.wait()
        await self._keep_trying(self._save)

    def _log_interrupted(self, begun: _Begun) -> None:
        about = describe(begun.request)
        text = quoted(begun.request.text)
        deaths = begun.stretch.step.deaths
        if not begun.stretch.is_suspect:
            log.warning("an earlier run has stopped during %s: %s", about, text)
        elif not self._repeat:
            log.warning("the service died during %s: %s", about, text)
        elif begun.stretch.is_running or deaths:
            count = f"death {deaths} of {MAX_DEATHS}" if deaths else "among others"
            log.warning("the service died during %s (%s): %s", about, count, text)

    def _choose_refusal(self, begun: _Begun) -> str:
        """Return the error reply to a request that an earlier run has left, or ``""`` if it may run."""
        if not begun.stretch.is_resumed:
            return ""
        if not self._repeat:
            return self._format_interrupted(begun)
        return GIVEN_UP if begun.stretch.step.deaths >= MAX_DEATHS else ""

    def _format_interrupted(self, begun: _Begun) -> str:
        name = begun.reader.key if begun.reader.is_registered else self._name
        return INTERRUPTED.format(name=name)

    async def _recover(self, reader: ServiceReader) -> None:
        """Read an earlier run's progress, finish the requests that have a stored result, and resend their replies."""
        stretches = await self._disk.run(reader.recover)
        replies = {}
        for name in await self._disk.run(reader.list_results):
            reply = await self._disk.run(partial(reader.recover_reply, name))  # one by one, since each job has a bound
            if reply is not None:
                reply.uncache()
                replies[name] = reply
        progress = MailboxProgress(stretches, answered=replies)
        self._progress[reader] = progress
        for stretch in progress.unfinished():
            stretch.reply = replies.get(name_result(stretch.step))
            if stretch.reply is not None:
                progress.finish(stretch)
        for reply in replies.values():
            self._backlog[reply] = progress
            self._sender.send_later(reply)

    async def _list_left(self) -> list[_Begun]:
        """Return the unfinished requests of all mailboxes, oldest first."""
        by_mailbox = []
        for reader, progress in self._progress.items():
            left = []
            for stretch in progress.unfinished():
                assert stretch.request is not None
                left.append(
                    _Begun(
                        await self._receive(stretch.request),
                        stretch,
                        progress,
                        reader,
                    )
                )
            by_mailbox.append(left)
        return list(merged(by_mailbox, lambda begun: begun.request.stored))

    async def _read_requests(self) -> None:
        while True:
            if not any(reader.has_more for reader in self._readers):
                await self._keep_trying(self._watch.wait)
            await self._keep_trying(partial(self._disk.run, self._read))
            while reader := find_oldest(self._readers):
                await self._accept(reader.queue.popleft(), reader)
            await self._keep_trying(self._save)

    def _read(self) -> None:
        for reader in self._readers:
            reader.read_ahead()

    async def _accept(self, part: Part, reader: ServiceReader) -> None:
        """Skip a message, or begin it as soon as a worker is free."""
        progress = self._progress[reader]
        if part.message is NO_MESSAGE or progress.has_result(part.seen):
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
        await self._free_workers.acquire()
        ending = None
        if _has_lapsed(message):  # it must not be recorded, or the next run could take it for an interrupted one
            ending = await self._check_time(message, reader, is_resumed=False)
        if ending is not None and not _choose_error(message, ending):
            self._free_workers.release()
            _log_ended(message)
            progress.skip(part.seen)
            return
        stretch = progress.add(message, part.seen)
        self._start_work(_Begun(message, stretch, progress, reader, ending=ending))

    def _start_work(self, begun: _Begun) -> trio.Event:
        """Give a request to a worker that the caller has acquired. Return an event that is set when it is finished."""
        finished = trio.Event()
        self._working.add(finished)
        will_run = begun.ending is None and not begun.refusal
        if will_run:  # here, so that requests which begin together share a sync
            begun.progress.set_running(begun.stretch, is_running=True)
        self._tasks.start_soon(self._use_worker, begun, finished)
        return finished

    @trio.lowlevel.enable_ki_protection  # Ctrl-C may interrupt the handler, but must not lose what it has returned
    async def _use_worker(self, begun: _Begun, finished: trio.Event) -> None:
        try:
            await self._work(begun)
        finally:
            self._working.remove(finished)
            finished.set()
        self._free_workers.release()

    async def _work(self, begun: _Begun) -> None:
        """Handle and answer one request. While its result can be neither filed nor synced, the worker stays busy."""
        while not await self._handle_unless_paused(begun):
            if not await self._wait_for_resume(begun):
                return
        reply = begun.stretch.reply
        if reply is not None:
            await self._write_result(reply)
            await self._sender.send(reply)
            if not reply.is_settled:
                self._backlog[reply] = begun.progress
        begun.progress.finish(begun.stretch)
        self._finished.set()
        await self._keep_trying(self._save)

    async def _handle_unless_paused(self, begun: _Begun) -> bool:
        try:
            await self._handle(begun)
        except ServicePausedError:
            return False
        return True

    async def _wait_for_resume(self, begun: _Begun) -> bool:
        """Record a request as waiting until the pause ends. Return False if a newer ``serve`` takes over meanwhile."""
        begun.progress.set_running(begun.stretch, is_running=False)
        await self._keep_trying(self._save)
        while await self._keep_trying(partial(self._disk.run, begun.reader.is_paused)):
            if self._intake.cancel_called:
                return False
            await trio.sleep(PAUSED_POLL_S)
        begun.progress.set_running(begun.stretch, is_running=True)
        return True

    async def _write_result(self, reply: PendingReply) -> None:
        """Try to store a result before anybody can see its reply. The next save makes up for a failure."""
        with trio.move_on_after(AT_ONCE_S, shield=True), suppress(SotbusError, OSError):
            await run_briefly(reply.write, self._writing)

    def _note_settled(self, reply: PendingReply) -> None:
        progress = self._backlog.pop(reply, None)
        if progress is not None:
            progress.due.add(reply)
            self._settled.set()

    async def _remove_settled(self) -> None:
        """Remove the results of the replies that were sent late."""
        while True:
            await self._settled.wait()
            self._settled = trio.Event()
            await self._keep_trying(self._save)

    async def _move_cursors(self) -> None:
        """Move each cursor that a save has left behind, unless a later save does so in time."""
        while True:
            await self._cursor_lags.wait()
            self._cursor_lags = trio.Event()
            lagging = [progress.cursor_at for progress in self._progress.values() if progress.finished() is not None]
            await trio.sleep_until(max(lagging, default=-math.inf))
            await self._keep_trying(self._save)

    async def _sync_ends(self) -> None:
        """Sync the record after the last request of a series, which a power loss would turn into an interrupted one."""
        while True:
            await self._finished.wait()
            self._finished = trio.Event()
            versions = {progress: progress.version for progress in self._progress.values()}
            await trio.sleep(END_SYNC_S)
            for progress, version in versions.items():
                progress.require_sync(version)
            await self._keep_trying(self._save)

    async def _handle(self, begun: _Begun) -> None:
        """Run the handler unless the request is given up or has ended, and set the reply to send, if any.

        *Errors*: ServicePausedError; the handler was not called.
        """
        if begun.refusal:
            await self._refuse(begun)
            return
        try:
            ending = begun.ending or await self._record_beginning(begun)
            await trio.lowlevel.checkpoint_if_cancelled()
        except BaseException:
            begun.progress.set_running(begun.stretch, is_running=False)  # so that the next run may begin it
            raise
        if ending is None:
            await self._call(begun)
        else:
            self._pass_over(begun, ending)

    async def _record_beginning(self, begun: _Begun) -> RequestEnding | None:
        """Sync the record of a running request. Then return how it has ended, or None if it may begin now."""
        await trio.lowlevel.checkpoint_if_cancelled()
        checked_at = 0.0

        def check() -> RequestEnding | None:
            nonlocal checked_at
            checked_at = system.elapsed_s()
            return begun.reader.check_beginning(begun.request, is_resumed=begun.stretch.is_resumed)

        ending = await self._keep_trying(partial(self._save_mailbox, begun.reader, begun.progress, check))
        is_behind = self._may_miss_withdrawals or self._asking_node.locked()
        if is_behind and begun.request.stored.deadline is not None:
            await self._wait_for_withdrawals()
            checked_at = -math.inf
        for _ in range(self._workers):  # each other handler may block this thread, and so outdate the check
            is_fresh = system.elapsed_s() - checked_at < HAND_OVER_S and not _has_lapsed(begun.request)
            if ending is not None or is_fresh:
                break
            ending = await self._keep_trying(partial(self._disk.run, check))
        return ending

    async def _wait_for_withdrawals(self) -> None:
        """Let the node store the withdrawals that it is behind with, as after a reboot or a full disk."""
        async with self._asking_node:
            if self._may_miss_withdrawals:
                self._may_miss_withdrawals = False
                with suppress(SotbusError):  # a service goes on without a node
                    await self._submit(EndWaitsRequest([]))

    async def _refuse(self, begun: _Begun) -> None:
        """Set the reply to an interrupted request that must not begin again."""
        request = begun.request
        if may_be_forgotten(request.stored) and await self._has_reply(request):
            return
        ending = await self._check_time(request, begun.reader, is_resumed=True)
        if ending is RequestEnding.SETTLED:  # the earlier run had recorded it, but not begun it
            self._pass_over(begun, ending)
        else:
            self._give_up(begun, begun.refusal, is_awaited=request.stored.is_question and ending is None)

    async def _has_reply(self, request: Message) -> bool:
        """Ask the node whether a request was answered. A power loss can undo the record of its end, but not that."""
        if not request.id:
            return False
        with suppress(SotbusError):
            receipt: ReceiptReport = await self._submit(MessageRequest(request.id))
            return receipt.state == ReceiptState.REPLIED
        return False

    def _pass_over(self, begun: _Begun, ending: RequestEnding) -> None:
        """Set the reply, if any, to a request whose time has ended."""
        request = begun.request
        if ending is RequestEnding.INTERRUPTED:
            self._give_up(begun, self._format_interrupted(begun), is_awaited=False)
            return
        _log_ended(request)
        if error := _choose_error(request, ending):
            self._answer(begun, make_result(request, error, error=True))

    async def _check_time(self, request: Message, reader: ServiceReader, *, is_resumed: bool) -> RequestEnding | None:
        if request.stored.deadline is None and not request.expired:
            return None
        check = partial(reader.check_time, request, is_resumed=is_resumed)
        return await self._keep_trying(partial(self._disk.run, check))

    async def _call(self, begun: _Begun) -> None:
        request = begun.request
        keep_late.set(partial(self._keep_late, begun))
        check_again.set(partial(_check_again, begun))
        self._unreplied.add(request.id)
        try:
            text = await self._call_shielded(request)
        except RequestEndedError as ended:
            self._pass_over(begun, ended.ending)
        except ServicePausedError:
            raise
        except NotBegunError:
            begun.progress.set_running(begun.stretch, is_running=False)
            await trio.sleep_forever()  # this task is cancelled, and the next run begins the request
        except HandlerAbandonedError:
            log.warning("stopping during %s: %s", describe(request), quoted(request.text))
            await trio.sleep_forever()  # this task is cancelled, and the request stays unfinished
        except Exception as error:
            log.exception("the handler failed on %s", describe(request))
            if not request.stored.is_question:  # a stop may have caused the error, and nobody would send it again
                await trio.lowlevel.checkpoint_if_cancelled()
            self._answer(begun, make_result(request, format_failure(request, error), error=True))
        except BaseException as fatal:
            self._grace.cancel()
            if is_death(fatal):
                log_exit(request)
                self.note_death()
            raise
        else:
            if text is not None or request.id in self._unreplied:  # otherwise the handler has replied by itself
                self._answer(begun, self._make_result(request, text))
        finally:
            self._unreplied.discard(request.id)

    async def _call_shielded(self, request: Message) -> str | None:
        """Call the handler so that only :meth:`_end_handlers` can cancel it. *Errors*: HandlerAbandonedError."""
        with trio.CancelScope(shield=True) as scope:
            self._handlers.add(scope)
            try:
                return await interrupts.defer_interrupts(call_handler(self._handler, request))
            except (NotBegunError, RequestEndedError, ServicePausedError):
                raise
            except Exception:
                if not scope.cancel_called:  # otherwise the error comes from its clean-up
                    raise
            finally:
                self._handlers.remove(scope)
        raise HandlerAbandonedError

    def _keep_late(self, begun: _Begun, text: str | None) -> None:
        """Store the result of a handler that has outlasted :meth:`run`, for the next run to send. This blocks."""
        result = self._make_result(begun.request, text)
        try:
            PendingReply(begun.reader.results, name_result(begun.stretch.step), result).sync()
        except OSError as error:
            log.warning("%s is finished, but will count as interrupted: %s", describe(begun.request), error)

    def _make_result(self, request: Message, text: str | None) -> StoredResult:
        """Build the result for what a handler has returned, which is an error if that cannot be sent."""
        try:
            check_reply(text, self._settings.max_text_bytes)
        except (TypeError, SotbusError) as error:
            log.error("the handler's reply to %s is invalid: %s", describe(request), error)
            why = format_invalid(error) if isinstance(error, SotbusError) else format_failure(request, error)
            return make_result(request, why, error=True)
        return make_result(request, text)

    def _give_up(self, begun: _Begun, text: str, *, is_awaited: bool) -> None:
        """Answer a request that has begun and will not be finished. The owner is told, unless its asker is."""
        request = begun.request
        log.error("gave up %s, which may have partly run: %s", describe(request), quoted(request.text))
        result = make_result(request, text, error=True)
        self._answer(begun, result._replace(report=format_report(request, text), is_awaited=is_awaited))

    def _answer(self, begun: _Begun, result: StoredResult) -> None:
        """Set a request's result. From now on, no stop of the service makes it run again."""
        if result.text is not None or result.report:
            begun.stretch.reply = PendingReply(begun.reader.results, name_result(begun.stretch.step), result)

    async def _save(self) -> None:
        """Bring each mailbox's record and cursor up to date. *Errors*: SotbusError, OSError."""
        for reader, progress in self._progress.items():
            if _is_unsaved(progress):
                await self._save_mailbox(reader, progress)

    @trio.lowlevel.enable_ki_protection  # the last save, after Ctrl-C, needs the lock too
    async def _save_mailbox(
        self, reader: ServiceReader, progress: MailboxProgress, check: Callable[[], RequestEnding | None] | None = None
    ) -> RequestEnding | None:
        """Save one mailbox's progress. Then return the result of ``check``, which shares the thread hop."""

        def save() -> RequestEnding | None:
            reader.save(steps, finished, replies, syncs=syncs)
            return check() if check else None

        async with self._saving:
            if check is None and not _is_unsaved(progress):  # another task has saved it meanwhile
                return None
            version = progress.version
            finished = _find_due_position(progress)
            steps = progress.steps(is_stopping=self._is_stopping) if version != progress.recorded else []
            syncs = progress.needs_sync
            replies = progress.due
            progress.due = set()
            try:
                ending = await self._disk.run(save)
            except BaseException:
                progress.due |= replies
                raise
            progress.recorded = version
            if syncs:
                progress.synced = version
            if finished is not None:
                progress.trim(finished)
                progress.cursor_at = trio.current_time() + CURSOR_S
            if progress.finished() is not None:
                self._cursor_lags.set()
            return ending

    async def _keep_trying(self, step: Callable[[], Awaitable[T]]) -> T:
        """Repeat a step on the mailboxes until it succeeds, and log its first failure. *Errors*: NotJoined."""
        is_logged = False
        while True:
            try:
                return await step()
            except NotJoined:
                raise
            except (SotbusError, OSError) as error:
                if not is_logged:
                    log.warning("the service is waiting for its mailbox: %s", error)
                is_logged = True
            await trio.sleep(DISK_RETRY_S)
            self._may_miss_withdrawals = True

    def _note_stop(self) -> None:
        """Note that the handlers are being stopped on purpose, unless the program is dying."""
        self._is_stopping = not self._has_died
        for progress in self._progress.values():
            for stretch in progress.unfinished():
                progress.version += 1
                if stretch.reply is not None:  # an exit has interrupted its sending
                    progress.finish(stretch)

    async def _save_at_end(self) -> None:
        self._note_stop()
        for progress in self._progress.values():
            progress.cursor_at = -math.inf
            progress.require_sync(progress.version)
        try:
            with trio.CancelScope(shield=True):
                await self._save()
        except (SotbusError, OSError) as error:
            log.warning("finished requests will count as interrupted: %s", error)

    def _save_at_exit(self) -> None:
        """Record a stop if the program exits without ending :meth:`run`, which may be in a daemon thread."""
        if os.getpid() != self._pid:
            return
        self._note_stop()
        try:
            for reader, progress in self._progress.items():
                reader.save(progress.steps(is_stopping=self._is_stopping), None, list(progress.due))
        except (SotbusError, OSError) as error:
            log.warning("this exit will count as a death of the service: %s", error)


def _is_unsaved(progress: MailboxProgress) -> bool:
    is_unrecorded = progress.version != progress.recorded or progress.needs_sync
    return is_unrecorded or bool(progress.due) or _find_due_position(progress) is not None


def _find_due_position(progress: MailboxProgress) -> Snapshot | None:
    """Return the position to which a mailbox's cursor must be moved now, if any."""
    return progress.finished() if trio.current_time() >= progress.cursor_at else None


def _first_error(error: BaseException) -> BaseException:
    """Unwrap the two groups in which the service's nurseries raise a task's exception."""
    for _ in range(2):
        if isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
    return error


def _count_death(running: Sequence[Stretch]) -> None:
    """Suspect the requests that were running when the service died, and blame one that was running alone."""
    for stretch in running:
        stretch.is_suspect = True
    if len(running) == 1:
        running[0].step.deaths += 1


def _check_again(begun: _Begun) -> None:
    ending = begun.reader.check_beginning(begun.request, is_resumed=begun.stretch.is_resumed)
    if ending is not None:
        raise RequestEndedError(ending)


def _has_lapsed(request: Message) -> bool:
    """Guess without I/O whether a request's time has run out."""
    deadline = request.stored.deadline
    return request.expired if deadline is None else deadline.left_s() <= 0


def _choose_error(request: Message, ending: RequestEnding) -> str:
    """Return the reply to a request that has ended before this run began it, or ``""`` if nobody needs one."""
    if not request.stored.is_question:
        return ""
    is_awaited = bool(request.stored.expiry)  # without an expiry, the asker's wait has ended too
    return NOT_RUN if is_awaited and ending is RequestEnding.NOT_BEGUN else ""


def _log_ended(request: Message) -> None:
    _log_skipped("an expired request" if request.stored.expiry else "a withdrawn question", request)


def _log_skipped(kind: str, message: Message) -> None:
    log.warning("skipped %s, %s: %s", kind, describe(message), quoted(message.text))
