"""Reading: what a poll shows and what counts as unread (sot-comm v1, The inbox)."""

from __future__ import annotations

from contextlib import ExitStack, contextmanager

from sotbus.comm import cursor, offset_hint
from sotbus.comm.folder import refresh_folder, replace_file
from sotbus.comm.inbox import Inbox
from sotbus.comm.lock.manager_record import reads_under_lock
from sotbus.comm.snapshot import Snapshot, snapshot_of
from sotbus.errors import FolderError, SotbusError
from sotbus.files import is_there, reason_of
from sotbus.wire import message, plain_lines

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from sotbus.comm.client import Client


@contextmanager
def locked_for_reading(client: Client, handle: str, warn: Callable[[str], None] | None) -> Iterator[None]:
    """Hold the shared inbox lock, where this box appends itself and there is an inbox.

    :param warn: takes the warning that the read goes on without a lock that fails; None makes that an error.

    *Errors*: :class:`InboxBusy` where the lock is held past ``settings.inbox_read_wait_s`` seconds; FolderError, also
    for an OSError of the caller's block.
    """
    folder = client.folder
    refresh_folder(folder.inboxes)
    with ExitStack() as held:
        try:
            there = is_there(folder.inbox(handle))
        except OSError as error:
            raise _unreadable(handle, error) from error
        try:
            manager = folder.own_manager or reads_under_lock(folder, client.box) if there else None
            if manager is not None:
                inbox = Inbox(folder, handle, manager)
                held.enter_context(inbox.locked_for_reading(client.settings.inbox_read_wait_s))
        except OSError as error:
            if warn is None:
                raise FolderError(f"the inbox lock for @{handle} failed: {reason_of(error)}") from error
            warn(
                f"WARNING: the inbox lock for @{handle} failed ({error.errno}: {error.strerror}) — reading without it; "
                "a line may show twice, none is lost"
            )
        try:
            yield
        except OSError as error:
            raise _unreadable(handle, error) from error


def _unreadable(handle: str, error: OSError) -> FolderError:
    return FolderError(f"the inbox of @{handle} cannot be read: {reason_of(error)}")


def look_at(client: Client, handle: str, warn: Callable[[str], None]) -> Snapshot:
    """Count and read an inbox from its cursor on. Parameter and *Errors* as of :func:`locked_for_reading`."""
    folder = client.folder
    with locked_for_reading(client, handle, warn):
        refresh_folder(folder.cursors)
        before = cursor.read(folder.cursor(handle))
        seen = snapshot_of(folder.inbox(handle), before, offset_hint.read(folder, handle))
    seen.cursor = before
    if seen.cut_back:
        client.notify(f"note: the last line read from @{handle}'s inbox was cut back; reading from the line before it")
    return seen


def advance(client: Client, handle: str, seen: Snapshot) -> None:
    """Move the cursor past a snapshot's lines. A poll does so after it has shown them.

    Without new lines only a cursor in the old timestamp form is replaced, which could hide later mail with an earlier
    stamp.

    *Errors*: :class:`SotbusError` where the cursor cannot be written: the lines show again at the next poll.
    """
    if not seen.has_lines and not (seen.cursor is not None and seen.cursor.stamp):
        return
    path = client.folder.cursor(handle)
    refresh_folder(client.folder.cursors)
    now = cursor.read(path)
    if now != seen.cursor and now.hash and (now.count or 0) > seen.total:
        return  # another poll of this handle read further meanwhile
    try:
        replace_file(path, cursor.written_form(seen.total, seen.last))
    except OSError as error:
        raise SotbusError(
            f"the cursor of @{handle} could not be written ({reason_of(error)}); these messages will show again"
        ) from error
    if seen.end >= offset_hint.WORTH_BYTES:
        offset_hint.write(client.folder, handle, seen.hint)


def unread(seen: Snapshot, handle: str) -> int:
    """How many of a snapshot's lines are unread mail for the handle. *Errors*: SotbusError."""
    return sum(plain_lines.count_unread(block, handle) for block in seen.blocks())


def waiting(client: Client, handle: str, *, pass_over: bool) -> list[str]:
    """The sender of each unread line in the mailbox that a join has taken; none where it cannot be read.

    :param pass_over: move the cursor past them. *Errors*: FolderError where that fails.
    """
    try:
        seen = look_at(client, handle, client.notify)
        if pass_over:
            advance(client, handle, seen)
    except SotbusError as error:
        if pass_over:
            raise FolderError(
                f"FAILED: @{handle} has joined, but the mail in its mailbox was not passed over: {error}",
                hint="run it again: sotbus join --fresh",
            ) from error
        return []
    found = (message.parse(line) for line in seen.lines if message.counts(line, handle))
    return [str(value.get("from", "")) for value in found if value is not None]


def unread_of(client: Client, handle: str) -> int | None:
    """How many unread lines are in a handle's mailbox, or None where they cannot be counted now."""
    try:
        return unread(look_at(client, handle, client.notify), handle)
    except SotbusError:
        return None
