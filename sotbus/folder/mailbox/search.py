"""Searching an inbox by message ID, and appending a message only if its ID is new.

Searching a large inbox takes seconds, so the existing lines are searched without the inbox lock. Only the lines that
arrive meanwhile are searched under it.
"""

from __future__ import annotations

import os
import re
import time
from json.encoder import encode_basestring
from typing import TYPE_CHECKING

from sotbus.errors import Conflict, FilingFailed
from sotbus.folder.folder import SharedFiles, close_quietly
from sotbus.folder.mailbox.blocks import end_of_last_line, read_block
from sotbus.folder.mailbox.inbox import clear_append_flag
from sotbus.machine import system
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from sotbus.folder.mailbox.inbox import Inbox

ID_KEY = b'"sotbus"'
"""The JSON key under which a line stores its message ID."""

BLOCK_BYTES = 1 << 20
"""The size of each block searched. The search runs backwards from the end."""

OVERLAP_BYTES = 1024
"""The overlap of consecutive blocks. It exceeds the longest encoded ID, so no ID is missed at a boundary."""

FEW = 8
"""Maximum number of message IDs to search for separately. With more, extracting all IDs from a block is faster."""

_IDS = re.compile(rb'"sotbus":\{"id":"(?:[^"\\\n]|\\.)*"')


def parse_message_id(line: bytes) -> str | None:
    """Return a stored line's message ID (``{..., "sotbus": {"id": ...}}``), or None if it has none."""
    if ID_KEY not in line:
        return None
    return StoredMessage.parse_or_empty(line).filing_id or None


class IdSearch:
    """A search of an inbox for message IDs, which also syncs the lines that it finds to disk.

    Entering it searches without the inbox lock. ``Inbox.append`` then finishes the search under the lock, and appends
    nothing::

        with IdSearch(inbox.folder.files, inbox.path, {"id": 4096}) as search:
            inbox.append(search, bound_s)

    :param begins: maps each wanted ID to the byte offset where its line probably begins, or to None if that is unknown.

    ``found`` has the offset and the line of each ID that was found.

    *Durability*: a found line is on disk when the append returns. The line is rewritten in place before the sync,
    because after an earlier failed sync Linux treats the unwritten data as clean, and would neither write it nor report
    an error (fsync(2), ERRORS).
    *Errors*: FilingFailed where the inbox cannot be read; see also :meth:`Inbox.append`.
    """

    def __init__(self, files: SharedFiles, path: str, begins: Mapping[str, int | None]) -> None:
        self._files = files
        self._path = path
        self._begins = begins
        self._fd = -1
        self._end = 0
        self.found: dict[str, tuple[int, bytes]] = {}

    def __enter__(self) -> IdSearch:
        """Search the inbox as it is now, without its lock."""
        try:
            self._fd = self._files.open(self._path)
        except FileNotFoundError:
            return self
        except OSError as error:
            raise self._unreadable(error) from error
        try:
            self._end = end_of_last_line(self._fd, os.fstat(self._fd).st_size)
            for message_id, begin in self._begins.items():
                line = line_at(self._fd, begin, self._end) if begin is not None else b""
                if begin is not None and parse_message_id(line) == message_id:
                    self.found[message_id] = begin, line
            self.found.update(find_lines(self._fd, self._begins.keys() - self.found.keys(), 0, self._end))
        except BaseException as error:
            self.__exit__()
            if isinstance(error, OSError):
                raise self._unreadable(error) from error
            raise
        return self

    def _unreadable(self, error: OSError) -> FilingFailed:
        return FilingFailed(f"the inbox {self._path} cannot be read: {error.strerror or error}")

    def __exit__(self, *_: object) -> None:
        fd, self._fd = self._fd, -1
        if fd >= 0:
            close_quietly(fd)

    def under_lock(self, inbox: Inbox, fd: int, length: int, leased: bool) -> None:
        """Search the lines that arrived since the first, unlocked search, and sync every matching line to disk.

        :meth:`Inbox.append` calls this while it holds the inbox lock.
        """
        del inbox, leased
        begin = self._end
        if not self._still_holds(fd):  # a prune replaced the file, or a writer rolled back a line
            self.found, begin = {}, 0
        self.found.update(find_lines(fd, self._begins.keys() - self.found.keys(), begin, length))
        if self.found:
            clear_append_flag(fd)
            for offset, line in self.found.values():
                while line:
                    done = os.pwrite(fd, line, offset)
                    offset, line = offset + done, line[done:]
            system.sync_file(fd, data_only=True)

    def _still_holds(self, fd: int) -> bool:
        """Check that the locked file is the one that was searched, and still contains the lines found."""
        if self._fd < 0 or not os.path.sameopenfile(fd, self._fd):
            return False
        return all(os.pread(fd, len(line), begin) == line for begin, line in self.found.values())


