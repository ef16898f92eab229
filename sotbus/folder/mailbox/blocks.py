"""Low-level reads of a mailbox file: blocks of whole lines, and a signature that shows whether it has changed.

*Errors*: the reading functions raise OSError, including when the file has been truncated.
"""

from __future__ import annotations

import errno
import os
from typing import TYPE_CHECKING

from sotbus.folder.folder import SharedFiles

if TYPE_CHECKING:
    from collections.abc import Iterator


BLOCK_BYTES = 1 << 20
"""The size of each read when scanning a file forwards."""

BACKWARD_BLOCK_BYTES = 1 << 16
"""The size of each read when scanning a file backwards: a few screens of lines."""

TAIL_BLOCK_BYTES = 4096
"""The size of each read when searching backwards for the newline before an incomplete last line."""

Signature = tuple[int, int, int, int]
"""A file's size, device, inode and modification time. One of them changes when it grows or is replaced."""


def read_block(fd: int, size: int, at: int) -> bytes:
    """Read up to ``size`` bytes at offset ``at``. Raise OSError if ``at`` is at or beyond the end of the file."""
    block = os.pread(fd, size, at)
    if not block:
        raise OSError(errno.EIO, "the inbox was truncated while it was being read")
    return block


def blocks_between(fd: int, start: int, end: int) -> Iterator[bytes]:
    """Yield the bytes between two offsets, one block at a time. The first are short, since many readers stop early."""
    size = short_block_bytes()
    while start < end:
        block = read_block(fd, min(size, end - start), start)
        yield block
        start += len(block)
        size = min(2 * size, BLOCK_BYTES)


def lines_between(fd: int, start: int, end: int) -> Iterator[bytes]:
    """Yield the lines between two line boundaries, in order and without their newlines."""
    parts: list[bytes] = []
    for block in blocks_between(fd, start, end):
        first, *more = block.split(b"\n")
        parts.append(first)
        if more:
            yield b"".join(parts)
            yield from more[:-1]
            parts = [more[-1]]


def lines_backwards(fd: int, start: int, end: int) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and text of each line between two line boundaries, from the last to the first."""
    if end <= start:
        return
    at = end - 1
    parts: list[bytes] = []
    while at > start:
        block_start = max(start, at - BACKWARD_BLOCK_BYTES)
        block = b"".join(blocks_between(fd, block_start, at))
        first, *more = block.split(b"\n")
        if more:
            begin = at - len(more[-1])
            yield begin, b"".join([more[-1], *reversed(parts)])
            for line in reversed(more[:-1]):
                begin -= len(line) + 1
                yield begin, line
            parts = []
        parts.append(first)
        at = block_start
    yield start, b"".join(reversed(parts))


def whole_lines_between(fd: int, start: int, end: int) -> Iterator[bytes]:
    """Yield the bytes between two line boundaries, in blocks that contain only complete lines."""
    rest: list[bytes] = []
    for block in blocks_between(fd, start, end):
        whole = block.rfind(b"\n") + 1
        if whole:
            yield b"".join([*rest, block[:whole]])
            rest.clear()
        if whole < len(block):
            rest.append(block[whole:])


def first_lines(fd: int, start: int, end: int) -> bytes:
    """Return the first lines between two line boundaries: a short block of them, or a full one after a long line."""
    for size in (short_block_bytes(), BLOCK_BYTES):
        block = os.pread(fd, min(size, end - start), start) if end > start else b""
        if whole := block.rfind(b"\n") + 1:
            return block[:whole]
    return next(whole_lines_between(fd, start, end), b"")


def short_block_bytes() -> int:
    """Return the size of a first read, which is enough for a page of small messages."""
    return max(1, BLOCK_BYTES // 16)


def newlines_between(fd: int, start: int, end: int) -> int:
    """Count the newlines between two offsets."""
    return sum(block.count(b"\n") for block in blocks_between(fd, start, end))


def count_lines(fd: int, wanted: int, count: int, end: int) -> tuple[int, int]:
    """Continue counting from line ``count``, which ends at offset ``end``, up to line ``wanted``.

    Return the line number reached and its end offset.
    """
    at = end
    size = short_block_bytes()
    while count < wanted and (block := os.pread(fd, size, at)):
        size = BLOCK_BYTES
        newlines = block.count(b"\n")
        if count + newlines >= wanted:
            return wanted, at + _end_of_line(block, wanted - count)
        if newlines:
            count, end = count + newlines, at + block.rfind(b"\n") + 1
        at += len(block)
    return count, end


def _end_of_line(block: bytes, number: int) -> int:
    """Return the offset after a block's newline with this number, by bisection: a pruned line is only one byte."""
    low, high = 0, len(block)
    while high - low > 1:
        middle = (low + high) // 2
        newlines = block.count(b"\n", low, middle)
        if newlines >= number:
            high = middle
        else:
            low, number = middle, number - newlines
    return high


def line_before(fd: int, end: int) -> tuple[int, bytes]:
    """Return the start offset and the text, without its newline, of the line that ends at offset ``end``.

    At offset 0 there is no such line, and the result is ``(0, b"")``.
    """
    if end == 0:
        return 0, b""
    start = end_of_last_line(fd, end - 1)
    return start, b"".join(blocks_between(fd, start, end - 1))


def end_of_last_line(fd: int, length: int) -> int:
    """Return the offset just after the last newline in the first ``length`` bytes, or 0 if there is none."""
    if length == 0 or os.pread(fd, 1, length - 1) == b"\n":
        return length
    end = length
    while end > 0:
        start = max(0, end - TAIL_BLOCK_BYTES)
        at = b"".join(blocks_between(fd, start, end)).rfind(b"\n")
        if at >= 0:
            return start + at + 1
        end = start
    return 0


def read_signature(files: SharedFiles, path: str) -> Signature | None:
    """Return a file's size, device, inode and modification time, or None if it cannot be opened. This may block."""
    there = files.fresh_stat(path)
    return there and (there.st_size, there.st_dev, there.st_ino, there.st_mtime_ns)
