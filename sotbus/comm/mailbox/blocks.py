"""Low-level reads of a mailbox file: blocks of whole lines, and a signature that shows whether it has changed.

*Errors* of all functions: OSError, also where the file has become shorter.
"""

from __future__ import annotations

import errno
import os

from sotbus.comm.folder import fresh_stat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator


BLOCK_BYTES = 1 << 20
"""How much is read at a time from the start on."""

TAIL_BLOCK_BYTES = 4096
"""How much is read at a time to find the last newline before a torn tail."""


def read_block(fd: int, size: int, at: int) -> bytes:
    """Up to ``size`` bytes that must be there."""
    block = os.pread(fd, size, at)
    if not block:
        raise OSError(errno.EIO, "the inbox was truncated while it was being read")
    return block


def blocks_between(fd: int, start: int, end: int) -> Iterator[bytes]:
    """The bytes between two offsets, a block at a time."""
    while start < end:
        block = read_block(fd, min(BLOCK_BYTES, end - start), start)
        yield block
        start += len(block)


def lines_between(fd: int, start: int, end: int) -> Iterator[bytes]:
    """The lines between two line ends, first one first, without their newlines."""
    parts: list[bytes] = []
    for block in blocks_between(fd, start, end):
        first, *more = block.split(b"\n")
        parts.append(first)
        if more:
            yield b"".join(parts)
            yield from more[:-1]
            parts = [more[-1]]


def whole_lines_between(fd: int, start: int, end: int) -> Iterator[bytes]:
    """The lines between two line ends with their newlines, many at a time, never part of one."""
    rest: list[bytes] = []
    for block in blocks_between(fd, start, end):
        whole = block.rfind(b"\n") + 1
        if whole:
            yield b"".join([*rest, block[:whole]])
            rest.clear()
        if whole < len(block):
            rest.append(block[whole:])


def newlines_between(fd: int, start: int, end: int) -> int:
    """How many lines end between two offsets."""
    return sum(block.count(b"\n") for block in blocks_between(fd, start, end))


def line_before(fd: int, end: int) -> tuple[int, bytes]:
    """The line that ends at a line end: its first byte, and itself without its newline; nothing before byte 0."""
    if end == 0:
        return 0, b""
    start = end_of_last_line(fd, end - 1)
    return start, b"".join(blocks_between(fd, start, end - 1))


def end_of_last_line(fd: int, length: int) -> int:
    """Where the last line of the first ``length`` bytes ends; before ``length`` where the tail is torn."""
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


Signature = tuple[int, int, int, int]
"""A file's size, device, inode and modification time. One of them changes when it grows or is replaced."""


def signature_of(path: str) -> Signature | None:
    """None if the file cannot be opened. It may block."""
    there = fresh_stat(path)
    return there and (there.st_size, there.st_dev, there.st_ino, there.st_mtime_ns)
