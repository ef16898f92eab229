"""A hint to the next poll: where in the inbox the cursor's line ended, so that it need not count from the start.

It is kept in ``state/`` of the comm folder, and used only where the line that it points at still has the same hash.
"""

from __future__ import annotations

import os

from sotbus.comm.cursor import cksum
from sotbus.comm.folder import make_folder, open_regular, read_start

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.folder import Folder, read_start

WORTH_BYTES = 64 * 1024
"""Inboxes shorter than this are counted from the start faster than a hint is written."""


class Hint:
    """Line number ``count`` of the file with this inode spans the bytes ``start`` to ``end`` and hashes to ``hash``."""

    __slots__ = ("count", "end", "hash", "inode", "start")

    def __init__(self, inode: int, count: int, start: int, end: int, hash_: str) -> None:
        self.inode = inode
        self.count = count
        self.start = start
        self.end = end
        self.hash = hash_

    def holds(self, fd: int) -> bool:
        """Whether the open inbox still has that very line there."""
        now = os.fstat(fd)
        if now.st_ino != self.inode or self.count < 1 or not 0 <= self.start < self.end <= now.st_size:
            return False
        before = 1 if self.start else 0
        data = os.pread(fd, self.end - self.start + before, self.start - before)
        line = data[before:-1]
        framed = data.endswith(b"\n") and (not before or data.startswith(b"\n"))
        return framed and len(data) == self.end - self.start + before and b"\n" not in line and cksum(line) == self.hash


def path_of(folder: Folder, handle: str) -> str:
    name = os.path.basename(folder.inbox(handle)).removesuffix(".jsonl")
    return f"{folder.state}/sotbus-offset-{name}"


def read(folder: Folder, handle: str) -> Hint | None:
    """The hint for a handle; None where it is missing, unreadable or malformed."""
    try:
        words = read_start(path_of(folder, handle)).decode("ascii").split(" ")
        inode, count, start, end = (int(word) for word in words[:4])
        return Hint(inode, count, start, end, words[4])
    except (OSError, ValueError, IndexError):
        return None


def write(folder: Folder, handle: str, hint: Hint) -> None:
    """Keep a hint. Best effort: without it the next poll counts."""
    path = path_of(folder, handle)
    text = f"{hint.inode} {hint.count} {hint.start} {hint.end} {hint.hash}"
    try:
        if not os.path.isdir(folder.state):
            make_folder(folder.state)
        fd = open_regular(path, os.O_WRONLY | os.O_CREAT)
        try:
            os.ftruncate(fd, os.write(fd, text.encode()))  # ext4 flushes a file that was cut to nothing and rewritten
        finally:
            os.close(fd)
    except OSError:
        return
