"""An inbox at one moment, as a poll counts and reads it (sot-comm v1, The inbox)."""

from __future__ import annotations

import os

from sotbus.comm import blocks
from sotbus.comm.blocks import end_of_last_line, line_before, lines_between, whole_lines_between
from sotbus.comm.cursor import cksum
from sotbus.comm.folder import close_quietly, open_regular
from sotbus.comm.offset_hint import Hint
from sotbus.comm.shown_replies import is_marked
from sotbus.errors import SotbusError
from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.comm.cursor import Cursor
    from sotbus.comm.offset_hint import Hint


class Position:
    """A line end: ``count`` lines are before offset ``at``, and ``last`` is the last of them, or ``b""`` if not read.

    ``cut_back``: the line that the cursor counted last has another hash by now, and this is the position before it.
    """

    __slots__ = ("at", "count", "cut_back", "last")

    def __init__(self, count: int, at: int, last: bytes = b"", cut_back: bool = False) -> None:
        self.count = count
        self.at = at
        self.last = last
        self.cut_back = cut_back


def position_of(fd: int, cursor: Cursor, hint: Hint | None = None) -> Position:
    """Find a cursor's position in an open inbox.

    :param hint: where a counted line ended at an earlier poll; a wrong one is ignored.

    *Errors*: OSError.
    """
    if cursor.stamp:
        return _by_stamp(fd, cursor.stamp)
    wanted = cursor.count or 0
    if wanted == 0:
        return Position(0, 0)
    if hint is not None and cursor.hash and hint.count <= wanted and hint.holds(fd):
        reached, end = _count(fd, wanted, hint.count, hint.end)
        if reached == wanted:
            _, line = line_before(fd, end)
            if cksum(line) == cursor.hash:
                return Position(wanted, end, line)
    reached, end = _count(fd, wanted, 0, 0)
    start, line = line_before(fd, end)
    if reached < wanted:
        one_less = reached == wanted - 1 and bool(cursor.hash)
        return Position(reached, end, line, cut_back=True) if one_less else Position(0, 0)
    if cursor.hash and cksum(line) != cursor.hash:
        return Position(wanted - 1, start, cut_back=True)
    return Position(wanted, end, line)


def _by_stamp(fd: int, stamp: str) -> Position:
    """The old timestamp form: before the first line with a later ``ts``.

    A stamp in the future means 0: a wrong clock wrote it, and no line would be later.
    """
    if stamp > message.stamp():
        return Position(0, 0)
    count, at, last = 0, 0, b""
    for line in lines_between(fd, 0, end_of_last_line(fd, os.fstat(fd).st_size)):
        value = message.parse(line)
        ts = value.get("ts") if value is not None else None
        if isinstance(ts, str) and ts > stamp:
            break
        count, at, last = count + 1, at + len(line) + 1, line
    return Position(count, at, last)


def _count(fd: int, wanted: int, count: int, end: int) -> tuple[int, int]:
    """Count lines up to ``wanted`` from the end of line number ``count``: how many there are, and where they end."""
    at = end
    while count < wanted and (block := os.pread(fd, blocks.BLOCK_BYTES, at)):
        newlines = block.count(b"\n")
        if count + newlines >= wanted:
            newline = -1
            for _ in range(wanted - count):
                newline = block.find(b"\n", newline + 1)
            return wanted, at + newline + 1
        if newlines:
            count, end = count + newlines, at + block.rfind(b"\n") + 1
        at += len(block)
    return count, end


class _File:
    """An open inbox, closed with its last reference."""

    __slots__ = ("fd",)

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def __del__(self) -> None:
        close_quietly(self.fd)


