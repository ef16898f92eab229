"""Waiting for mail: an iterator over a session's mailboxes, and a follower that leaves their cursors alone."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, TypeVar

import trio

from sotbus.bus.workers import Follower
from sotbus.comm.own_mail import merged, merged_lines
from sotbus.errors import InboxBusy
from sotbus.runtime.mount_limits import DISK_S, Worker, limiter_of
from sotbus.runtime.watch import MailWatch

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.bus.values import Message, Replies
    from sotbus.bus.workers import Reader
    from sotbus.comm.client import Client
    from sotbus.comm.own_mail import Mailbox

T = TypeVar("T")

IDLE_S = 1.0
"""How often :func:`follow` calls ``idle`` while no mail comes."""

BUSY_PAUSE_S = 0.2
"""Pause before reading an inbox again whose lock was held past its bound; a release makes no event to wait for."""


class Mail:
    """The asynchronous iterator of :meth:`Bus.messages`; for one task at a time. It ends when its bus is closed."""

    def __init__(
        self,
        bus: Replies,
        readers: Sequence[Reader],
        worker: Worker,
        watch: MailWatch,
        used: Callable[[], None],
        wait_s: float,
    ) -> None:
        self._bus = bus
        self._readers = readers
        self._worker = worker
        self._watch = watch
        self._used = used
        self._wait_s = wait_s

    def __aiter__(self) -> Mail:
        return self

    async def __anext__(self) -> Message:
        deadline, first = trio.current_time() + self._wait_s, self._readers[0]
        while not self._watch.closed:
            try:
                await self._worker.run(self._step)  # once even if no time is left
            except InboxBusy:
                with trio.move_on_at(deadline):
                    await read_when_free(self._worker, first.client, first.key, self._step)
            if ready := [[reader] for reader in self._readers if reader.queue]:
                reader = next(merged(ready, lambda one: one.queue[0].message.raw))
                reader.shown = reader.queue.popleft()
                self._used()
                return replace(reader.shown.message, bus=self._bus)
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
        """End the iteration; the message that is being handled will come again."""
        self._watch.close()


async def worker_of(client: Client) -> Worker:
    """The worker that reads the mailbox. *Errors*: OSError."""
    grace_s = client.settings.inbox_read_wait_s + DISK_S
    return Worker(await limiter_of(client.folder.root), grace_s, reads=True)


async def follow(
    boxes: Sequence[Mailbox],
    show: Callable[[bytes], None],
    *,
    unread: bool = False,
    idle: Callable[[], None] = lambda: None,
    worker: Worker | None = None,
) -> None:
    """Hand each stored line of these mailboxes to ``show`` as it is filed; never returns.

    :param unread: begin with the lines after the cursor; else with those that are filed from now on.
    :param idle: called about every second while nothing comes.
    :param worker: reads the mailbox; a new one by default.

    *Errors*: SotbusError where the inbox cannot be read; whatever ``show`` and ``idle`` raise.
    *Cancellation*: leaves nothing behind.
    """
    worker = worker or await worker_of(boxes[0].client)
    followers = [Follower(box.client, box.key, unread=unread, is_ours=box.is_ours) for box in boxes]
    watch = MailWatch(boxes, worker)
    try:
        while True:
            with trio.move_on_after(IDLE_S) as pause:
                await watch.wait()
            if pause.cancelled_caught:
                idle()
                continue
            new = [await read_when_free(worker, one.client, one.handle, one.lines) for one in followers]
            for line in merged_lines(new):
                show(line)
    finally:
        watch.close()


async def read_when_free(worker: Worker, client: Client, handle: str, read: Callable[[], T]) -> T:
    """What ``read`` returns in its thread; tried again for as long as the inbox is being written."""
    is_noted = False
    while True:
        try:
            return await worker.run(read)
        except InboxBusy:
            if not is_noted:
                client.notify(f"note: the inbox of @{handle} is being written; waiting for its lock")
            is_noted = True
            await trio.sleep(BUSY_PAUSE_S)
