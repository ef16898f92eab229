"""Two ways to wait for mail.

:class:`Mail` iterates over a session's messages and marks them as read. :func:`follow` marks nothing as read.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, TypeVar

import trio

from sotbus.bus.blocking import Follower
from sotbus.client.session.mail import merged, merged_lines
from sotbus.client.watch import MailWatch
from sotbus.errors import InboxBusy
from sotbus.machine.threads import DISK_S, Worker, mount_limiter

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from sotbus.bus.blocking import MailboxReader
    from sotbus.bus.values import Message
    from sotbus.client.session.client import Client
    from sotbus.client.session.mail import SessionMailbox

T = TypeVar("T")
R = TypeVar("R", bound="MailboxReader")

IDLE_S = 1.0
"""Seconds between two calls of the ``find_more`` callback of :func:`follow`."""

BUSY_PAUSE_S = 0.2
"""Seconds to sleep before retrying an inbox whose lock timed out. Polling is needed: a lock's release has no event."""

SHARED_ITERATOR = (
    "another task or thread is already waiting on this iterator; to handle messages concurrently, "
    "use bus.serve(handler, workers=N)"
)


class Mail:
    """The asynchronous iterator of :meth:`Bus.messages`; for one task at a time. It ends when its bus is closed.

    :param receive: turns a stored message into the one that the program gets.
    """

    def __init__(
        self,
        readers: Sequence[MailboxReader],
        worker: Worker,
        watch: MailWatch,
        receive: Callable[[Message], Awaitable[Message]],
        wait_s: float,
    ) -> None:
        self._readers = readers
        self._worker = worker
        self._watch = watch
        self._receive = receive
        self._wait_s = wait_s
        self._is_waiting = False

    def __aiter__(self) -> Mail:
        return self

    async def __anext__(self) -> Message:
        if self._is_waiting:
            raise RuntimeError(SHARED_ITERATOR)
        self._is_waiting = True
        try:
            return await self._next()
        finally:
            self._is_waiting = False

    async def _next(self) -> Message:
        deadline, first = trio.current_time() + self._wait_s, self._readers[0]
        while not self._watch.closed:
            try:
                await self._worker.run(self._step)  # read at least once, even if the time is up
            except InboxBusy:
                with trio.move_on_at(deadline):
                    await read_when_free(self._worker, first.client, first.key, self._step)
            if reader := find_oldest(self._readers):
                message = await self._receive(reader.queue[0].message)
                reader.shown = reader.queue.popleft()
                return message
            if trio.current_time() >= deadline:
                break
            with trio.move_on_at(deadline), suppress(trio.ClosedResourceError):
                await self._watch.wait()
        raise StopAsyncIteration

    async def confirm(self) -> None:
        """Mark the message that was returned last as read, as asking for the next one would. *Errors*: SotbusError."""
        for reader in self._readers:
            if reader.shown is not None:
                await self._worker.run(reader.confirm)

    def _step(self) -> None:
        for reader in self._readers:
            reader.step()

    def close(self) -> None:
        """End the iteration. A message that was not yet marked as read stays unread, and will be returned again."""
        self._watch.close()


def find_oldest(readers: Sequence[R]) -> R | None:
    """Return the reader whose queue begins with the oldest message, or None if all queues are empty."""
    ready = [[reader] for reader in readers if reader.queue]
    return next(merged(ready, lambda reader: reader.queue[0].message.stored), None)


async def get_worker(client: Client) -> Worker:
    """Create the worker that runs blocking reads of a client's mailboxes in a thread. *Errors*: OSError."""
    grace_s = client.settings.inbox_read_wait_s + DISK_S
    return Worker(await mount_limiter(client.folder.root), grace_s, reads=True)


async def follow(
    boxes: Sequence[SessionMailbox],
    show: Callable[[bytes], None],
    *,
    unread: bool = False,
    worker: Worker | None = None,
    find_more: Callable[[], Awaitable[Sequence[SessionMailbox]]] | None = None,
) -> None:
    """Call ``show`` with each line that arrives in these mailboxes, until cancelled. Nothing is marked as read.

    :param unread: start with the unread lines, rather than with the next one to arrive.
    :param worker: reads the mailboxes; a new one by default.
    :param find_more: called about once a second. The mailboxes that it adds are followed from their unread lines on.

    *Errors*: SotbusError if an inbox cannot be read; whatever ``show`` raises.
    *Cancellation*: stops watching the mailboxes, which are unchanged.
    """
    worker = worker or await get_worker(boxes[0].client)
    followers = [
        Follower(box.client, box.key, unread=unread, is_ours=box.is_ours, is_paused=box.holds_back) for box in boxes
    ]
    watch = MailWatch(boxes, worker)
    look_at = trio.current_time() + IDLE_S
    try:
        while True:
            if find_more is not None and trio.current_time() >= look_at:
                paths = {box.path for box in boxes}
                if more := [box for box in await find_more() if box.path not in paths]:
                    boxes = [*boxes, *more]
                    followers += [Follower(box.client, box.key, unread=True) for box in more]
                    watch.close()
                    watch = MailWatch(boxes, worker)
                look_at = trio.current_time() + IDLE_S
            with trio.move_on_after(IDLE_S) as pause:
                await watch.wait()
            if pause.cancelled_caught:
                continue
            new = [
                await read_when_free(worker, follower.client, follower.handle, follower.lines) for follower in followers
            ]
            for line in merged_lines(new):
                show(line)
    finally:
        watch.close()


async def read_when_free(worker: Worker, client: Client, handle: str, read: Callable[[], T]) -> T:
    """Run ``read`` in the worker and return its result, retrying for as long as a writer holds the inbox's lock."""
    is_noted = False
    while True:
        try:
            return await worker.run(read)
        except InboxBusy:
            if not is_noted:
                client.notify(f"note: the inbox of @{handle} is being written; waiting for its lock")
            is_noted = True
            await trio.sleep(BUSY_PAUSE_S)