class Snapshot:
    """The lines of an inbox at one moment, after the position of a ``cursor``.

    ``total`` counts all lines and ``offset`` those before the position, at byte ``start``. ``last`` is the last line,
    from ``last_start`` to ``end`` in the file with this ``inode``. ``cut_back`` is as of :class:`Position`, and
    ``before`` is the line before the position. ``marks`` identify the lines that ``ask`` has already shown.

    At most one block of lines is in memory; the others are read again, since lines never change.
    """

    def __init__(self, place: Position, first: bytes, file: _File | None = None, lines: int | None = None) -> None:
        """:param first: whole lines from the position on; all of them, unless there is a file."""
        self.offset = place.count
        self.start = place.at
        self.cut_back = place.cut_back
        self.before = place.last
        self.cursor: Cursor | None = None
        self.marks: frozenset[bytes] = frozenset()
        self.inode = 0
        self._first = first
        self._file = file
        self.total = place.count + (first.count(b"\n") if lines is None else lines)
        self.end = place.at + len(first)
        begin = first.rfind(b"\n", 0, -1) + 1
        self.last = first[begin:-1] if first else place.last
        self.last_start = self.end - len(self.last) - 1

    @property
    def has_lines(self) -> bool:
        """Whether there is a line after the position."""
        return self.total > self.offset

    @property
    def lines(self) -> list[bytes]:
        """All lines after the position, without their newlines. *Errors*: as of :meth:`blocks`."""
        return list(self.each_line())

    def each_line(self) -> Iterator[bytes]:
        """As :attr:`lines`, with one block in memory at a time."""
        for block in self.blocks():
            yield from block[:-1].split(b"\n")

    def was_shown(self, line: bytes) -> bool:
        """Check whether one of the lines is a reply that ``ask`` has shown."""
        return is_marked(line, self.marks)

    def new_blocks(self) -> Iterator[bytes]:
        """Like :meth:`blocks`, with a blank line in place of each reply that ``ask`` has shown."""
        for block in self.blocks():
            if self.marks:
                yield b"\n".join(b"" if self.was_shown(line) else line for line in block.split(b"\n"))
            else:
                yield block

    def head(self, lines: list[bytes]) -> Snapshot:
        """Return a snapshot of only these first lines, which moves the cursor no further."""
        first = Snapshot(Position(self.offset, self.start, self.before), b"".join(line + b"\n" for line in lines))
        first.cursor, first.inode, first.marks = self.cursor, self.inode, self.marks
        return first

    @property
    def hint(self) -> Hint:
        """Where the last line is, so that the next snapshot need not count from the start."""
        return Hint(self.inode, self.total, self.last_start, self.end, cksum(self.last))

    @property
    def shrank(self) -> bool:
        """Whether the cursor counts more lines than there are, so that all of them are shown again."""
        counted = self.cursor.count if self.cursor is not None else None
        return (counted or 0) > self.total and not self.cut_back

    def blocks(self) -> Iterator[bytes]:
        """The lines after the position with their newlines, many at a time, never part of one.

        *Errors*: SotbusError where they can no longer be read.
        """
        if self._first:
            yield self._first
        if self._file is None:
            return
        try:
            yield from whole_lines_between(self._file.fd, self.start + len(self._first), self.end)
        except OSError as error:
            raise SotbusError(f"cannot finish reading the inbox: {error.strerror}") from error


def snapshot_of(path: str, cursor: Cursor, hint: Hint | None = None) -> Snapshot:
    """Count and read an inbox once, from one descriptor. An absent file has no lines.

    :param hint: as of :func:`sotbus.comm.snapshot.position_of`.

    *Errors*: OSError where the file is there and cannot be read.
    """
    try:
        file = _File(open_regular(path))
    except FileNotFoundError:
        return Snapshot(Position(0, 0, cut_back=cursor.count == 1 and bool(cursor.hash)), b"")
    place = position_of(file.fd, cursor, hint)
    first = os.pread(file.fd, blocks.BLOCK_BYTES, place.at)
    at, lines, end = place.at + len(first), first.count(b"\n"), place.at + first.rfind(b"\n") + 1
    while first and (block := os.pread(file.fd, blocks.BLOCK_BYTES, at)):
        if newlines := block.count(b"\n"):
            lines, end = lines + newlines, at + block.rfind(b"\n") + 1
        at += len(block)
    first = first[: first.rfind(b"\n") + 1]
    if end == place.at + len(first):
        seen = Snapshot(place, first)
    else:
        seen = Snapshot(place, first, file, lines)
        seen.end = end
        seen.last_start, seen.last = line_before(file.fd, end)
    seen.inode = os.fstat(file.fd).st_ino
    return seen
