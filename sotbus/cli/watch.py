"""Waiting for new mail without marking it as read, for ``sotbus watch`` and ``sotbus poll --wait``."""

from __future__ import annotations

import math
from argparse import Namespace
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.bus.blocking import MailboxReader, keep_live
from sotbus.bus.bus import HEARTBEAT_S
from sotbus.bus.mail import IDLE_S, follow, get_worker, read_when_free
from sotbus.cli import arguments, feed_hints, messages, output
from sotbus.cli.context import open_caller
from sotbus.cli.orphan import exit_if_orphaned
from sotbus.cli.watchdog import watchdog
from sotbus.client.session.client import Client
from sotbus.client.session.foreground import Foreground
from sotbus.client.session.mail import SessionMailbox
from sotbus.client.watch import MailWatch
from sotbus.errors import GateRefused, NotJoined
from sotbus.folder.mailbox.reader import Snapshot
from sotbus.machine.threads import DISK_S, Worker, mount_limiter
from sotbus.plugin.pinned_code import pin_code
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from sotbus.cli.parser import Parser
    from sotbus.cli.reading import MailView

SILENT_S = 10.0
"""How long one read may take before a note says that the file system does not respond."""

REMEMBERED = 1000
"""The number of printed messages that are not printed again when the node passes them on to a new conversation."""


def declare_watch(parser: Parser) -> None:
    parser.describe(
        "Print each message as it is filed. Messages are not marked as read, so the next poll shows them too. "
        "Watching does not keep the session live.",
        "  sotbus watch               follow this session's mail\n"
        "  sotbus watch --unread      show the pending messages first\n"
        "  sotbus watch api-vm        follow another session's mail\n"
        "  sotbus watch --json | jq --unbuffered .msg\n\n"
        "exit status: 1 not joined, no such handle, refused or output closed, 130 interrupted (Ctrl-C)",
    )
    parser.add("handle", arguments.NAMED_HELP, "handle", nargs="?", metavar="NAME")
    parser.flag("--unread", "first show the messages that the next poll would show")
    arguments.add_form(parser)


def run_watch(given: Namespace) -> int:
    from sotbus.cli.reading import MailView  # slow to import, and "poll --wait" does not need it

    view = MailView(open_caller())
    try:
        boxes = view.find_scope(given.handle, waits=True).polled
    except NotJoined as error:
        if not isinstance(error, GateRefused):
            feed_hints.add_feed_hint(view.client, error, "--follow")
        raise
    boxes.check(output.err, has_mail=True)
    foreground = Foreground(view.client, follows=True)
    watchdog.stop()  # this thread makes no more calls into the file system, so Ctrl-C works
    pin_code()
    with exit_if_orphaned(foreground):
        trio.run(_print, view, boxes, given, foreground)
    return 0


async def _print(view: MailView, boxes: Sequence[SessionMailbox], given: Namespace, foreground: Foreground) -> None:
    """Print messages as they arrive. *Errors*: those of :func:`follow`; OSError if printing fails."""
    from sotbus.bus.feed.scope import list_followed_mailboxes

    client = view.client
    worker = await get_worker(client)
    trio.lowlevel.spawn_system_task(report_silence, client, worker)  # ends with the run
    find_followed = partial(list_followed_mailboxes, client, set())
    is_own = given.handle is None and not (client.as_person or client.session.subagent)
    if is_own:  # the usual ID mailbox would ask for a restart after a change of ID
        followed = {box.path: box for box in await worker.run(find_followed)}
        boxes = [followed.get(box.path, box) for box in boxes]
    foreground.guard(boxes)
    shown: deque[str] = deque(maxlen=REMEMBERED)

    def show(line: bytes) -> None:
        stored = StoredMessage.parse(line)
        if stored is None:
            return
        if stored.has_fields:
            if stored.is_passed_on and stored.filing_id in shown:
                return
            shown.append(stored.filing_id)
        output.out(messages.as_json(line) if given.json else view.format(stored, raw=given.raw))
        output.flush()

    async def find_more() -> Sequence[SessionMailbox]:
        """Look for the mailboxes of the caller's next conversation, or of the name's next holder."""
        if is_own:
            return await worker.run(find_followed)
        if given.handle is None or given.handle.startswith("@") or boxes[0].is_service:
            return []
        return await worker.run(partial(view.list_holders_mailboxes, boxes[0].owner or given.handle))

    await follow(boxes, show, unread=given.unread, worker=worker, find_more=find_more)


async def report_silence(client: Client, worker: Worker) -> None:
    """Print a note when a mailbox read hangs, and another when the file system responds again. This never returns."""
    bound_s = max(SILENT_S, client.settings.inbox_read_wait_s + DISK_S)
    begun, since, is_silent = 0, trio.current_time(), False
    while True:
        await trio.sleep(IDLE_S)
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


def first_mail(boxes: Sequence[SessionMailbox], wait_s: float) -> list[Snapshot] | None:
    """Wait until a new message arrives, and return a snapshot of each mailbox's new lines. Nothing is marked as read.

    The handle is kept live meanwhile, so that mail can reach it.

    :param wait_s: the timeout in seconds, which may be infinite. After a timeout the result is None.

    *Errors*: NotJoined if the session's handle changes meanwhile; MountHung.
    """
    # The watchdog would treat the wait for mail as a hung file system. The work below has its own deadlines.
    watchdog.stop()
    pin_code()
    client = boxes[0].client
    seen = trio.run(partial(wait_for_mail, boxes, wait_s))
    watchdog.start("inbox_read_wait_s")
    watchdog.bound(client.settings, client.folder.root)
    return seen


async def wait_for_mail(boxes: Sequence[SessionMailbox], wait_s: float = math.inf) -> list[Snapshot] | None:
    """Wait until a new message arrives. This is the asynchronous form of :func:`first_mail`.

    *Cancellation*: safe; the watch on the mailbox files is closed.
    """
    client, handle = boxes[0].client, boxes[0].owner
    with trio.move_on_after(wait_s):
        settings = client.settings
        longest_s = max(settings.inbox_read_wait_s, settings.touch_wait_s)
        limiter = await mount_limiter(client.folder.root)
        worker = Worker(limiter, longest_s + DISK_S, longest_s + settings.mount_wait_s)
        readers = [MailboxReader(box, handle if box is boxes[0] else None) for box in boxes]
        watch = MailWatch(boxes, worker)
        try:
            while True:
                if handle is not None:
                    await worker.run(partial(keep_live, client, handle))
                with trio.move_on_after(HEARTBEAT_S):
                    while True:
                        await watch.wait()
                        read = [await read_when_free(worker, client, reader.key, reader.look) for reader in readers]
                        if any(StoredMessage.parse(line) is not None for seen in read for line in seen.new_lines()):
                            return read
        finally:
            watch.close()
    return None
