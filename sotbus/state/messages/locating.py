"""The places at which the feed must look for an ID or a thread: what the index lists, and all that it has not read."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.bus.feed.mailbox_files import MailFolder
from sotbus.errors import SotbusError
from sotbus.wire.history import MailboxPart, MailboxParts
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from sotbus.state.messages.index import MessageIndex

MAX_PARTS, MAX_OFFSETS = 2000, 20_000
"""Maximum numbers of mailboxes and of lines in a result, which has to fit in one response."""


def locate(index: MessageIndex, endings: Sequence[str]) -> MailboxParts:
    """Return the places of the messages whose ID or thread has one of these endings. This blocks.

    It does not update the index, so it never waits for that.
    """
    with suppress(SotbusError):  # the caller reads all files, and reports what is wrong with them
        parts = list(_list_parts(index, endings))
        is_small = len(parts) <= MAX_PARTS and sum(len(part.offsets) for part in parts) <= MAX_OFFSETS
        if is_small and all(part.stem.isascii() for part in parts):
            return MailboxParts(parts=parts)
    return MailboxParts(parts=None)


def _list_parts(index: MessageIndex, endings: Sequence[str]) -> Iterator[MailboxPart]:
    progress, offsets = index.find_offsets(endings, MAX_OFFSETS + 1)
    for kind, client in index.clients.items():
        for stem, status in MailFolder(kind, client).scan():
            path = client.folder.inbox(stem)
            read = progress.get(path)
            if read is None or kind == RecipientKind.SUBAGENT:  # a subagent's rows do not name their file
                yield MailboxPart(kind=kind, stem=stem)
                continue
            is_current = (read.inode, read.end, read.written_ns) == (status.st_ino, status.st_size, status.st_mtime_ns)
            if path in offsets or not is_current:
                found = offsets.get(path, [])
                yield MailboxPart(kind=kind, stem=stem, offsets=found, end=read.end, checksum=read.checksum)
