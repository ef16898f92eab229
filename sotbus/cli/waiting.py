"""``sotbus poll --wait``: until there is a message to show."""

from __future__ import annotations

import math
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.bus.bus import HEARTBEAT_S
from sotbus.bus.workers import Reader, keep_live
from sotbus.cli.main import LOCK_WAITS
from sotbus.cli.watch import read_when_free
from sotbus.cli.watchdog import watchdog
from sotbus.runtime.mount_limits import DISK_S, Worker, limiter_of
from sotbus.runtime.watch import MailWatch, Watches

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.comm.own_mail import Mailbox
    from sotbus.comm.snapshot import Snapshot


def first_mail(boxes: Sequence[Mailbox], wait_s: float) -> list[Snapshot] | None:
    """Wait for a message that a poll would show, and return what was in each mailbox then; the cursors stay.

    The handle is kept live meanwhile, so that mail can reach it.

    :param wait_s: the longest wait, in seconds; may be infinite. After it, the result is None.

    *Errors*: NotJoined where the session has another handle by now; MountHung.
    """
    watchdog.stop()  # it would take the wait for a hung file system; the work below has deadlines of its own
    client = boxes[0].client
    seen = trio.run(partial(wait_for_mail, boxes, wait_s))
    watchdog.start(LOCK_WAITS["poll"])
    watchdog.bound(client.settings, client.folder.root)
    return seen


async def wait_for_mail(boxes: Sequence[Mailbox], wait_s: float = math.inf) -> list[Snapshot] | None:
    """As :func:`first_mail`. *Cancellation*: leaves nothing behind."""
    client, handle = boxes[0].client, boxes[0].owner
    with trio.move_on_after(wait_s):
        settings = client.settings
        longest_s = max(settings.inbox_read_wait_s, settings.touch_wait_s)
        limiter = await limiter_of(client.folder.root)
        worker = Worker(limiter, longest_s + DISK_S, longest_s + settings.mount_wait_s)
        readers = [Reader(box, handle if box is boxes[0] else None) for box in boxes]
        watch = Watches([MailWatch(box.client.folder, box.key, client.box, worker) for box in boxes])
        try:
            while True:
                if handle is not None:
                    await worker.run(partial(keep_live, client, handle))
                with trio.move_on_after(HEARTBEAT_S):
                    while True:
                        await watch.wait()
                        read = [await read_when_free(worker, client, one.key, one.read) for one in readers]
                        if any(messages for _, messages in read):
                            return [seen for seen, _ in read]
        finally:
            watch.close()
    return None
