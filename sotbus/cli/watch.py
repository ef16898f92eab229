"""``sotbus watch``: a mailbox followed live, without a trace."""

from __future__ import annotations

import os
import select
import stat
import sys
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import trio

from sotbus.bus.mail import BUSY_PAUSE_S
from sotbus.bus.workers import Follower
from sotbus.cli import messages, options, output
from sotbus.cli.main import open_client
from sotbus.cli.watchdog import watchdog
from sotbus.comm.own_mail import merged_lines
from sotbus.errors import InboxBusy
from sotbus.runtime.mount_limits import DISK_S, Worker, limiter_of
from sotbus.runtime.watch import MailWatch, Watches
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.comm.client import Client
    from sotbus.comm.own_mail import Mailbox
    from sotbus.machine.box import Box

T = TypeVar("T")

READER_CHECK_S = 1.0
"""How often a pipe is asked whether somebody still reads it, while there is nothing to print."""

SILENT_S = 10.0
"""How long one read may take before a note says that the file system does not respond."""


def run_watch(words: list[str], box: Box | None) -> int:
    made = options.parser(
        "watch",
        "Follow a mailbox live: print each message as it is filed. Nothing is changed by it: the cursor stays where it "
        "is, so the next poll shows the same messages, and a session is not kept live.",
        "  sotbus watch               this session's mail from now on\n"
        "  sotbus watch --unread      the messages that a poll would show, then those that come\n"
        "  sotbus watch @api-vm       another session's\n"
        "  sotbus watch --json | jq --unbuffered .msg\n\n"
        "exit status: 130 interrupted (Ctrl-C), 1 not joined, no such handle, or nobody reads the output any more",
    )
    made.add_argument("handle", nargs="?", help="whose mail; this session's by default")
    made.add_argument("--unread", action="store_true", help="begin with what the next poll would show")
    options.add_form(made)
    given = options.parse(made, words)
    client = open_client(box)
    boxes = messages.named_mailboxes(client, given.handle, waits=True)
    boxes.check(output.err, has_mail=True)
    watchdog.stop()  # this thread makes no more calls into the file system, so Ctrl-C works
    trio.run(partial(_print, boxes, unread=given.unread, raw=given.raw, as_json=given.json))
    return 0


async def _print(boxes: Sequence[Mailbox], *, unread: bool, raw: bool, as_json: bool) -> None:
    """*Errors*: as :func:`follow`'s; OSError where nothing can be printed."""

    def show(line: bytes) -> None:
        value = message.parse(line)
        if value is not None:
            output.out(messages.as_json(line) if as_json else messages.as_text(value, raw))
            output.flush()

    client = boxes[0].client
    worker = await worker_of(client)
    trio.lowlevel.spawn_system_task(report_silence, client, worker)  # ends with the run
    await follow(boxes, show, unread=unread, idle=_check_reader, worker=worker)


async def worker_of(client: Client) -> Worker:
    """The worker that reads the mailbox. *Errors*: OSError."""
    grace_s = client.settings.inbox_read_wait_s + DISK_S
    return Worker(await limiter_of(client.folder.root), grace_s, reads=True)


async def report_silence(client: Client, worker: Worker) -> None:
    """Print a note when a read hangs, and when reads work again; never returns."""
    bound_s = max(SILENT_S, client.settings.inbox_read_wait_s + DISK_S)
    begun, since, is_silent = 0, trio.current_time(), False
    while True:
        await trio.sleep(READER_CHECK_S)
        now = trio.current_time()
        if not worker.busy or worker.begun != begun:
            begun, since = worker.begun, now
            if is_silent:
                client.notify(f"note: the file system of {client.folder.root} answers again")
            is_silent = False
        elif not is_silent and now >= since + bound_s:
            client.notify(
                f"note: the file system of {client.folder.root} has not answered for {bound_s:g}s; waiting for it"
            )
            is_silent = True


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
    watch = Watches([MailWatch(box.client.folder, box.key, box.client.box, worker) for box in boxes])
    try:
        while True:
            with trio.move_on_after(READER_CHECK_S) as pause:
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


def _check_reader() -> None:
    """Notice that nobody reads the pipe any more before there is something to print. *Errors*: BrokenPipeError."""
    try:
        fd = sys.stdout.fileno()
        piped = stat.S_ISFIFO(os.fstat(fd).st_mode)
    except (OSError, ValueError, AttributeError):
        return
    if piped:
        asked = select.poll()
        asked.register(fd, 0)
        if any(event & select.POLLERR for _, event in asked.poll(0)):
            raise BrokenPipeError
