"""The mailbox files of a box: listing them, and reading their lines without touching a cursor."""

from __future__ import annotations

import os
import zlib
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, NamedTuple

from sotbus.errors import FolderError
from sotbus.folder.folder import refresh_folder
from sotbus.folder.mailbox.blocks import (
    BACKWARD_BLOCK_BYTES,
    blocks_between,
    end_of_last_line,
    lines_backwards,
    read_block,
)
from sotbus.folder.mailbox.reader import locked_for_reading
from sotbus.machine.files import error_reason
from sotbus.plugin.defaults import shared_files
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from collections.abc import Iterator
    from contextlib import AbstractContextManager

    from sotbus.client.session.client import Client

SUFFIX = ".jsonl"

OTHER_CLOCK_S = 600
"""Seconds by which a file server's clock may be behind that of a box which writes to it."""

SIFTED_BYTES = 1 << 18
"""Size of a block for a sieve, which passes over it several times. It fits the processor's cache."""

CHECKED_BYTES = 1024
"""Number of bytes in a checksum. In a line from a node, they have the ID and the time stamp."""


class OpenMailbox(NamedTuple):
    """An open mailbox file. Its lines up to the offset ``end`` are complete, and never change."""

    fd: int
    end: int
    status: os.stat_result


def messages_backwards(fd: int, end: int, start: int = 0) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and text of each line between two offsets that is not blank, from the last to the first."""
    while end > start:
        for offset, line in lines_backwards(fd, start, end):
            if not line:
                end = _skip_blanks(fd, offset)
                break
            yield offset, line
        else:
            return


def blocks_backwards(fd: int, end: int, start: int = 0) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and text of blocks of complete lines between two line boundaries, from the last to the first."""
    while end > start:
        begin = max(start, end_of_last_line(fd, max(start, end - SIFTED_BYTES)))
        yield begin, b"".join(blocks_between(fd, begin, end))
        end = begin


def checksum_before(fd: int, end: int) -> int:
    """Return a number that shows whether a mailbox has only grown since it ended at an offset. *Errors*: OSError."""
    start = max(0, end - CHECKED_BYTES)
    return zlib.crc32(os.pread(fd, end - start, start), os.fstat(fd).st_ino & 0xFFFFFFFF)


def _skip_blanks(fd: int, end: int) -> int:
    """Return the end of the last line before an offset that is not blank. A prune may leave millions of those."""
    while end:
        start = max(0, end - BACKWARD_BLOCK_BYTES)
        if text := read_block(fd, end - start, start).rstrip(b"\n"):
            return start + len(text) + 1
        end = start
    return 0


class MailFolder:
    """The folder with one kind of mailbox. A mailbox is named by its *stem*, the file's name without its extension."""

    def __init__(self, kind: RecipientKind, client: Client) -> None:
        self.kind = kind
        self.client = client
        self.path = client.folder.inboxes
        self._is_coherent = client.box.file_system_of(self.path).coherent

    def scan(self) -> Iterator[tuple[str, os.stat_result]]:
        """Yield the stem and the status of each mailbox that is not empty. *Errors*: FolderError."""
        refresh_folder(self.path)
        try:
            with os.scandir(self.path) as entries:
                for entry in entries:
                    status = self._stat(entry) if entry.name.endswith(SUFFIX) else None
                    if status is not None and status.st_size:
                        yield entry.name.removesuffix(SUFFIX), status
        except FileNotFoundError:
            return
        except OSError as error:
            raise FolderError(f"cannot read {self.path}: {error_reason(error)}") from error

    def _stat(self, entry: os.DirEntry[str]) -> os.stat_result | None:
        if not self._is_coherent and (status := shared_files.fresh_stat(entry.path)) is not None:
            return status
        with suppress(FileNotFoundError):  # it was just removed
            return entry.stat()
        return None

    def stat(self, stem: str) -> os.stat_result | None:
        """Return the status of one mailbox, or None if it is gone."""
        path = self.client.folder.inbox(stem)
        with suppress(OSError):
            return shared_files.fresh_stat(path) or os.stat(path)
        return None

    def latest_s(self, status: os.stat_result) -> float:
        """Return the latest time at which a line of a file can have been written, whatever its time stamp says."""
        return status.st_mtime + (1 if self._is_coherent else OTHER_CLOCK_S)

    def open(self, stem: str) -> AbstractContextManager[OpenMailbox | None]:
        """See :func:`open_mailbox`."""
        return open_mailbox(self.client, stem)


@contextmanager
def open_mailbox(client: Client, stem: str) -> Iterator[OpenMailbox | None]:
    """Open a mailbox, or give None if it is gone. Its lock is held only until its end is known.

    *Errors*: InboxBusy; FolderError, also for an OSError in the ``with`` block.
    """
    path = client.folder.inbox(stem)
    with ExitStack() as opened:
        found = None
        with locked_for_reading(client, stem, lambda _warning: None), suppress(FileNotFoundError):
            fd = shared_files.open(path)
            opened.callback(os.close, fd)
            status = os.fstat(fd)
            found = OpenMailbox(fd, end_of_last_line(fd, status.st_size), status)
        try:
            yield found
        except OSError as error:
            raise FolderError(f"cannot read {path}: {error_reason(error)}") from error