class _AppendOnce(IdSearch):
    """An append that writes its line only if the inbox does not contain the message ID yet."""

    def __init__(self, files: SharedFiles, path: str, message_id: str, line: bytes) -> None:
        super().__init__(files, path, {message_id: None})
        self._message_id = message_id
        self._line = line

    def under_lock(self, inbox: Inbox, fd: int, length: int, leased: bool) -> None:
        super().under_lock(inbox, fd, length, leased)
        if self._message_id not in self.found:
            inbox.write(fd, length, self._line, leased)
        elif _body(self.found[self._message_id][1]) != _body(self._line):
            raise Conflict.of(self._message_id)


def _body(line: bytes) -> tuple[str, str, str]:
    """Return the fields that must be equal in two lines with the same message ID."""
    stored = StoredMessage.parse_or_empty(line)
    return stored.sender, stored.to, stored.text


def append_once(inbox: Inbox, message_id: str, line: bytes, deadline: float) -> None:
    """Append a line unless the inbox already contains its message ID. This is for callers without a database of IDs.

    :param deadline: when to stop waiting for the inbox lock, as a ``time.monotonic`` value.

    *Durability*: the line is on disk when this returns, whether it was appended or found.
    *Errors*: Conflict if a different message has the ID; see also :meth:`Inbox.append`.
    """
    with _AppendOnce(inbox.folder.files, inbox.path, message_id, line) as once:
        inbox.append(once, max(0.0, deadline - time.monotonic()))


def find_lines(fd: int, message_ids: Collection[str], start: int, end: int) -> dict[str, tuple[int, bytes]]:
    """Return the offset and text of the last line with each of these IDs, between two line boundaries.

    *Errors*: OSError.
    """
    wanted = {b'"sotbus":{"id":' + encode_basestring(message_id).encode(): message_id for message_id in message_ids}
    found: dict[str, tuple[int, bytes]] = {}
    while wanted and start < end:
        begin = max(start, end - BLOCK_BYTES)
        block = _read(fd, begin, end)
        there = [key for key in wanted if key in block] if len(wanted) <= FEW else wanted.keys() & _IDS.findall(block)
        for key in there:
            at = len(block)
            while (at := block.rfind(key, 0, at)) >= 0:
                line_start = end_of_last_line(fd, begin + at)
                line = line_at(fd, line_start, end)
                if parse_message_id(line) == wanted[key]:  # the match could be a nested field
                    found[wanted.pop(key)] = line_start, line
                    break
        end = begin + OVERLAP_BYTES if begin > start else start
    return found


def line_at(fd: int, begin: int, end: int) -> bytes:
    """Return the line that starts at offset ``begin``, with its newline.

    Return ``b""`` if ``begin`` is not the start of a line, or the line is not complete before offset ``end``.

    *Errors*: OSError.
    """
    if begin and os.pread(fd, 1, begin - 1) != b"\n":
        return b""
    parts: list[bytes] = []
    while begin < end:
        block = _read(fd, begin, min(end, begin + BLOCK_BYTES))
        newline = block.find(b"\n") + 1
        parts.append(block[: newline or None])
        if newline:
            return b"".join(parts)
        begin += len(block)
    return b""


def _read(fd: int, begin: int, end: int) -> bytes:
    """Read all bytes between two offsets. *Errors*: OSError."""
    parts = []
    while begin < end:
        parts.append(read_block(fd, end - begin, begin))
        begin += len(parts[-1])
    return b"".join(parts)
