"""A mailbox's read cursor, which counts the lines already shown (sot-comm v1, The inbox), and its offset hint.

The hint records the byte offset of the cursor's line, so that the next poll need not count lines from the start. It is
kept in the comm folder's ``state/``, and is used only if the line that it points at still has the same hash.
"""

import errno
import os
import time
import zlib
from dataclasses import dataclass

from sotbus.folder.folder import LEFT_S, Folder, SharedFiles, make_folder, refresh_folder
from sotbus.wire import message

READ_PAUSES_S = (0.0, 0.0, 0.0, 0.02, 0.04, 0.04, 0.1, 0.1)
"""The pause before each attempt to read a cursor file, in seconds."""

MAX_DIGITS = 18
"""Maximum number of digits in a line count. A longer count is past the end of any inbox."""

_REVERSED = int(f"{int.from_bytes(bytes(range(256))):02048b}"[::-1], 2).to_bytes(256, "little")
"""Each byte with its bits reversed. One long number does that ten times faster than a loop, at each start."""

_POSIX_START = 0xFFFFFFFF
"""The initial CRC value. zlib complements it, so the register starts at 0, as in cksum(1)."""

HINT_WORTH_BYTES = 64 * 1024
"""Minimum inbox size, in bytes, at which the cursor's byte offset is cached in a file.

For a smaller inbox, counting the lines again is faster.
"""


def cksum(line: bytes) -> str:
    """Return the POSIX cksum(1) of a line as ``<crc>-<length>``, ignoring NUL bytes. Pass the line without its newline.

    cksum's CRC-32 takes each byte's high bit first, and zlib's takes the low bit first. Reversing the bits of the input
    and of the result lets zlib do the work in C.
    """
    data = line.replace(b"\0", b"")
    length = len(data)
    tail = length.to_bytes((length.bit_length() + 7) // 8, "little")
    crc = zlib.crc32((data + tail).translate(_REVERSED), _POSIX_START)
    return f"{int(f'{crc:032b}'[::-1], 2)}-{length}"


@dataclass(repr=False)
class Cursor:
    """A reader's position in an inbox, as parsed from its cursor file.

    ``count`` is the number of lines read, and ``hash`` the checksum of the last of them, or ``""``. An old cursor file
    has a timestamp, ``stamp``, instead.

    A cursor with neither a count nor a timestamp points at the start of the inbox.
    """

    count: int | None
    hash: str
    stamp: str

    @classmethod
    def parse(cls, text: str) -> "Cursor":
        """Parse a cursor file's text.

        Invalid text means the start of the inbox, so mail may repeat but is never lost.
        """
        text = text.rstrip("\n")
        word, _, rest = text.partition(" ")
        if word.isascii() and word.isdigit():
            digits = word.lstrip("0")
            return cls(int(digits or "0") if len(digits) <= MAX_DIGITS else 10**MAX_DIGITS, rest, "")
        if message.is_stamp(text):
            return cls(None, "", text)
        return cls(None, "", "")


def of(folder: Folder, key: str) -> Cursor:
    """Read a mailbox's cursor, which is its saved read position.

    If the cursor file is missing, :func:`read` normally lists its folder to see whether the file is only being
    replaced. That is skipped in the node's state folder, which is local and might be too large to list.
    """
    return read(folder.files, folder.cursor(key), is_local=folder.own_manager is not None)


def read(files: SharedFiles, path: str, *, is_local: bool = False) -> Cursor:
    """Read a cursor file of up to 64 KiB. A missing or unreadable file means the start of the inbox.

    On NFS a file that is being replaced can be stale or briefly missing, so the read is retried for 0.3 s.
    """
    data = b""
    for pause in READ_PAUSES_S:
        if pause:
            time.sleep(pause)
        try:
            data = files.read_start(path)
            break
        except FileNotFoundError:
            if is_local or not _is_being_replaced(path):
                break
        except OSError as error:
            if error.errno != errno.ESTALE:
                break
            refresh_folder(os.path.dirname(path))
    return Cursor.parse(data.decode("utf-8", "replace"))


def _is_being_replaced(path: str) -> bool:
    """Check whether a cursor file that seemed missing is only being replaced.

    It is if the file has reappeared, or a recent temp file for it exists.
    """
    folder, leaf = os.path.split(path)
    try:
        names = os.listdir(folder)
    except OSError:
        return False
    return leaf in names or any(_is_recent(f"{folder}/{name}") for name in names if name.startswith(f"{leaf}.tmp."))


def _is_recent(temp: str) -> bool:
    """Check whether a temp file was written recently, or has been renamed since it was listed."""
    try:
        return abs(time.time() - os.lstat(temp).st_mtime) < LEFT_S
    except OSError:
        return True


def written_form(count: int, last_line: bytes) -> bytes:
    """Return the contents of a cursor file: ``<count> <crc>-<len>``, or ``0`` if ``count`` is zero.

    ``<crc>`` and ``<len>`` are the checksum and the length of ``last_line``.
    """
    return f"{count} {cksum(last_line)}".encode() if count else b"0"


@dataclass(eq=False, repr=False)
class Hint:
    """The cached location of one line of an inbox, which saves counting lines from the start.

    Line number ``count`` occupies bytes ``start`` to ``end`` of the file with this ``inode``, and has this ``hash``.
    """

    inode: int
    count: int
    start: int
    end: int
    hash: str

    def holds(self, fd: int) -> bool:
        """Check whether the open inbox still has the same line at the hinted offsets."""
        now = os.fstat(fd)
        if now.st_ino != self.inode or self.count < 1 or not 0 <= self.start < self.end <= now.st_size:
            return False
        before = 1 if self.start else 0
        data = os.pread(fd, self.end - self.start + before, self.start - before)
        line = data[before:-1]
        framed = data.endswith(b"\n") and (not before or data.startswith(b"\n"))
        return framed and len(data) == self.end - self.start + before and b"\n" not in line and cksum(line) == self.hash


def hint_path(folder: Folder, handle: str) -> str:
    name = os.path.basename(folder.inbox(handle)).removesuffix(".jsonl")
    return f"{folder.state}/sotbus-offset-{name}"


def read_hint(folder: Folder, handle: str) -> Hint | None:
    """Return the cached byte offset of a mailbox's cursor, or None if it is missing, unreadable or malformed."""
    return load_hint(folder.files, hint_path(folder, handle))


def load_hint(files: SharedFiles, path: str) -> Hint | None:
    """Read a line's location from a file. Return None if the file is missing, unreadable or malformed."""
    try:
        words = files.read_start(path).decode("ascii").split(" ")
        inode, count, start, end = (int(word) for word in words[:4])
        return Hint(inode, count, start, end, words[4])
    except (OSError, ValueError, IndexError):
        return None


def write_hint(folder: Folder, handle: str, hint: Hint) -> None:
    """Cache the byte offset of a mailbox's cursor in a file.

    Errors are ignored: without the file, the next poll counts lines from the start.
    """
    save_hint(folder, hint_path(folder, handle), hint)


def save_hint(folder: Folder, path: str, hint: Hint) -> None:
    """Write a line's location to a file in ``folder.state``, without a sync. Errors are ignored."""
    text = f"{hint.inode} {hint.count} {hint.start} {hint.end} {hint.hash}"
    try:
        if not os.path.isdir(folder.state):
            make_folder(folder.state)
        fd = folder.files.open(path, os.O_WRONLY | os.O_CREAT)
        try:
            os.ftruncate(fd, os.write(fd, text.encode()))  # not O_TRUNC, which makes ext4 flush the file
        finally:
            os.close(fd)
    except OSError:
        return
