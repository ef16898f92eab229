"""Storage for sessions of ``sotbus top`` that ended with unread mail, so that the next run can resume them.

Each session is saved as a file whose name is the ID and whose content is the handle. The ID usually follows from the
handle. If the saved one differs, its mailbox is read too (``Record.former``).
"""

from __future__ import annotations

from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from sotbus.client.session.mail import mailboxes
from sotbus.client.session.record import OwnRecordEditor, Records, load_own_record, own_record_path
from sotbus.errors import SotbusError
from sotbus.folder.folder import make_folders, remove_quietly, replace_file
from sotbus.plugin.defaults import shared_files
from sotbus.wire.address import UUID

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.client.session.client import Client


def remember(client: Client, handle: str) -> None:
    """Save the session's ID and handle for the next run of ``sotbus top``, if it has unread mail. *Errors*: OSError."""
    with suppress(SotbusError):  # mail that cannot be counted may be unread
        _, unread = mailboxes(client, handle).totals(client.notify)
        if not unread:
            return
    record = load_own_record(client)
    if instance := record.former or record.instance:
        make_folders(str(_folder(client)))
        replace_file(str(_folder(client) / instance), handle.encode())


def remembered(client: Client) -> dict[str, str]:
    """Return the sessions that earlier runs of ``sotbus top`` left with unread mail, as a map from ID to handle."""
    found = {}
    for path in sorted(_folder(client).glob("*")):
        with suppress(OSError, ValueError):
            if UUID.fullmatch(path.name):
                found[path.name] = shared_files.read(str(path)).decode()
    return found


@contextmanager
def resuming(client: Client, instance: str) -> Iterator[None]:
    """Make ``client`` read the mail of ``instance``, the session ID that an earlier ``sotbus top`` saved.

    The caller joins the bus inside the ``with`` block. If the block succeeds, the session has been resumed, so the file
    in which it was saved is deleted. If the block raises, that file is kept for a later run.

    *Errors*: OSError.
    """
    with OwnRecordEditor(client) as record:
        record.instance = instance
        record.conversation = client.session.program_id
    try:
        yield
    except BaseException:
        remove_quietly(own_record_path(client))
        raise
    remove_quietly(str(_folder(client) / instance))


def _folder(client: Client) -> Path:
    return Path(Records(client.folder, client.box).root, "top")
