"""The position of a cursor in an inbox, as a line number and an offset."""

from __future__ import annotations

import os

from sotbus.comm import blocks
from sotbus.comm.blocks import end_of_last_line, line_before, lines_between
from sotbus.comm.cursor import cksum
from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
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
