"""The mail that a non-interactive run, such as one from cron, leaves for the next conversation.

The run takes its project's handle, under which mail may wait for a conversation that was closed. An inbox has only one
cursor, so while that mail is unread, the hooks mark nothing in the inbox as read, and never ask for a poll.
"""

from __future__ import annotations

import os
from itertools import islice
from typing import TYPE_CHECKING

from sotbus.client.session.record import Records, paths_in
from sotbus.folder.mailbox import reader
from sotbus.folder.mailbox.reader import Position, Snapshot, UnlockedMailbox

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.client.session.mail import SessionMailbox
    from sotbus.client.session.record import Record


def note_earlier_mail(client: Client, record: Record) -> None:
    """Note in the record of a run that has just joined which mail is not for it. *Errors*: SotbusError, OSError."""
    is_spawned = os.path.basename(client.session.own_path).startswith("spawn-")  # its task is filed before it starts
    if is_spawned or not record.handle:
        return
    with UnlockedMailbox(client.folder, record.handle) as mailbox:
        seen = mailbox.unread()
    if reader.unread(seen, record.handle) and not _resumes_last_reader(client, record):
        record.mail.earlier = {record.handle: seen.total}


def _resumes_last_reader(client: Client, record: Record) -> bool:
    """Check whether this conversation was the last to have its handle, apart from runs that left the mail."""
    stored = Records(client.folder, client.box)
    if not os.path.exists(stored.path_of_id(record.instance)):
        return False
    runs = filter(None, stored.read_each(paths_in(stored.by_id)))
    readers = [run for run in runs if record.handle in run.handles.values() and not run.leaves_mail]
    return bool(readers) and max(readers, key=lambda run: run.since).instance == record.instance


def without_earlier_mail(record: Record, box: SessionMailbox, seen: Snapshot) -> Snapshot:
    """Return the lines that the run may be told of. That is ``seen`` itself, unless earlier mail is still unread.

    The result then has no cursor, and also lacks the lines that were announced before. *Errors*: SotbusError.
    """
    earlier = record.mail.earlier.get(box.name, 0)
    if seen.offset >= earlier:
        return seen
    known = max(earlier, record.mail.told.get(box.name, 0))
    lines = islice(seen.each_line(), known - seen.offset, None)
    return Snapshot(Position(known, 0), b"".join(line + b"\n" for line in lines))
