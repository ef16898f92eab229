"""Sessions of ``sotbus top`` that ended with unread mail, for the next run to resume.

A reply goes to the ID that sent the question, so taking the same handle again would not show it. Each such session has
a file that is named after its ID and contains its handle.
"""

from __future__ import annotations

from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from sotbus.address import UUID
from sotbus.comm.folder import make_folders, read_file, remove_quietly, replace_file
from sotbus.comm.session.mail import mailboxes
from sotbus.comm.session.record import OwnRecordEditor, Records, load_own_record, own_record_path
from sotbus.errors import SotbusError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.comm.session.client import Client


def remember(client: Client, handle: str) -> None:
    """Keep the client's session for the next run, unless it has read all its mail. *Errors*: OSError."""
    with suppress(SotbusError):  # mail that cannot be counted may be unread
        _, unread = mailboxes(client, handle).totals(client.notify)
        if not unread:
            return
    if instance := load_own_record(client).instance:
        make_folders(str(_folder(client)))
        replace_file(str(_folder(client) / instance), handle.encode())


def remembered(client: Client) -> dict[str, str]:
    """Return the handle of each remembered session, by its ID."""
    found = {}
    for path in sorted(_folder(client).glob("*")):
        with suppress(OSError, ValueError):
            if UUID.fullmatch(path.name):
                found[path.name] = read_file(str(path)).decode()
    return found


@contextmanager
def resuming(client: Client, instance: str) -> Iterator[None]:
    """Give a remembered ID to the client's session, which joins in the block. It stays remembered if that fails.

    *Errors*: OSError.
    """
    with OwnRecordEditor(client) as record:
        record.instance = record.conversation = instance
    try:
        yield
    except BaseException:
        remove_quietly(own_record_path(client))
        raise
    remove_quietly(str(_folder(client) / instance))


def _folder(client: Client) -> Path:
    return Path(Records(client.folder, client.box).root, "top")
